//! `maxmemory`: one budget for all replicas on a node, and the marks around it.
//!
//! A follower holds what its leader lets it hold. So nodes tell each other their limits ([`Report`]), and a shard's leader keeps to
//! that of every node with a replica. It sees for itself how large the shards are of which it has replicas too, which as a rule
//! are all: the reports may be slow, and the check of a write is local. The same keys may take another amount of memory on a peer, so
//! it adds the [difference](Replica::surplus), or scales what it sees if the peer is of an earlier release ([`Measure`]).
//!
//! While any replica of a node imports, the node's import limit stands in for its `maxmemory`. So a shard whose import ends first
//! is not emptied for the others' excess, and the end of the last import acts as a lowered limit does.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_cluster::meta::reservations::{Arrival, Reservations};
use slotcast_keyspace::reclaim::eviction::{Coldness, Policy};
use slotcast_raft::space::budget::DiskBudget;
use slotcast_shard::Shard;
use slotcast_shard::apply::sizes::Latest;
use slotcast_topology::migrations::{Migration, State};
use slotcast_topology::view::View;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::server::memory::demand::Demands;
use crate::server::memory::persistent::PersistentShare;
use crate::server::memory::pressure::Pressure;

/// An operator raises `maxmemory` on one node after the other, and their reports take a moment. For so long after CONFIG SET, a
/// write waits for another node's limit instead of being refused for it. Long enough for two reports in a row to be lost.
pub const REPORTS_FOLLOW: Millis = 1500;

/// Eviction begins this part of the limit below it, and goes as far again: writes find room while it is under way.
const MARGIN_PART: u64 = 256;
const MAX_MARGIN: u64 = 4 << 20;
/// Evictions are divided among a node's shards as this coldest part of its evictable bytes is.
const COLDEST_PART: u64 = 32;
/// Counters of the items that admitted writes add. Keys that share one only make an estimate larger.
const ITEM_COUNTERS: usize = 4096;

/// What a node tells those with which it shares a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its `maxmemory`; 0: it has none.
    pub limit: u64,
    /// Since version 7: its limit during an import.
    #[serde(default)]
    pub import_limit: u64,
    /// Whether it keeps to the limit of another node.
    pub obeys: bool,
    /// Its replicas.
    pub shards: BTreeMap<GroupId, Replica>,
    /// The room that it is to have free, for a request that waits at the leader of one of them, or for a further replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<u64>,
}

impl Report {
    /// What its replicas count for together.
    pub fn bytes(&self) -> u64 {
        self.shards.values().map(|replica| replica.bytes).fold(0, u64::saturating_add)
    }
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
    /// Likewise: the room that a request waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<u64>,
    /// Since version 7: whether it has an open or broken import.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_importing: bool,
    /// Since version 8: its sizes at recent entries.
    #[serde(default)]
    pub sizes: Latest,
    /// What the receiver has found out about it.
    #[serde(skip)]
    pub measure: Measure,
    /// Likewise: the bytes that it takes more than the receiver's replica, for the same keys.
    #[serde(skip)]
    pub surplus: i64,
}

/// How the size of a peer's replica follows from that of the replica here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Measure {
    /// They are equal, but for a [surplus](Replica::surplus).
    #[default]
    Same,
    /// It takes so many bytes for each one here.
    Scaled(f64),
    /// It does not: only the peer's report tells.
    Reported,
}

impl Measure {
    /// The peer's bytes for so many here.
    pub fn to_peer(self, bytes: u64) -> u64 {
        match self {
            Self::Scaled(ratio) => (bytes as f64 * ratio) as u64,
            Self::Same | Self::Reported => bytes,
        }
    }

    /// The bytes here for so many of the peer's.
    pub fn to_own(self, bytes: u64) -> u64 {
        match self {
            Self::Scaled(ratio) => (bytes as f64 / ratio).ceil() as u64,
            Self::Same | Self::Reported => bytes,
        }
    }
}

/// Another node whose limit may be reached before this one's.
pub struct Peer {
    /// What holds of its last report.
    pub report: Report,
    /// Of its limit.
    pub pressure: Arc<Pressure>,
}

