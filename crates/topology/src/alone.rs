//! A region that goes on alone, when home is gone: the topology of the cluster that it then is. Pure.
//!
//! It is another cluster: all members have ids that the former one never hands out, so nothing that one still says reaches
//! them. Each shard begins with the one copy that the region has. Who is left behind is remembered, and told when it comes back
//! (`cluster/summoning`).
//!
//! It may have been decided twice, on a node that then died and on another one since. Then the later decision counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::time::Millis;
use slotcast_base::version;

use crate::{Founder, Shard, Topology};

/// More ids than a cluster ever hands out.
const AHEAD: MemberId = 1 << 32;
/// Bits for those of a millisecond: as many are handed out by no cluster.
const IDS_A_MILLISECOND: u32 = 20;
/// Nodes that are remembered to be told; more must be told by hand, by removing what they have.
const MOST_LEFT: usize = 1024;

/// A copy, as its node tells of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// The last entry of its log.
    pub last: u64,
    /// That entry's term, which counts first: a deposed leader may have the longest log, and none of the latest writes.
    #[serde(default)]
    pub term: u64,
    /// Entries that it knows to lack.
    pub lacks: u64,
    /// Milliseconds since its state was as new as its leader's; none: never, as far as it knows.
    pub age_millis: Option<u64>,
}

/// What the nodes that answer tell of their copies.
pub type Survivors = BTreeMap<NodeId, BTreeMap<GroupId, Survivor>>;

/// What makes one cluster out of another.
#[derive(Clone, Copy, Debug)]
pub struct Parting {
    /// The former one.
    pub from: u64,
    /// The one that goes on.
    pub to: u64,
    /// When this is decided.
    pub now: Millis,
}

impl Parting {
    /// The first member id of a cluster that goes on from one which has handed out all below `next`: higher by far than any that
    /// one will come to, and higher than those of one that was decided earlier, as nodes take no id that is lower than their last.
    fn first_member(self, next: MemberId) -> MemberId {
        (next + AHEAD).max(self.now << IDS_A_MILLISECOND)
    }
}

/// The incarnation with which a life goes on in another cluster.
pub fn next_life(incarnation: u64, cluster: u64) -> u64 {
    incarnation ^ cluster
}

/// Whether a life in one cluster (its incarnation and the cluster) is the one that another goes on with: from there, or from
/// where both clusters come from.
pub fn goes_on((here, of): (u64, u64), (there, by): (u64, u64)) -> bool {
    let before = next_life(there, by);
    before == here || before == next_life(here, of)
}

impl Topology {
    /// The topology with which a region goes on without all others. `Err`: shards that it has no copy of, or none that is open.
    pub fn alone(
        &self,
        region: &str,
        parting: Parting,
        survivors: &Survivors,
    ) -> Result<Topology, Vec<GroupId>> {
        let mut alone = self.clone();
        alone.nodes.retain(|_, node| node.region == region);
        for node in alone.nodes.values_mut() {
            node.incarnation = next_life(node.incarnation, parting.to);
        }
        let first = parting.first_member(self.next_member);
        alone.meta = alone.nodes.keys().copied().zip(first..).collect();
        (alone.home, alone.next_member) = (region.to_owned(), first + alone.meta.len() as MemberId);
        let mut missing = Vec::new();
        for (group, shard) in &self.shards {
            let reaches = |id: &NodeId| match survivors.get(id) {
                Some(copies) => {
                    copies.get(group).filter(|copy| copy.last > 0).map(|copy| (copy.term, copy.last))
                }
                // One that doesn't answer is better than none: its shard is served when it is back.
                None => Some((0, 0)),
            };
            let holders = alone.nodes.keys().filter(|id| shard.member_on(**id).is_some());
            let Some((_, holder)) = holders.filter_map(|id| Some((reaches(id)?, *id))).max() else {
                missing.push(*group);
                continue;
            };
            let member = alone.fresh_member();
            let bus = alone.nodes.get(&holder).map_or(([0; 4], 0).into(), |node| node.bus);
            let founders = BTreeMap::from([(member, Founder { node: holder, bus, heir_of: None })]);
            let (copies, following, leaving) =
                (BTreeMap::from([(holder, member)]), BTreeSet::new(), BTreeMap::new());
            let alone_shard =
                Shard { home: holder, copies, following, leaving, arranged: 0, founders, leadership: None };
            alone.shards.insert(*group, alone_shard);
        }
        let mut origin = self.origin.clone().unwrap_or_default();
        origin.clusters.insert(parting.from);
        origin.since = parting.now.max(self.epoch + 1);
        alone.migrations.begin_anew(self.shards.keys().copied(), origin.since);
        if alone.nodes.values().all(|node| node.version >= version::MIGRATION_SURVEYS) {
            let silent = alone.shards.iter().filter(|(_, shard)| !survivors.contains_key(&shard.home));
            alone.migrations.begin_survey(silent.map(|(group, _)| *group), &self.slots);
        }
        let left = self.nodes.iter().filter(|(id, _)| !alone.nodes.contains_key(id));
        origin.left.extend(left.map(|(id, node)| (*id, node.bus)));
        alone.origin = Some(origin);
        if missing.is_empty() { Ok(alone) } else { Err(missing) }
    }

