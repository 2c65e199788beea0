//! How the target divides the slots among its shards. That does not change while an import is open.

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
}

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
        Some(Self { ranges: ranges.into(), by_slot: by_slot.into_iter().collect::<Option<_>>()? })
    }

    /// One shard with all slots, as on a single node.
    pub fn one() -> Self {
        Self { ranges: [vec![ALL_SLOTS]].into(), by_slot: vec![0; SLOTS].into() }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.ranges.len()
    }

    /// The shard that owns a slot.
    pub fn of_slot(&self, slot: u16) -> usize {
        self.by_slot[usize::from(slot) % SLOTS].into()
    }

    /// The shard that owns a key.
    pub fn of_key(&self, key: &[u8]) -> usize {
        if self.count() == 1 { 0 } else { self.of_slot(slot_of(key)) }
    }

    /// A shard's slots; never empty.
    pub fn ranges(&self, shard: usize) -> &[RangeInclusive<u16>] {
        &self.ranges[shard]
    }
}