/// What the request path shares with the task that evicts.
#[derive(Default)]
pub struct Budget {
    /// Of this node's limit.
    pub pressure: Pressure,
    /// This node's [limit during an import](slotcast_config::sizing::import_limit).
    pub import_limit: Arc<AtomicU64>,
    /// What a `volatile-*` policy could not evict after an import.
    pub persistent: PersistentShare,
    /// The other limits that hold here.
    pub peers: ArcSwap<Vec<Peer>>,
    /// When CONFIG SET last changed something here, by the node's clock.
    pub configured: Arc<AtomicU64>,
    /// The node has just started, and its limit and policy may be outdated: they evict and refuse nothing yet.
    pub is_provisional: AtomicBool,
    /// The task that evicts needs no wake-up.
    pub is_watched: AtomicBool,
    /// Wakes it.
    pub changed: Arc<Notify>,
    /// Wakes the writes that wait.
    pub freed: Arc<Notify>,
    /// What requests wait for in the shards that this node leads.
    pub demands: Mutex<Demands>,
    /// In a cluster: the budget of the disk, which writes ask too.
    pub disk: OnceLock<Arc<DiskBudget>>,
    /// In a cluster: the room for replicas that this node is to get.
    pub reservations: OnceLock<Arc<Reservations>>,
    charged: Arc<Charged>,
}

/// The sums of all [`Charge`]s.
struct Charged {
    bytes: AtomicU64,
    items: Box<[AtomicU64]>,
}

impl Default for Charged {
    fn default() -> Self {
        Self { bytes: AtomicU64::new(0), items: (0..ITEM_COUNTERS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl Charged {
    fn items(&self, hash: u64) -> &AtomicU64 {
        &self.items[hash as usize % ITEM_COUNTERS]
    }
}

/// Memory that admitted writes may take beyond their own bytes. It counts as taken until this is dropped.
pub struct Charge {
    bytes: u64,
    /// The hashes of keys, and the items that are added to each.
    items: Vec<(u64, u64)>,
    charged: Arc<Charged>,
    freed: Arc<Notify>,
}

impl Charge {
    /// How much it is.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.charged.bytes.fetch_sub(self.bytes, Relaxed);
        self.items.iter().for_each(|(hash, count)| _ = self.charged.items(*hash).fetch_sub(*count, Relaxed));
        self.freed.notify_waiters();
    }
}

/// How far below a limit eviction begins.
pub fn margin(limit: u64) -> u64 {
    (limit / MARGIN_PART).min(MAX_MARGIN)
}

/// How full one node is.
#[derive(Clone, Copy, Debug)]
pub struct Fill<'a> {
    /// Its limit, never 0.
    pub limit: u64,
    /// What its replicas take, by its own measure.
    pub used: u64,
    /// Its report; `None`: it is this node.
    pub peer: Option<&'a Report>,
    /// Where writes wait for it.
    pub pressure: &'a Pressure,
}

impl Fill<'_> {
    /// Bytes to evict now.
    pub fn to_evict(self) -> u64 {
        let margin = margin(self.limit);
        if self.used > self.limit - margin { self.used - (self.limit - 2 * margin) } else { 0 }
    }

    /// Whether that node has a replica of a shard of this one.
    pub fn holds(self, shard: GroupId) -> bool {
        self.peer.is_none_or(|peer| peer.shards.contains_key(&shard))
    }

    /// How that node's bytes of a shard compare with those here.
    pub fn measure(self, shard: GroupId) -> Measure {
        self.peer.and_then(|peer| peer.shards.get(&shard)).map_or(Measure::Same, |replica| replica.measure)
    }
}

/// This node's replicas, at one moment.
#[derive(Clone, Copy)]
pub struct Replicas<'a> {
    /// They.
    pub shards: &'a BTreeMap<GroupId, Arc<Shard>>,
    /// The cluster; `None` in single-node mode.
    pub view: Option<&'a View>,
    /// Theirs.
    pub budget: &'a Budget,
}

impl<'a> Replicas<'a> {
    /// How full this node is, whose `maxmemory` is `limit`, unless that is 0, and each of `peers`.
    pub fn fills(self, limit: u64, peers: &'a [Peer]) -> impl Iterator<Item = Fill<'a>> {
        let own = (limit > 0).then(|| {
            let used = self.shards.values().map(|shard| self.counted(shard, None)).sum();
            let limit =
                if self.is_importing() { limit.max(self.budget.import_limit.load(Relaxed)) } else { limit };
            Fill { limit, used, peer: None, pressure: &self.budget.pressure }
        });
        let of_peer = move |Peer { report: peer, pressure }: &'a Peer| {
            let bytes = |(id, replica): (&GroupId, &Replica)| {
                let here = self.sizes(*id).filter(|_| replica.measure != Measure::Reported);
                let Some(shard) = here else { return replica.bytes };
                let scaled = replica.measure.to_peer(self.counted(shard, Some(peer)));
                let counted = scaled.saturating_add_signed(replica.surplus);
                // Evictions here have to lower the fill even if the peer stalls, or they would be repeated.
                if self.outruns_source(shard, peer) { counted.min(replica.bytes) } else { counted }
            };
            let used = peer.shards.iter().map(bytes).fold(0, u64::saturating_add);
            Fill { limit: self.limit_of(peer), used, peer: Some(peer), pressure }
        };
        own.into_iter().chain(peers.iter().map(of_peer))
    }