    /// Which epoch a change makes.
    pub(super) fn epoch_at(&self, index: u64) -> u64 {
        self.origin.as_ref().map_or(0, |origin| origin.since) + index
    }

    /// A node is none of this cluster any more. If it has not heard yet that this one goes on from its own, it is told when it is
    /// back.
    pub(super) fn leave_behind(&mut self, id: NodeId, bus: SocketAddr) {
        if let Some(origin) = self.origin.as_mut().filter(|origin| origin.left.len() < MOST_LEFT) {
            origin.left.insert(id, bus);
        }
    }

    /// A cluster begins with what another one was.
    pub(super) fn inherit(&mut self, heritage: &Topology) -> bool {
        let begins = self.nodes.is_empty();
        if begins {
            self.clone_from(heritage);
        }
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::arrangement::{Arrangement, Placement};
    use crate::change::Change;
    use crate::origin::Origin;

    const PARTING: Parting = Parting { from: 7, to: 9, now: 1 << 40 };

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Two nodes at home, two in another region; node 3 follows shard 1, and both of these shard 2.
    fn topology() -> Topology {
        let node = |n: u8| Node {
            region: if n < 3 { "eu" } else { "us" }.into(),
            incarnation: n.into(),
            version: 2,
            ..Node::new("h", u16::from(n), ([127, 0, 0, 1], u16::from(n)).into())
        };
        let mut topology = Topology::default();
        let (nodes, meta) =
            ((1..3).map(|n| (id(n), node(n))).collect(), BTreeMap::from([(id(1), 1), (id(2), 2)]));
        topology.apply(1, &Change::Form { nodes, meta, shards: 2, copies: 2 });
        (3..5).for_each(|n| topology.apply(n.into(), &Change::Join { id: id(n), node: node(n) }));
        let place = |following: &[u8]| {
            let following = following.iter().copied().map(id).collect();
            Placement { home: id(1), copies: [id(1), id(2)].into(), following }
        };
        let shards = BTreeMap::from([(GroupId(1), place(&[3])), (GroupId(2), place(&[3, 4]))]);
        topology.apply(5, &Change::Arrange(Arrangement { since: 4, shards, ..Arrangement::default() }));
        topology
    }

    fn survivors(copies: &[(u8, u32, u64)]) -> Survivors {
        let mut survivors = Survivors::new();
        for (node, group, last) in copies {
            let copy = Survivor { last: *last, term: 1, lacks: 0, age_millis: None };
            survivors.entry(id(*node)).or_default().insert(GroupId(*group), copy);
        }
        survivors
    }

    #[test]
    fn a_region_begins_with_the_farthest_of_its_copies_and_with_ids_of_its_own() {
        let before = topology();
        let alone = before.alone("us", PARTING, &survivors(&[(3, 1, 5), (3, 2, 5), (4, 2, 6)])).unwrap();
        assert_eq!(alone.nodes.keys().copied().collect::<Vec<_>>(), [id(3), id(4)]);
        assert_eq!([1, 2].map(|group| alone.shards[&GroupId(group)].home), [id(3), id(4)]);
        let members =
            alone.shards.values().flat_map(|shard| shard.copies.values()).chain(alone.meta.values());
        let members: BTreeSet<MemberId> = members.copied().collect();
        assert!(
            members.len() == 4
                && members.iter().all(|id| (before.next_member + AHEAD..alone.next_member).contains(id))
        );
        let origin = alone.origin.as_ref().unwrap();
        assert_eq!(
            (origin.clusters.len(), origin.left.keys().copied().collect::<Vec<_>>()),
            (1, vec![id(1), id(2)])
        );
        let mut begun = Topology::default();
        begun.apply(3, &Change::Inherit(Box::new(alone.clone())));
        begun.apply(4, &Change::Inherit(Box::new(before.clone())));
        assert_eq!(begun, Topology { epoch: PARTING.now + 3, ..alone });
        let silent = before.alone("us", PARTING, &survivors(&[(4, 2, 1)])).unwrap();
        assert_eq!(
            [1, 2].map(|group| silent.shards[&GroupId(group)].home),
            [id(3), id(4)],
            "it may come back"
        );
        let mut lacking = before.clone();
        lacking.shards.get_mut(&GroupId(1)).unwrap().copies.remove(&id(3));
        assert_eq!(lacking.alone("us", PARTING, &Survivors::new()), Err(vec![GroupId(1)]));
        for of_no_use in [survivors(&[(3, 1, 0)]), survivors(&[(3, 2, 9)])] {
            let missing = before.alone("us", PARTING, &of_no_use);
            assert_eq!(missing, Err(vec![GroupId(1)]), "it is empty, or not open");
        }
    }

    #[test]
    fn epochs_go_on_and_whoever_goes_before_it_has_heard_is_told_later() {
        let before = Topology { epoch: 1 << 50, ..topology() };
        let mut alone = before.alone("us", PARTING, &Survivors::new()).unwrap();
        let node = |topology: &Topology, n| topology.nodes[&id(n)].clone();
        let replace = Change::Replace { old: id(4), id: id(9), node: node(&before, 4) };
        alone.apply(1, &replace);
        assert!(alone.epoch > before.epoch && alone.migrations.epoch_of(GroupId(1)) > before.epoch);
        let left =
            |topology: &Topology| topology.origin.clone().map(|origin| origin.left.into_keys().collect());
        assert_eq!(left(&alone), Some(vec![id(1), id(2), id(4)]));
        let mut formed = before;
        formed.apply(1, &replace);
        assert_eq!(left(&formed), None);
    }

    #[test]
    fn the_later_of_two_decisions_counts_and_lives_are_known_again() {
        let origin = |since| Origin { clusters: [7].into(), since, ..Origin::default() };
        assert!(origin(5).precedes(7, None) && !origin(5).precedes(8, None));
        assert!(origin(5).precedes(8, Some(&origin(4))) && !origin(5).precedes(8, Some(&origin(5))));
        let [one, other] = [1 << 40, 1 << 50];
        let [first, second] = [one, other].map(|cluster| next_life(3, cluster));
        assert!(goes_on((3, 1 << 60), (first, one)) && goes_on((first, one), (second, other)));
        assert!(!goes_on((4, 1 << 60), (first, one)) && !goes_on((next_life(4, one), one), (second, other)));
        let next = |now| Parting { now, ..PARTING }.first_member(1000);
        assert!(next(1 << 40) < next((1 << 40) + 1) && next(0) > 1000);
    }
}
