//! `maxmemory`: one budget for all replicas on a node, and the marks around it.
//!
//! A follower holds what its leader lets it hold. So nodes tell each other their limits ([`Report`]), and a shard's leader keeps to
//! that of every node with a replica. It sees for itself how large the shards are of which it has replicas too, which as a rule
//! are all: the reports may be slow, and the check of a write is local.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::id::GroupId;
use crate::keyspace::eviction::{Coldness, Policy};
use crate::shard::Shard;
use crate::topology::view::View;

/// Eviction begins this part of the limit below it, and goes as far again: writes find room while it is under way.
const MARGIN_PART: u64 = 256;
const MAX_MARGIN: u64 = 4 << 20;
/// Writes wait at this part of the limit above it.
const GRACE_PART: u64 = 64;
const MAX_GRACE: u64 = 32 << 20;
/// Evictions are divided among a node's shards as this coldest part of its evictable bytes is.
const COLDEST_PART: u64 = 32;

/// What a node tells those with which it shares a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its `maxmemory`; 0: it has none.
    pub limit: u64,
    /// Whether it keeps to the limit of another node.
    pub obeys: bool,
    /// Its replicas.
    pub shards: BTreeMap<GroupId, Replica>,
}

/// One replica in a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Replica {
    /// What it counts for.
    pub bytes: u64,
    /// The part of the node's evictions that its leader is asked to make.
    pub share: f64,
    /// Of a shard that the node leads.
    pub coldness: Option<Coldness>,
}

/// What the request path shares with the task that evicts.
#[derive(Default)]
pub struct Budget {
    /// Of the other nodes whose limits may be reached before this one's.
    pub peers: ArcSwap<Vec<Report>>,
    /// Bytes above a limit that has just been lowered at which writes do not wait yet. It shrinks as keys go.
    pub leeway: AtomicU64,
    /// Eviction gets nowhere: writes are refused instead of waiting.
    pub is_stuck: AtomicBool,
    /// The task that evicts needs no wake-up.
    pub is_watched: AtomicBool,
    /// Wakes it.
    pub changed: Arc<Notify>,
    /// Wakes the writes that wait.
    pub freed: Notify,
}

/// How full one node is.
#[derive(Clone, Copy, Debug)]
pub struct Fill<'a> {
    /// Its limit, never 0.
    pub limit: u64,
    /// What its replicas take.
    pub used: u64,
    /// Its report; `None`: it is this node.
    pub peer: Option<&'a Report>,
}

impl Fill<'_> {
    /// Bytes to evict now.
    pub fn to_evict(self) -> u64 {
        let margin = (self.limit / MARGIN_PART).min(MAX_MARGIN);
        if self.used > self.limit - margin { self.used - (self.limit - 2 * margin) } else { 0 }
    }

    /// Where writes wait for evictions.
    pub fn hard_limit(self) -> u64 {
        self.limit.saturating_add((self.limit / GRACE_PART).min(MAX_GRACE))
    }

    /// Whether that node has a replica of a shard of this one.
    pub fn holds(self, shard: GroupId) -> bool {
        self.peer.is_none_or(|peer| peer.shards.contains_key(&shard))
    }
}

/// This node's replicas, at one moment.
#[derive(Clone, Copy)]
pub struct Replicas<'a> {
    /// They.
    pub shards: &'a BTreeMap<GroupId, Arc<Shard>>,
    /// The cluster; `None` in single-node mode.
    pub view: Option<&'a View>,
}

impl<'a> Replicas<'a> {
    /// How full this node is, whose limit is `limit`, and each of `peers`; only those with a limit.
    pub fn fills(self, limit: u64, peers: &'a [Report]) -> impl Iterator<Item = Fill<'a>> {
        let own = (limit > 0).then(|| {
            let used = self.shards.values().map(|shard| self.counted(shard, None)).sum();
            Fill { limit, used, peer: None }
        });
        let of_peer = move |peer: &'a Report| {
            let bytes = |(id, replica): (&GroupId, &Replica)| {
                self.shards.get(id).map_or(replica.bytes, |shard| self.counted(shard, Some(peer)))
            };
            let used = peer.shards.iter().map(bytes).fold(0, u64::saturating_add);
            Fill { limit: peer.limit, used, peer: Some(peer) }
        };
        own.into_iter().chain(peers.iter().filter(|peer| peer.limit > 0).map(of_peer))
    }