    /// Whether a shard here is getting slots out of one that only the peer has, or just has got some. The peer's last report may still
    /// count them in the source, so it has to tell the sizes of both.
    fn outruns_source(self, target: &Shard, peer: &Report) -> bool {
        let Some(migrations) = self.view.map(|view| &view.topology.migrations) else { return false };
        let is_recent =
            |over: &&Migration| target.stamp.applied().millis() < over.changed.saturating_add(REPORTS_FOLLOW);
        let mut moving = migrations.open.iter().chain(migrations.over.iter().rev().take_while(is_recent));
        moving.any(|it| {
            it.to == target.id && peer.shards.contains_key(&it.from) && self.sizes(it.from).is_none()
        })
    }

    /// Whether any of them has an open or broken import.
    pub fn is_importing(self) -> bool {
        self.shards.values().any(|shard| shard.keyspace.import.is_active())
    }

    /// A peer that has just restarted may not know of an import yet, so the replicas here decide where they can.
    fn limit_of(self, peer: &Report) -> u64 {
        let is_importing = peer.shards.iter().any(|(id, replica)| {
            self.sizes(*id).map_or(replica.is_importing, |shard| shard.keyspace.import.is_active())
        });
        if is_importing { peer.limit.max(peer.import_limit) } else { peer.limit }
    }

    /// The replica here that tells how large a shard is. One that is still to be built does not.
    pub fn sizes(self, shard: GroupId) -> Option<&'a Arc<Shard>> {
        self.shards.get(&shard).filter(|shard| shard.history.lineage() != 0)
    }

    /// The bytes that this node keeps free for a replica that has not arrived.
    pub fn reserved(self, now: Instant) -> u64 {
        let arrival = |shard| match self.sizes(shard) {
            Some(_) => Arrival::Arrived,
            None if self.shards.contains_key(&shard) => Arrival::Awaited,
            None => Arrival::Unassigned,
        };
        self.budget.reservations.get().map_or(0, |reservations| reservations.bytes(arrival, now))
    }

    /// What a shard counts for on this node, or on a peer. Slots on their way between two replicas of one node lie in both for a
    /// moment; nothing is evicted for that.
    pub fn counted(self, shard: &Shard, peer: Option<&Report>) -> u64 {
        let bytes: i64 = shard.keyspace.databases().map(|keyspace| keyspace.usage().bytes).sum();
        let holds = |id| peer.map_or(self.shards.contains_key(id), |peer| peer.shards.contains_key(id));
        let (transfer, arrived) = *shard.arrived.lock();
        // The source's replica here may lag, and still have the slots when the topology calls the migration done.
        let migrations = self.view.into_iter().map(|view| &view.topology.migrations);
        let mut known = migrations
            .flat_map(|all| all.open.iter().chain(all.over.iter().filter(|over| over.state == State::Done)));
        let migration = known.find(|migration| migration.id == transfer.migration);
        let doubled = migration.filter(|migration| holds(&migration.from)).and_then(|migration| {
            let source = self.shards.get(&migration.from).map_or(shard, |source| source);
            (!source.ownership.has_come_to(transfer)).then_some(arrived)
        });
        (bytes - doubled.unwrap_or(0)).max(0) as u64 + shard.fills.bytes()
    }

    /// Whether a node may have any key that the policy lets go.
    pub fn can_evict(self, fill: Fill<'_>, policy: Policy) -> bool {
        let here =
            self.shards.values().filter(|shard| fill.holds(shard.id) && !shard.keyspace.import.is_active());
        let reported = fill.peer.into_iter().flat_map(|peer| &peer.shards);
        // Shares are 0 between two leaders too, so they alone are no reason to refuse a write.
        let knows_none = || reported.clone().all(|(id, _)| self.sizes(*id).is_none());
        let mut elsewhere = reported.clone().filter(|(id, _)| self.sizes(**id).is_none());
        here.flat_map(|shard| shard.keyspace.databases()).any(|keyspace| policy.allows(keyspace.usage()) > 0)
            || elsewhere.any(|(_, replica)| replica.share > 0.0 || knows_none())
    }
}

