//! Where a slot's table lies, for prefetching without the slot's lock.
//!
//! A lookup waits for memory three times: for the slot, for the table's bucket, for the record. A batch of lookups
//! can wait for all of them at once, but not behind locks, since taking one lets no load pass. So beside each slot
//! stand two plain numbers: the address of its table's control bytes and the number of its buckets. They are only
//! ever given to the processor as something to fetch: a stale or wrong one costs a little time and nothing else,
//! so they follow hashbrown's layout (control byte `i` at `control + i`, bucket `i` ending at
//! `control - i * size`) without depending on it. Sampling reads the number of buckets too.
//!
//! Beside them stand the number of the slot's keys, for statistics that must not wait for a write, and the count of cuts at which
//! nobody watched the slot (see `keyspace::snapshot::watch`). Both change under the lock only, and have room here in a line that is being
//! looked at anyway.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use slotcast_base::prefetch::prefetch;

use crate::memory::record::Record;
use crate::memory::slot::Slot;

/// Buckets of a table that are sampled together (`keyspace::reclaim::sample`).
pub const RUN: usize = 16;

/// The low bits of [`Hint::table`], which hold the address.
const ADDRESS_BITS: u32 = 56;
const ADDRESS: u64 = (1 << ADDRESS_BITS) - 1;

/// Runs of a table of so many buckets.
pub fn runs(buckets: usize) -> usize {
    buckets.div_ceil(RUN)
}

/// See the module's documentation.
#[derive(Default)]
pub struct Hint {
    /// The control bytes' address, and above it the bit length of the number of buckets, which is 0 or a power of two.
    table: AtomicU64,
    keys: AtomicU32,
    pub(crate) cut: AtomicU32,
}

impl Hint {
    /// Follows the slot's table. To be called when it has been resized.
    pub fn follow(&self, slot: &Slot) {
        let (first, address) = slot.first_bucket().unwrap_or((0, 0));
        let control = (address + (first + 1) * size_of::<Record>()) as u64;
        let length = if slot.table_memory() == 0 { 0 } else { slot.buckets().trailing_zeros() + 1 };
        self.table.store(u64::from(length) << ADDRESS_BITS | control & ADDRESS, Relaxed);
    }

    /// To be called when a key has come or gone.
    #[inline]
    pub fn count_keys(&self, slot: &Slot) {
        self.keys.store(slot.len() as u32, Relaxed);
    }

    /// Keys of the slot.
    pub fn keys(&self) -> usize {
        self.keys.load(Relaxed) as usize
    }

    /// The control bytes' address, and the number of buckets.
    #[inline]
    fn table(&self) -> (usize, usize) {
        let table = self.table.load(Relaxed);
        ((table & ADDRESS) as usize, (1u64 << (table >> ADDRESS_BITS) >> 1) as usize)
    }

    /// Buckets of the slot's table; 0: it has none.
    pub fn buckets(&self) -> usize {
        self.table().1
    }

    /// Takes over where another slot's table lies, and gives where this one's did.
    pub fn swap(&self, other: &Hint) {
        other.table.store(self.table.swap(other.table.load(Relaxed), Relaxed), Relaxed);
        other.keys.store(self.keys.swap(other.keys.load(Relaxed), Relaxed), Relaxed);
    }

    /// Starts fetching what a lookup of `hash` looks at first.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let (control, buckets) = self.table();
        let position = hash as usize & buckets.wrapping_sub(1);
        prefetch(control.wrapping_add(position) as *const u8);
        let bucket = position.wrapping_add(1).wrapping_mul(size_of::<Record>());
        prefetch(control.wrapping_sub(bucket) as *const u8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_of_an_empty_or_unknown_table_does_no_harm() {
        let hint = Hint::default();
        hint.prefetch(0);
        hint.prefetch(u64::MAX);
        hint.follow(&Slot::default());
        hint.prefetch(77);
    }
}
