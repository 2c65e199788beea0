//! Whether a replica, or some slots, fit into a node's `maxmemory`.
//!
//! [`Sizes`] is what the nodes report; it is not replicated. [`Capacity`] is the planner's account of it during one decision. A replica
//! counts in full from the moment that it is assigned until its node has been told to drop it.
//!
//! A full cache never has room by itself, since writes take whatever is freed. Where its margin is too small for a replica, the
//! planner asks it for a [`Reservation`], and assigns the replica once keys have been evicted for that.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::Topology;
use crate::migrations::{Wanted, count};

/// A full cache hovers around its limit, and may be this many percent of it.
const FULL_PERCENT: u64 = 105;
/// A replica counts for eviction only once it has arrived. A cache holds up to this many percent of its limit meanwhile: enough for
/// a fourth replica beside three.
const EXCESS_PERCENT: u64 = 135;

/// A cache begins to evict just below its limit, but not below this many percent of it.
const LOSSLESS_PERCENT: u64 = 99;

/// How large the shards are, and how much the nodes take. By default everything fits.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// The bytes of each shard, with all its databases.
    pub shards: BTreeMap<GroupId, u64>,
    /// Those of them that no slot takes along: the numbered databases.
    pub immovable: BTreeMap<GroupId, u64>,
    /// The nodes that have a `maxmemory`.
    pub limits: BTreeMap<NodeId, Limit>,
    /// Nodes that have not told theirs. They get no more keys.
    pub unknown_nodes: BTreeSet<NodeId>,
    /// Shards that no leader has reported. Their replicas may still be loading, so they go to no node with a limit.
    pub unknown_shards: BTreeSet<GroupId>,
    /// An import is filling the shards, which have to keep their slots until it ends.
    pub is_importing: bool,
    /// Some node's policy is not `allkeys-*`. Evicting for a reservation could leave so few evictable keys that the cluster stops
    /// counting as a cache, and the reservation would lapse and begin again. So there is none.
    pub spares_keys: bool,
}

/// Memory that a cache is to keep free by evicting keys, until a replica has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The replica's shard.
    pub shard: GroupId,
    /// How far below its limit the node is to stay.
    pub bytes: u64,
}

/// A node's `maxmemory`.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Never 0.
    pub bytes: u64,
    /// Whether the node makes room by evicting keys, rather than refusing writes.
    pub evicts: bool,
}

/// Why a node is to grow, which decides how far it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The cluster's own idea. It must cost no key, and leave room for writes.
    Automatic,
    /// An operator has asked for it. A cache evicts keys for it; other nodes stay below what health calls nearly full.
    Requested,
    /// The same, while there may be a way that evicts nothing.
    Lossless,
    /// The merge into one shard, whose size was checked when it was asked for.
    Merge,
}

impl Limit {
    fn percent(self, percent: u64) -> u64 {
        part(self.bytes, percent, 100)
    }

    /// How full a node may become.
    fn ceiling(self, need: Need) -> u64 {
        self.percent(match (need, self.evicts) {
            (Need::Automatic, false) => 90,
            (Need::Requested | Need::Lossless, false) => 95,
            (Need::Lossless, true) => LOSSLESS_PERCENT,
            (Need::Automatic, true) | (Need::Merge, false) => 100,
            (Need::Requested, true) => EXCESS_PERCENT,
            (Need::Merge, true) => return u64::MAX,
        })
    }
}

fn part(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let part = u128::from(bytes) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(part).unwrap_or(u64::MAX)
}

impl Sizes {
    /// What a node's replicas take, if they exceed its limit. A node that is as large as another one passes all the same: a cluster
    /// that is over its limits must still be able to replace its nodes.
    pub fn too_much_for(&self, topology: &Topology, id: NodeId) -> Option<u64> {
        let (limit, used) =
            (self.limits.get(&id)?.percent(FULL_PERCENT), self.sum(holdings(topology).get(&id)?));
        let is_smallest = self.limits.iter().all(|(other, theirs)| *other == id || theirs.bytes > limit);
        (is_smallest && used > limit).then_some(used)
    }

    pub(crate) fn of(&self, shard: GroupId) -> u64 {
        self.shards.get(&shard).copied().unwrap_or(0)
    }

    /// An estimate for so many of the slots that a shard has `owned`: all are taken to be of one size.
    pub(crate) fn of_part(&self, shard: GroupId, slots: usize, owned: usize) -> u64 {
        let immovable = self.immovable.get(&shard).copied().unwrap_or(0);
        part(self.of(shard).saturating_sub(immovable), slots as u64, owned as u64)
    }