    /// What a shard counts for on this node, or on a peer. Slots on their way between two replicas of one node lie in both for a
    /// moment; nothing is evicted for that.
    pub fn counted(self, shard: &Shard, peer: Option<&Report>) -> u64 {
        let bytes: i64 = shard.keyspace.databases().map(|keyspace| keyspace.usage().bytes).sum();
        let holds = |id| peer.map_or(self.shards.contains_key(id), |peer| peer.shards.contains_key(id));
        let mut open = self.view.into_iter().flat_map(|view| &view.topology.migrations.open);
        let is_doubled = open.any(|migration| migration.to == shard.id && holds(&migration.from));
        (bytes - if is_doubled { shard.arrived.load(Relaxed) } else { 0 }).max(0) as u64
    }

    /// Whether a node has any key that the policy lets go.
    pub fn can_evict(self, fill: Fill<'_>, policy: Policy) -> bool {
        let here = self.shards.values().filter(|shard| fill.holds(shard.id));
        let mut elsewhere = fill.peer.into_iter().flat_map(|peer| &peer.shards);
        here.flat_map(|shard| shard.keyspace.databases()).any(|keyspace| policy.allows(keyspace.usage()) > 0)
            || elsewhere.any(|(id, replica)| !self.shards.contains_key(id) && replica.share > 0.0)
    }
}

impl Budget {
    /// Has the task that evicts look, unless it does anyway.
    pub fn wake(&self) {
        if !self.is_watched.load(Relaxed) && !self.is_watched.swap(true, Relaxed) {
            self.changed.notify_one();
        }
    }
}

/// Which part of a node's evictions falls to each of its keyspaces: the coldest keys go, wherever they are.
pub fn shares<K: Copy + Ord>(keyspaces: &[(K, &Coldness)]) -> BTreeMap<K, f64> {
    let mut groups: Vec<(u64, f64, K)> = (keyspaces.iter())
        .flat_map(|(key, Coldness(groups))| groups.iter().map(|(score, bytes)| (*score, *bytes as f64, *key)))
        .collect();
    groups.sort_by_key(|(score, ..)| std::cmp::Reverse(*score));
    let coldest = groups.iter().map(|(_, bytes, _)| bytes).sum::<f64>() / COLDEST_PART as f64;
    let (mut shares, mut left) = (BTreeMap::new(), coldest);
    for (_, bytes, key) in groups {
        let taken = bytes.min(left);
        if taken > 0.0 {
            *shares.entry(key).or_default() += taken / coldest;
            left -= taken;
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::effect::Nobody;
    use crate::keyspace::locked::{Deadline, Needs};
    use crate::time::Clock;

    #[test]
    fn evictions_fall_to_whoever_has_the_coldest_keys() {
        let (small_and_cold, large) = (Coldness(vec![(90, 25)]), Coldness(vec![(50, 1000), (10, 2175)]));
        let shares = shares(&[(1, &small_and_cold), (2, &large), (3, &Coldness::default())]);
        assert_eq!(shares, BTreeMap::from([(1, 0.25), (2, 0.75)]));
        assert!(super::shares(&[(1, &Coldness(vec![(1, 0)]))]).is_empty());
    }

    #[test]
    fn eviction_begins_just_below_the_limit_and_writes_wait_just_above() {
        let fill = |used| Fill { limit: 25_600, used, peer: None };
        assert_eq!([25_500, 25_501, 30_000].map(|used| fill(used).to_evict()), [0, 101, 4_600]);
        assert_eq!(fill(0).hard_limit(), 26_000);
        assert_eq!(Fill { limit: u64::MAX, ..fill(0) }.hard_limit(), u64::MAX);
    }

    #[test]
    fn a_peer_is_as_full_as_the_shards_are_here_and_as_it_says_of_others() {
        let shard = |id| (GroupId(id), Arc::new(Shard::new(GroupId(id), Arc::new(Nobody), Clock::System, 1)));
        let shards = BTreeMap::from([shard(1), shard(2)]);
        shards
            .values()
            .for_each(|shard| shard.lock(&Needs::Slot(0), 1).put_bytes(b"", b"v", Deadline::Never));
        let each = shards[&GroupId(1)].keyspace.usage().bytes as u64;
        let replica = |id| (GroupId(id), Replica { bytes: 7000, ..Replica::default() });
        let peers =
            [Report { limit: 9, obeys: false, shards: [replica(2), replica(3)].into() }, Report::default()];
        let fills = Replicas { shards: &shards, view: None }.fills(5, &peers);
        let fills: Vec<_> = fills.map(|fill| (fill.limit, fill.used, fill.holds(GroupId(1)))).collect();
        assert_eq!(fills, [(5, 2 * each, true), (9, each + 7000, false)]);
    }
}
