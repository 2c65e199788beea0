//! How the target divides the keys among its shards. That does not change while an import is open.

use std::ops::RangeInclusive;
use std::sync::Arc;

use slotcast_wire::slot::{SLOTS, slot_of};

/// Every slot there is.
pub const ALL_SLOTS: RangeInclusive<u16> = 0..=SLOTS as u16 - 1;

/// The shards, numbered from 0 in the order of their lowest slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards {
    ranges: Arc<[Vec<RangeInclusive<u16>>]>,
    by_slot: Arc<[u16]>,
    /// The shard that holds databases 1 and up, if an import can reach one.
    numbered: Option<usize>,
}

/// Where the keys of one database live.
#[derive(Clone, Copy)]
pub enum Placement<'a> {
    /// All in this shard.
    Whole(usize),
    /// Each in the shard of its slot.
    BySlot(&'a Shards),
}

impl Placement<'_> {
    /// The shard that owns a key.
    pub fn of_key(self, key: &[u8]) -> usize {
        match self {
            Self::Whole(shard) => shard,
            Self::BySlot(shards) => shards.of_slot(slot_of(key)),
        }
    }

    /// The shard that has all keys, if there is one.
    pub fn whole(self) -> Option<usize> {
        if let Self::Whole(shard) = self { Some(shard) } else { None }
    }
}

/// Why a target takes no keys of databases 1 and up, and what to do.
pub const NO_NUMBERED: &str = "Several shards have such databases once all nodes run version 8 and the first shard has a slot: complete \
                               the target's upgrade, and see `slotcast status URL`";

impl Shards {
    /// From each shard's slots. `None` unless each slot belongs to exactly one.
    pub fn new(mut ranges: Vec<Vec<RangeInclusive<u16>>>) -> Option<Self> {
        ranges.retain(|ranges| !ranges.is_empty());
        ranges.sort_by_key(|ranges| ranges.iter().map(|range| *range.start()).min());
        let mut by_slot = vec![None; SLOTS];
        for (shard, ranges) in (0..=u16::MAX).zip(&ranges) {
            for slot in ranges.iter().cloned().flatten() {
                if by_slot.get_mut(usize::from(slot))?.replace(shard).is_some() {
                    return None;
                }
            }
        }
        let numbered = (ranges.len() == 1).then_some(0);
        Some(Self { ranges: ranges.into(), by_slot: by_slot.into_iter().collect::<Option<_>>()?, numbered })
    }

    /// With databases 1 and up in the shard of this slot, or nowhere.
    pub fn with_numbered_at(self, slot: Option<u16>) -> Self {
        Self { numbered: slot.map(|slot| self.of_slot(slot)), ..self }
    }

    /// One shard with all slots, as on a single node.
    pub fn one() -> Self {
        Self { ranges: [vec![ALL_SLOTS]].into(), by_slot: vec![0; SLOTS].into(), numbered: Some(0) }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.ranges.len()
    }

    /// The shard that owns a slot.
    pub fn of_slot(&self, slot: u16) -> usize {
        self.by_slot[usize::from(slot) % SLOTS].into()
    }

    /// `None`: the target takes no keys of this database.
    pub fn of_database(&self, database: u64) -> Option<Placement<'_>> {
        match database {
            0 if self.count() == 1 => Some(Placement::Whole(0)),
            0 => Some(Placement::BySlot(self)),
            _ => self.numbered.map(Placement::Whole),
        }
    }

    /// A shard's slots; never empty.
    pub fn ranges(&self, shard: usize) -> &[RangeInclusive<u16>] {
        &self.ranges[shard]
    }
}