    /// The sizes once the open migrations are done.
    pub(crate) fn migrated(&self, topology: &Topology) -> Sizes {
        let mut after = self.clone();
        if self.limits.is_empty() || topology.migrations.open.is_empty() {
            return after;
        }
        let owned = topology.ranges_by_shard();
        for open in &topology.migrations.open {
            let owned = owned.get(&open.from).map_or(0, |ranges| count(ranges));
            let bytes = self.of_part(open.from, open.left(&topology.slots), owned);
            after.shards.insert(open.from, after.of(open.from).saturating_sub(bytes));
            after.shards.insert(open.to, after.of(open.to).saturating_add(bytes));
        }
        after
    }

    /// Shrinks the shards as the caches will that are over their limits, or have to stay below them.
    pub(crate) fn evict(&mut self, topology: &Topology, reservations: &BTreeMap<NodeId, Reservation>) {
        for (id, held) in holdings(topology) {
            let used = self.sum(&held);
            let Some(limit) = self.limits.get(&id).filter(|limit| limit.evicts) else { continue };
            let reserved = reservations.get(&id).map_or(0, |reservation| reservation.bytes);
            let kept = limit.bytes.saturating_sub(reserved);
            if used <= kept {
                continue;
            }
            for shard in held {
                for sizes in [&mut self.shards, &mut self.immovable] {
                    sizes.entry(shard).and_modify(|bytes| *bytes = part(*bytes, kept, used));
                }
            }
        }
    }

    fn sum(&self, shards: &BTreeSet<GroupId>) -> u64 {
        shards.iter().map(|shard| self.of(*shard)).fold(0, u64::saturating_add)
    }
}

fn holdings(topology: &Topology) -> BTreeMap<NodeId, BTreeSet<GroupId>> {
    let mut held: BTreeMap<NodeId, BTreeSet<GroupId>> = BTreeMap::new();
    for (group, shard) in &topology.shards {
        for id in shard.copies.keys().chain(shard.leaving.keys()) {
            held.entry(*id).or_default().insert(*group);
        }
    }
    held
}

/// Something that the cluster should do, and for which no node has room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    /// Replacing a silent node's replica.
    Takeover,
    /// A further replica, or one in place of a leaving node's.
    Replica,
    /// The same, where there is room only in zones that would make the shard survive less.
    ReplicaInZone,
    /// Moving a replica to another zone.
    Zone,
    /// Moving slots to other shards.
    Slots,
}

/// The shards that wait for room.
pub(crate) type Waits = BTreeMap<Wait, BTreeSet<GroupId>>;

/// What each node holds or is about to, and what has found no room.
#[derive(Clone)]
pub(crate) struct Capacity {
    sizes: Sizes,
    held: BTreeMap<NodeId, BTreeSet<GroupId>>,
    may_reserve: bool,
    pub waits: Waits,
    pub reservations: BTreeMap<NodeId, Reservation>,
}

impl Capacity {
    pub fn new(topology: &Topology, now: &Sizes) -> Capacity {
        // Moving slots count in both shards: nobody knows when they will go.
        let mut sizes = now.migrated(topology);
        sizes.shards.iter_mut().for_each(|(shard, bytes)| *bytes = now.of(*shard).max(*bytes));
        Capacity {
            sizes,
            held: holdings(topology),
            may_reserve: topology.version >= version::MEMORY_RESERVATIONS && !now.spares_keys,
            waits: Waits::new(),
            reservations: BTreeMap::new(),
        }
    }

    pub fn holds(&self, id: NodeId, shard: GroupId) -> bool {
        self.held.get(&id).is_some_and(|held| held.contains(&shard))
    }

    /// The shards that each node holds or is about to.
    pub fn holdings(&self) -> &BTreeMap<NodeId, BTreeSet<GroupId>> {
        &self.held
    }

    /// The bytes that a node could take beside these shards without losing a key. `None`: it has no limit.
    pub fn lossless_room(&self, id: NodeId, shards: &BTreeSet<GroupId>) -> Option<u64> {
        Some(self.sizes.limits.get(&id)?.ceiling(Need::Lossless).saturating_sub(self.sizes.sum(shards)))
    }

    /// The bytes by which these shards exceed that. `None`: they fit.
    pub fn lossless_excess(&self, id: NodeId, shards: &BTreeSet<GroupId>) -> Option<u64> {
        let ceiling = self.sizes.limits.get(&id)?.ceiling(Need::Lossless);
        self.sizes.sum(shards).checked_sub(ceiling).filter(|excess| *excess > 0)
    }