impl Budget {
    /// Counts bytes as taken, and items as added to the keys with these hashes.
    pub fn add_to(&self, charge: &mut Option<Charge>, bytes: u64, items: &[(u64, u64)]) {
        if bytes == 0 && items.is_empty() {
            return;
        }
        let charge = charge.get_or_insert_with(|| Charge {
            bytes: 0,
            items: Vec::new(),
            charged: self.charged.clone(),
            freed: self.freed.clone(),
        });
        // More than any machine has, and little enough for the sum not to overflow.
        let bytes = bytes.min(1 << 44);
        self.charged.bytes.fetch_add(bytes, Relaxed);
        items.iter().for_each(|(hash, count)| _ = self.charged.items(*hash).fetch_add(*count, Relaxed));
        charge.bytes += bytes;
        charge.items.extend_from_slice(items);
    }

    /// The most items that admitted writes have yet to add to the key with this hash.
    pub fn items_ahead(&self, hash: u64) -> u64 {
        self.charged.items(hash).load(Relaxed)
    }

    /// The bytes that count as taken so.
    pub fn charged(&self) -> u64 {
        self.charged.bytes.load(Relaxed)
    }

    /// Has the task that evicts look, unless it does anyway.
    pub fn wake(&self) {
        // That task would evict nothing and wake the writes, which would wake it again.
        if self.is_provisional.load(Relaxed) {
            return;
        }
        if !self.is_watched.load(Relaxed) && !self.is_watched.swap(true, Relaxed) {
            self.changed.notify_one();
        }
    }
}

