//! A replica's **surplus**: the bytes that it takes more on another node than here, for the same keys. It may be negative.
//!
//! It changes slowly, so the last one that was found holds while two replicas have no [size](slotcast_shard::apply::sizes) of the
//! same entry. But it shrinks with the replica here: it may have gone with the keys, and evictions could never make up for it.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_shard::apply::sizes::Latest;

/// Of the replicas that other nodes and this one both have.
#[derive(Default)]
pub struct Surpluses(BTreeMap<(NodeId, GroupId), Found>);

/// Another node's replica and the one here.
pub struct Pair<'a> {
    /// The sizes of the other one.
    pub reported: &'a Latest,
    /// Those of the one here.
    pub own: Latest,
    /// What the one here takes now.
    pub bytes: u64,
}

#[derive(Clone, Copy)]
struct Found {
    lineage: u64,
    index: u64,
    surplus: i64,
    /// The size here at that entry.
    own: u64,
    /// The part of that size which is left.
    left: f64,
}

impl Surpluses {
    /// Compares each of these pairs, and forgets all others.
    pub fn observe<'a>(&mut self, pairs: impl Iterator<Item = ((NodeId, GroupId), Pair<'a>)>) {
        let before = std::mem::take(&mut self.0);
        for (replica, pair) in pairs {
            let known = before.get(&replica).copied().filter(|known| known.lineage == pair.own.0);
            // Of two at the same entry, the one found now counts.
            let newest = known.into_iter().chain(pair.compare()).max_by_key(|found| found.index);
            if let Some(found) = newest {
                let left = if pair.bytes < found.own { pair.bytes as f64 / found.own as f64 } else { 1.0 };
                self.0.insert(replica, Found { left, ..found });
            }
        }
    }

    /// That of a node's replica; 0 until one is found.
    pub fn of(&self, node: NodeId, shard: GroupId) -> i64 {
        self.0.get(&(node, shard)).map_or(0, |found| (found.surplus as f64 * found.left) as i64)
    }
}

impl Pair<'_> {
    /// At the newest entry that both have measured.
    fn compare(&self) -> Option<Found> {
        let (lineage, own) = &self.own;
        let (reported_lineage, reported) = self.reported;
        if reported_lineage != lineage {
            return None;
        }
        own.iter().find_map(|&(index, own)| {
            let (_, other) = reported.iter().find(|(at, _)| *at == index)?;
            Some(Found { lineage: *lineage, index, surplus: other.checked_signed_diff(own)?, own, left: 1.0 })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The surplus after a report of lineage 7, where the replica here is of `lineage` and has its newest size.
    fn after(surpluses: &mut Surpluses, lineage: u64, reported: &[(u64, u64)], own: &[(u64, u64)]) -> i64 {
        let (node, shard) = (NodeId::from_bytes([1; 20]), GroupId(1));
        let pair = Pair { reported: &(7, reported.to_vec()), own: (lineage, own.to_vec()), bytes: own[0].1 };
        surpluses.observe([((node, shard), pair)].into_iter());
        surpluses.of(node, shard)
    }

    #[test]
    fn lag_is_no_surplus() {
        let surpluses = &mut Surpluses::default();
        assert_eq!(after(surpluses, 7, &[(3, 9000)], &[(9, 800), (5, 500)]), 0);
        assert_eq!(after(surpluses, 7, &[(6, 9000), (5, 520)], &[(9, 800), (5, 500)]), 20);
        assert_eq!(after(surpluses, 7, &[(12, 9000), (9, 770), (5, 520)], &[(9, 800), (5, 500)]), -30);
    }

    #[test]
    fn a_surplus_holds_until_one_is_found_that_is_no_older() {
        let surpluses = &mut Surpluses::default();
        assert_eq!(after(surpluses, 7, &[(9, 700), (5, 800)], &[(9, 500), (5, 500)]), 200);
        assert_eq!(after(surpluses, 7, &[(9, 600), (5, 800)], &[(9, 500), (5, 500)]), 100);
        assert_eq!(after(surpluses, 7, &[(9, 600), (5, 800)], &[(10, 500), (5, 500)]), 100);
        assert_eq!(after(surpluses, 7, &[(9, 600)], &[(90, 500)]), 100);
        assert_eq!(after(surpluses, 8, &[(4, 600)], &[(4, 500)]), 0, "another lineage");
        assert_eq!(after(surpluses, 7, &[(4, 600)], &[(4, 550)]), 50);
        surpluses.observe(std::iter::empty());
        assert_eq!(after(surpluses, 7, &[], &[(4, 550)]), 0, "it was forgotten");
    }

    #[test]
    fn a_surplus_shrinks_with_the_replica_here_but_does_not_grow_with_it() {
        let surpluses = &mut Surpluses::default();
        let found =
            [(5, 800), (6, 200), (7, 0), (8, 8000)].map(|own| after(surpluses, 7, &[(5, 900)], &[own]));
        assert_eq!(found, [100, 25, 0, 100]);
    }
}
