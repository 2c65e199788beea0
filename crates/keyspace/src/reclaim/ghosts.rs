//! The use counts of keys that were evicted lately, for the adaptive policies: a key that comes back soon was evicted too
//! early, and begins above the count it had.
//!
//! A direct-mapped table of 13-bit fingerprints with 3-bit counts. A newer ghost overwrites an older one, so each lasts for
//! about as many evictions as the table has places. A false match costs nothing but one key's place in the order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use arc_swap::ArcSwap;

use crate::memory::totals::Usage;

/// The highest count that is kept.
pub const MAX_COUNT: u8 = 7;
const COUNT_MASK: u16 = MAX_COUNT as u16;
/// Places for each key that is held.
const PLACES_PER_KEY: usize = 2;
/// The table takes at most this part of what the keys take.
const MEMORY_PART: usize = 32;

/// One keyspace's ghosts.
#[derive(Default)]
pub struct Ghosts(ArcSwap<Vec<AtomicU16>>);

impl Ghosts {
    /// Gives the table the size that suits these keys, if it is far from it. The ghosts are lost then.
    pub fn fit(&self, keys: Usage) {
        let by_memory = keys.bytes.max(0) as usize / MEMORY_PART / size_of::<u16>();
        let wanted = (keys.keys.max(0) as usize * PLACES_PER_KEY).min(by_memory);
        if !(wanted / 2..=wanted + wanted / 2).contains(&self.0.load().len()) {
            self.0.store(Arc::new((0..wanted).map(|_| AtomicU16::new(0)).collect()));
        }
    }

    /// Remembers the count of an evicted key, by its hash.
    pub fn bury(&self, hash: u64, count: u8) {
        if let Some(place) = place(&self.0.load(), hash) {
            place.store(fingerprint(hash) | u16::from(count.min(MAX_COUNT)), Relaxed);
        }
    }

    /// The count that a key had when it was evicted, if that is remembered; it is forgotten then.
    pub fn raise(&self, hash: u64) -> Option<u8> {
        let table = self.0.load();
        let place = place(&table, hash)?;
        let ghost = place.load(Relaxed);
        (ghost & !COUNT_MASK == fingerprint(hash)).then(|| {
            place.store(0, Relaxed);
            (ghost & COUNT_MASK) as u8
        })
    }

    /// Bytes of the table.
    pub fn memory(&self) -> usize {
        self.0.load().len() * size_of::<u16>()
    }
}

fn place(table: &[AtomicU16], hash: u64) -> Option<&AtomicU16> {
    table.get(((u128::from(hash) * table.len() as u128) >> 64) as usize)
}

/// Never zero, which is an empty place.
fn fingerprint(hash: u64) -> u16 {
    (hash as u16 & !COUNT_MASK).max(COUNT_MASK + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ghost_is_raised_once_and_the_table_stays_a_small_part() {
        let ghosts = Ghosts::default();
        ghosts.bury(77 << 50 | 800, 3);
        assert_eq!(ghosts.raise(77 << 50 | 800), None, "there is no table yet");
        ghosts.fit(Usage { keys: 1000, bytes: 1 << 20, ..Usage::default() });
        ghosts.bury(77 << 50 | 800, 200);
        assert_eq!(ghosts.raise(77 << 50 | 808), None, "another key in the same place");
        assert_eq!([ghosts.raise(77 << 50 | 800), ghosts.raise(77 << 50 | 800)], [Some(MAX_COUNT), None]);
        ghosts.fit(Usage { keys: 100_000, bytes: 3_200_000, ..Usage::default() });
        assert_eq!(ghosts.memory(), 100_000);
    }
}