    fn used(&self, id: NodeId) -> u64 {
        self.held.get(&id).map_or(0, |held| self.sizes.sum(held))
    }

    /// Whether a node may get a replica of a shard.
    pub fn fits(&self, id: NodeId, shard: GroupId, need: Need) -> bool {
        let is_known = !self.sizes.unknown_shards.contains(&shard) || !self.sizes.limits.contains_key(&id);
        self.holds(id, shard)
            || is_known && (self.may_grow(id, self.sizes.of(shard), need) || self.has_fuller_twin(id, shard))
    }

    /// Whether a node may get so many bytes more.
    pub fn may_grow(&self, id: NodeId, bytes: u64, need: Need) -> bool {
        if bytes == 0 || self.sizes.unknown_nodes.contains(&id) || self.reservations.contains_key(&id) {
            return bytes == 0;
        }
        let Some(limit) = self.sizes.limits.get(&id) else { return true };
        let used = self.used(id);
        // One excess at a time: the next waits until keys have been evicted for this one.
        let is_in_excess = need == Need::Requested && used.max(bytes) > limit.percent(FULL_PERCENT);
        !is_in_excess && used.saturating_add(bytes) <= limit.ceiling(need)
    }

    /// Whether another node holds all that this one would, within no higher a limit. The shards keep to that limit already, so no
    /// margin is needed, and the nodes of a full cluster can be exchanged.
    fn has_fuller_twin(&self, id: NodeId, shard: GroupId) -> bool {
        let Some(limit) = self.sizes.limits.get(&id) else { return false };
        let is_twin = |(other, theirs): (&NodeId, &BTreeSet<GroupId>)| {
            theirs.contains(&shard)
                && self.held.get(&id).is_none_or(|held| held.is_subset(theirs))
                && self.sizes.limits.get(other).is_some_and(|other| other.bytes <= limit.bytes)
        };
        self.used(id).saturating_add(self.sizes.of(shard)) <= limit.percent(FULL_PERCENT)
            && self.held.iter().any(is_twin)
    }

    /// Whether a requested replica fits, or will once the node has evicted keys for a reservation.
    pub fn can_make_room(&self, id: NodeId, shard: GroupId) -> bool {
        self.fits(id, shard, Need::Requested) || self.reservation(id, shard).is_some()
    }

    /// The same, or once it has evicted keys for earlier replicas. A node that has not told its limit will do so, or count as silent.
    pub fn will_have_room(&self, id: NodeId, shard: GroupId) -> bool {
        let percent = if self.may_reserve { FULL_PERCENT } else { EXCESS_PERCENT - FULL_PERCENT };
        let suffices = |limit: &Limit| limit.evicts && self.sizes.of(shard) <= limit.percent(percent);
        self.fits(id, shard, Need::Requested)
            || self.sizes.unknown_nodes.contains(&id)
            || self.sizes.limits.get(&id).is_some_and(suffices)
    }

    /// Has a node make room for a requested replica, if it must and can. It takes nothing else meanwhile.
    pub fn reserve(&mut self, id: NodeId, shard: GroupId) {
        if !self.fits(id, shard, Need::Requested)
            && let Some(reservation) = self.reservation(id, shard)
        {
            self.reservations.insert(id, reservation);
        }
    }

    fn reservation(&self, id: NodeId, shard: GroupId) -> Option<Reservation> {
        let limit = self.sizes.limits.get(&id).filter(|limit| limit.evicts && self.may_reserve)?;
        let size = self.sizes.of(shard);
        let is_possible = !self.sizes.unknown_shards.contains(&shard)
            && !self.reservations.contains_key(&id)
            && self.used(id).max(size) <= limit.percent(FULL_PERCENT);
        // The node will hover around its lower limit too.
        let bytes = size.saturating_sub(limit.percent(EXCESS_PERCENT - FULL_PERCENT));
        (is_possible && bytes > 0).then_some(Reservation { shard, bytes })
    }

    pub fn assign(&mut self, id: NodeId, shard: GroupId) {
        self.held.entry(id).or_default().insert(shard);
    }

    pub fn wait_for_slots(&mut self, moves: &[Wanted]) {
        for slots in moves {
            self.wait(Wait::Slots, slots.from);
        }
    }

    pub fn wait(&mut self, what: Wait, shard: GroupId) {
        self.waits.entry(what).or_default().insert(shard);
    }
}