/// Which part of a node's evictions falls to each of its keyspaces: the coldest keys go, wherever they are.
pub fn shares<K: Copy + Ord>(keyspaces: &[(K, &Coldness)]) -> BTreeMap<K, f64> {
    let groups = keyspaces.iter().flat_map(|(key, coldness)| {
        coldness.groups.iter().map(|(score, bytes)| (*score, *bytes as f64, *key))
    });
    let mut groups: Vec<(u64, f64, K)> = groups.collect();
    // Nodes whose policies differ cannot tell whose keys are colder: each keyspace gives by its size.
    let is_comparable = keyspaces.windows(2).all(|pair| pair[0].1.first == pair[1].1.first);
    let part = if is_comparable { COLDEST_PART } else { 1 };
    groups.sort_by_key(|(score, ..)| std::cmp::Reverse(*score));
    let coldest = groups.iter().map(|(_, bytes, _)| bytes).sum::<f64>() / part as f64;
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
    use slotcast_base::id::NodeId;
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::{Deadline, Needs};
    use slotcast_keyspace::reclaim::eviction::First;
    use slotcast_topology::Topology;
    use slotcast_topology::migrations::Wanted;
    use slotcast_topology::slot_map::SlotMap;

    use super::*;

    #[test]
    fn evictions_fall_to_whoever_has_the_coldest_keys() {
        let coldness = |first, groups: &[_]| Coldness { first, groups: groups.to_vec() };
        let [small_and_cold, large, empty] = [&[(90, 25)][..], &[(50, 1000), (10, 2175)], &[]]
            .map(|groups| coldness(First::LeastRecent, groups));
        assert_eq!(shares(&[(1, &small_and_cold), (2, &large), (3, &empty)]), [(1, 0.25), (2, 0.75)].into());
        assert!(shares(&[(1, &coldness(First::Random, &[(1, 0)]))]).is_empty());
        let other = coldness(First::LeastFrequent, &[(1 << 60, 75)]);
        assert_eq!(shares(&[(1, &small_and_cold), (2, &other)]), [(1, 0.25), (2, 0.75)].into());
    }

    #[test]
    fn eviction_begins_just_below_the_limit() {
        let pressure = &Pressure::default();
        let to_evict = |used| Fill { limit: 25_600, used, peer: None, pressure }.to_evict();
        assert_eq!([25_500, 25_501, 30_000].map(to_evict), [0, 101, 4_600]);
    }

    #[test]
    fn a_replica_that_is_still_to_be_built_says_nothing_of_what_a_peer_can_evict() {
        let shard = |id| (GroupId(id), Arc::new(Shard::new(GroupId(id), Arc::new(Nobody), Clock::System, 1)));
        let (shards, budget) = (&BTreeMap::from([shard(1), shard(2)]), &Budget::default());
        let can_evict = |share| {
            let held = [1, 2].map(|id| (GroupId(id), Replica { share, ..Replica::default() }));
            let report = Report { limit: 9, shards: held.into(), ..Report::default() };
            let fill = Fill { limit: 9, used: 10, peer: Some(&report), pressure: &budget.pressure };
            Replicas { shards, view: None, budget }
                .can_evict(fill, Policy { volatile: false, first: First::Random })
        };
        assert_eq!([0.0, 0.5].map(can_evict), [true, true]);
        shards[&GroupId(1)].history.begin(7);
        assert_eq!([0.0, 0.5].map(can_evict), [false, true]);
        shards[&GroupId(2)].history.begin(7);
        assert_eq!([0.0, 0.5].map(can_evict), [false, false]);
    }

    #[test]
    fn a_peer_is_as_full_as_the_shards_are_here_and_as_it_says_of_others() {
        let shard = |id| (GroupId(id), Arc::new(Shard::new(GroupId(id), Arc::new(Nobody), Clock::System, 1)));
        let shards = BTreeMap::from([shard(1), shard(2), shard(4)]);
        for shard in shards.values().take(2) {
            shard.history.begin(7);
            shard.lock(&Needs::Slot(0), 1).put_bytes(b"", b"v", Deadline::Never);
        }
        let each = shards[&GroupId(1)].keyspace.usage().bytes as u64;
        let held =
            [2, 3, 4].map(|id| (GroupId(id), Replica { bytes: 7000, surplus: 30, ..Replica::default() }));
        let peers = [Peer {
            report: Report { limit: 9, shards: held.into(), ..Report::default() },
            pressure: Arc::default(),
        }];
        let budget = &Budget::default();
        let fills = Replicas { shards: &shards, view: None, budget }.fills(5, &peers);
        let fills: Vec<_> = fills.map(|fill| (fill.limit, fill.used, fill.holds(GroupId(1)))).collect();
        assert_eq!(fills, [(5, 2 * each, true), (9, each + 30 + 2 * 7000, false)]);
    }

    #[test]
    fn slots_that_move_between_two_replicas_of_a_peer_count_once() {
        let [source, target] = [1, 2].map(GroupId);
        let shard = Arc::new(Shard::new(target, Arc::new(Nobody), Clock::System, 1));
        shard.history.begin(7);
        shard.lock(&Needs::Slot(0), 1).put_bytes(b"", b"v", Deadline::Never);
        let mut topology = Topology { slots: SlotMap::even(&[source]), ..Topology::default() };
        let wanted = [Wanted { slots: vec![(0, 0)], from: source, to: target }];
        assert!(topology.migrations.begin(&wanted, &topology.slots, |_| true, (0, true)));
        let here = shard.keyspace.usage().bytes as u64;
        let view = View::new(NodeId::from_bytes([1; 20]), topology.into());
        let replicas = Replicas {
            shards: &BTreeMap::from([(target, shard)]),
            view: Some(&view),
            budget: &Budget::default(),
        };
        let used = |reported| {
            let held = [(source, 7000), (target, reported)]
                .map(|(id, bytes)| (id, Replica { bytes, ..Replica::default() }));
            let report = Report { limit: 9, shards: held.into(), ..Report::default() };
            replicas.fills(0, &[Peer { report, pressure: Arc::default() }]).map(|fill| fill.used).sum::<u64>()
        };
        assert_eq!(used(0), 7000);
        assert_eq!(used(here + 500), 7000 + here, "what was evicted since the report is gone");
    }

    #[test]
    fn a_peer_is_full_by_its_own_measure() {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        shard.history.begin(7);
        shard.lock(&Needs::Slot(0), 1).put_bytes(b"", b"v", Deadline::Never);
        let own = shard.keyspace.usage().bytes as u64;
        let shards = &BTreeMap::from([(shard.id, shard)]);
        let budget = &Budget::default();
        let used_and_to_free = |measure| {
            let held = [(GroupId(1), Replica { bytes: 7000, measure, ..Replica::default() })];
            let report = Report { limit: 9, shards: held.into(), ..Report::default() };
            let peers = [Peer { report, pressure: Arc::default() }];
            let fill = Replicas { shards, view: None, budget }.fills(0, &peers).next().unwrap();
            (fill.used, fill.measure(GroupId(1)).to_own(1200))
        };
        assert_eq!(
            [Measure::Same, Measure::Scaled(12.0), Measure::Reported].map(used_and_to_free),
            [(own, 1200), (12 * own, 100), (7000, 1200)]
        );
    }
}
