//! Which shard owns which slot: ranges on the wire, a flat array in use.
//!
//! Most topologies have the same map as their predecessor. So clones share the array, and what is derived from it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;
use slotcast_wire::slot::SLOTS;

/// Slot to shard; `None`: not assigned.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<Range>", into = "Vec<Range>")]
pub struct SlotMap {
    owners: Arc<[Option<GroupId>]>,
    /// Built by the first question, for all clones.
    derived: Arc<OnceLock<Derived>>,
}

/// What takes a walk over all slots to find out.
#[derive(Debug, Default)]
struct Derived {
    ranges: Vec<Range>,
    by_shard: BTreeMap<GroupId, Vec<Range>>,
    assigned: usize,
}

impl Derived {
    fn of(owners: &[Option<GroupId>]) -> Derived {
        let mut derived = Derived::default();
        let mut next = 0;
        for run in owners.chunk_by(|one, other| one == other) {
            if let Some(shard) = run[0] {
                let range = Range { first: next as u16, last: (next + run.len() - 1) as u16, shard };
                derived.ranges.push(range);
                derived.by_shard.entry(shard).or_default().push(range);
                derived.assigned += run.len();
            }
            next += run.len();
        }
        derived
    }
}

/// Consecutive slots of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// First slot.
    pub first: u16,
    /// Last slot, included.
    pub last: u16,
    /// Their owner.
    pub shard: GroupId,
}

impl Default for SlotMap {
    fn default() -> Self {
        Self::of(vec![None; SLOTS])
    }
}

impl PartialEq for SlotMap {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.owners, &other.owners) || self.owners == other.owners
    }
}

impl Eq for SlotMap {}

impl SlotMap {
    fn of(owners: Vec<Option<GroupId>>) -> Self {
        Self { owners: owners.into(), derived: Arc::default() }
    }

    /// Splits all slots evenly over `shards`, in order (as `redis-cli --cluster create` does).
    pub fn even(shards: &[GroupId]) -> Self {
        Self::of((0..SLOTS).map(|slot| shards.get(slot * shards.len() / SLOTS).copied()).collect())
    }

    /// The owner of a slot.
    pub fn owner(&self, slot: u16) -> Option<GroupId> {
        self.owners.get(slot as usize).copied().flatten()
    }

    /// Gives a slot to a shard.
    pub fn assign(&mut self, slot: u16, shard: GroupId) {
        if let Some(owner) = Arc::make_mut(&mut self.owners).get_mut(slot as usize) {
            *owner = Some(shard);
        }
        match Arc::get_mut(&mut self.derived) {
            Some(derived) => drop(derived.take()),
            None => self.derived = Arc::default(),
        }
    }

    /// All assigned slots as ranges, ascending.
    pub fn ranges(&self) -> Vec<Range> {
        self.derived().ranges.clone()
    }

    /// The ranges of one shard, ascending.
    pub fn ranges_of(&self, shard: GroupId) -> &[Range] {
        self.derived().by_shard.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// The slots of one shard, ascending.
    pub fn slots_of(&self, shard: GroupId) -> impl Iterator<Item = u16> {
        self.ranges_of(shard).iter().flat_map(|range| range.first..=range.last)
    }

    /// Number of assigned slots.
    pub fn assigned(&self) -> usize {
        self.derived().assigned
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(|| Derived::of(&self.owners))
    }
}

impl From<Vec<Range>> for SlotMap {
    fn from(ranges: Vec<Range>) -> Self {
        let mut owners = vec![None; SLOTS];
        for Range { first, last, shard } in ranges {
            if let Some(slots) = owners.get_mut(usize::from(first)..SLOTS.min(usize::from(last) + 1)) {
                slots.fill(Some(shard));
            }
        }
        Self::of(owners)
    }
}

impl From<SlotMap> for Vec<Range> {
    fn from(map: SlotMap) -> Self {
        map.ranges()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_shards_split_as_redis_cli_splits() {
        let map = SlotMap::even(&[GroupId(1), GroupId(2), GroupId(3)]);
        let ranges: Vec<_> = map.ranges().iter().map(|range| (range.first, range.last)).collect();
        assert_eq!(ranges, [(0, 5461), (5462, 10922), (10923, 16383)]);
        assert_eq!(map.assigned(), SLOTS);
    }

    #[test]
    fn clones_share_their_ranges_until_one_changes() {
        let (one, other) = (GroupId(1), GroupId(2));
        let map = SlotMap::even(&[one, other]);
        let mut changed = map.clone();
        assert!(std::ptr::eq(map.ranges_of(one), changed.ranges_of(one)));
        for slot in [5, 7] {
            changed.assign(slot, other);
            assert!(changed.slots_of(other).any(|owned| owned == slot));
        }
        assert_eq!((map.ranges().len(), changed.ranges().len()), (2, 6));
        assert_eq!((map.owner(5), changed.slots_of(one).count()), (Some(one), SLOTS / 2 - 2));
    }

    #[test]
    fn ranges_bring_the_map_back() {
        let mut map = SlotMap::even(&[GroupId(1), GroupId(2)]);
        map.assign(5, GroupId(2));
        assert_eq!(SlotMap::from(map.ranges()), map);
        assert_eq!(map.owner(5), Some(GroupId(2)));
        assert_eq!(SlotMap::default().owner(5), None);
    }
}
