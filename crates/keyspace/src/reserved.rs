//! The slots that scripts have reserved which run for long.
//!
//! Such a script holds no lock, so that no thread stands still for it. Requests for its slots wait, or are answered BUSY, and none
//! of their keys expires or is evicted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use slotcast_wire::slot::SLOTS;

pub(crate) const WORDS: usize = SLOTS / 64;

/// Of one keyspace. Every request looks at it, so it shares its cache line with nothing that is written often.
#[repr(align(64))]
pub struct Reserved {
    /// Count reservations.
    pub(crate) begun: AtomicU64,
    pub(crate) ended: AtomicU64,
    pub(crate) slots: Box<[AtomicU64; WORDS]>,
    /// Whether a key that is due was left where it is.
    pub(crate) has_spared: AtomicBool,
    /// A single node's snapshots that wait for the script's end.
    pub(crate) waiting_cuts: AtomicU64,
}

impl Default for Reserved {
    fn default() -> Self {
        let (begun, ended, has_spared, waiting_cuts) = Default::default();
        Self {
            begun,
            ended,
            slots: Box::new(std::array::from_fn(|_| AtomicU64::new(0))),
            has_spared,
            waiting_cuts,
        }
    }
}

impl Reserved {
    /// Whether any slot may be.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.has_been_since(self.moment())
    }

    /// To ask [`Reserved::has_been_since`] later.
    #[inline]
    pub fn moment(&self) -> u64 {
        self.ended.load(SeqCst)
    }

    /// Whether any slot may have been at that moment, or since.
    #[inline]
    pub fn has_been_since(&self, moment: u64) -> bool {
        self.begun.load(SeqCst) != moment
    }

    /// Whether this one is.
    #[inline]
    pub fn has(&self, slot: u16) -> bool {
        let (word, bit) = place(slot);
        self.is_any() && self.slots[word].load(SeqCst) & bit != 0
    }

    /// The same, asked by who would remove a key there.
    pub fn spares(&self, slot: u16) -> bool {
        let has = self.has(slot);
        self.has_spared.fetch_or(has, SeqCst);
        has
    }

    /// All that are: each word of 64 slots that has any, with its number.
    pub fn words(&self) -> impl Iterator<Item = (u8, u64)> {
        (0..=u8::MAX).zip(self.slots.iter().map(|word| word.load(SeqCst))).filter(|(_, word)| *word != 0)
    }
}

pub(crate) fn place(slot: u16) -> (usize, u64) {
    (slot as usize % SLOTS / 64, 1 << (slot % 64))
}
