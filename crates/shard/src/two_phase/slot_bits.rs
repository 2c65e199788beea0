//! A set of slots that any thread can ask without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use slotcast_wire::slot::SLOTS;

const WORDS: usize = SLOTS / 64;

/// See the module's documentation.
pub(super) struct SlotBits(Box<[AtomicU64; WORDS]>);

impl Default for SlotBits {
    fn default() -> Self {
        Self(Box::new(std::array::from_fn(|_| AtomicU64::new(0))))
    }
}

impl SlotBits {
    pub fn has(&self, slot: u16) -> bool {
        let (word, bit) = self.place(slot);
        word.load(SeqCst) & bit != 0
    }

    pub fn insert(&self, slots: &[u16]) {
        for (word, bit) in slots.iter().map(|slot| self.place(*slot)) {
            word.fetch_or(bit, SeqCst);
        }
    }

    pub fn remove(&self, slots: &[u16]) {
        for (word, bit) in slots.iter().map(|slot| self.place(*slot)) {
            word.fetch_and(!bit, SeqCst);
        }
    }

    /// Takes the other's slots. One that is in both is never missing.
    pub fn replace(&self, other: &SlotBits) {
        for (own, new) in self.0.iter().zip(other.0.iter()) {
            own.store(new.load(SeqCst), SeqCst);
        }
    }

    fn place(&self, slot: u16) -> (&AtomicU64, u64) {
        (&self.0[usize::from(slot) % SLOTS / 64], 1 << (slot % 64))
    }
}
