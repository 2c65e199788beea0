//! Which slots may hold keys, so that a walk need not lock the others.
//!
//! A slot's bit changes only under the slot's lock. Its first key sets it, and a walk that finds the slot empty clears it. So
//! keys that come and go cost no write to a cache line that other slots share.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use slotcast_wire::slot::SLOTS;

/// Slots of a word.
pub const WORD: usize = u64::BITS as usize;
/// Words of all slots.
pub const WORDS: usize = SLOTS / WORD;

/// A bit for each slot.
pub(crate) struct Occupancy([AtomicU64; WORDS]);

impl Default for Occupancy {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

impl Occupancy {
    pub(crate) fn word(&self, word: usize) -> u64 {
        self.0[word % WORDS].load(Acquire)
    }

    /// The caller holds the slot's lock.
    pub(crate) fn set(&self, slot: u16, has_keys: bool) {
        let (word, bit) = (&self.0[usize::from(slot) / WORD % WORDS], 1 << (usize::from(slot) % WORD));
        if (word.load(Acquire) & bit != 0) != has_keys {
            word.fetch_xor(bit, Release);
        }
    }
}
