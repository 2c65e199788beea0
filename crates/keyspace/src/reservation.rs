//! How a script comes by [reserved](crate::reserved) slots, and gives them back.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::reserved::{WORDS, place};

/// Milliseconds that a script's end waits, at most, for a snapshot to begin. The next script would otherwise always come first.
const YIELD_MILLIS: usize = 50;

/// One script's slots in one keyspace, until it is dropped.
pub struct Reservation {
    keyspace: Arc<Keyspace>,
    slots: Box<[u64; WORDS]>,
}

impl Reservation {
    /// Of no slot yet.
    pub fn new(keyspace: Arc<Keyspace>) -> Self {
        keyspace.reserved.begun.fetch_add(1, SeqCst);
        Self { keyspace, slots: Box::new([0; WORDS]) }
    }

    /// Whether its slots are of this keyspace.
    pub fn is_in(&self, keyspace: &Keyspace) -> bool {
        std::ptr::eq(&*self.keyspace, keyspace)
    }

    /// Whether it has this one.
    pub fn has(&self, slot: u16) -> bool {
        let (word, bit) = place(slot);
        self.slots[word] & bit != 0
    }

    /// Takes a slot; false: another script has it.
    pub fn take(&mut self, slot: u16) -> bool {
        let (word, bit) = place(slot);
        if self.slots[word] & bit == 0 && self.keyspace.reserved.slots[word].fetch_or(bit, SeqCst) & bit == 0
        {
            self.slots[word] |= bit;
        }
        self.slots[word] & bit != 0
    }

    /// Takes all in ascending order, as far as they are free; whether they were.
    pub fn take_all(&mut self) -> bool {
        (0..SLOTS as u16).all(|slot| self.take(slot))
    }

    /// Whether it has all.
    pub fn has_all(&self) -> bool {
        self.slots.iter().all(|word| *word == u64::MAX)
    }

    /// Whether it has any.
    pub fn has_any(&self) -> bool {
        self.slots.iter().any(|word| *word != 0)
    }

    /// Those that it has, ascending.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        (0..SLOTS as u16).filter(|slot| self.has(*slot))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Keyspace { reserved, deadlines, .. } = &*self.keyspace;
        for (word, own) in reserved.slots.iter().zip(*self.slots).filter(|(_, own)| *own != 0) {
            word.fetch_and(!own, SeqCst);
        }
        reserved.ended.fetch_add(1, SeqCst);
        // The index has given those keys out, and would not name them again.
        if reserved.has_spared.swap(false, SeqCst) {
            deadlines.outdate();
        }
        for _ in (0..YIELD_MILLIS).take_while(|_| reserved.waiting_cuts.load(SeqCst) > 0) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_has_one_holder_and_is_free_when_that_is_gone() {
        let keyspace = Arc::new(Keyspace::new());
        let (reserved, before) = (&keyspace.reserved, keyspace.reserved.moment());
        let (mut one, mut other) = (Reservation::new(keyspace.clone()), Reservation::new(keyspace.clone()));
        assert!(one.take(70) && one.take(70) && !other.take(70) && !other.take_all());
        assert_eq!(other.slots().collect::<Vec<_>>(), Vec::from_iter(0..70));
        drop(other);
        assert!(reserved.has(70) && !reserved.has(69));
        drop(one);
        assert!(!reserved.is_any() && !reserved.has(70) && reserved.has_been_since(before));
    }
}
