//! The names of a keyspace's keys at one moment, for KEYS: writers note what they are about to change ahead of its walk.

use foldhash::HashMap;
use slotcast_base::time::Millis;

use crate::memory::record::Record;

/// Bytes of notes. Beyond it the listing is spoiled.
const MAX_BYTES: usize = 8 << 20;
/// What a note takes beside its key, about.
const NOTE_BYTES: usize = 48;

/// The keys of a slot that have changed since the moment, and whether each was there then.
pub type Notes = HashMap<Box<[u8]>, bool>;

/// Of one walk, which visits slots in ascending order.
#[derive(Default)]
pub struct Listing {
    now: Millis,
    /// The first slot that the walk has not visited.
    next: u16,
    notes: HashMap<u16, Notes>,
    bytes: usize,
    is_spoiled: bool,
}

impl Listing {
    pub fn new(now: Millis) -> Self {
        Self { now, ..Self::default() }
    }

    pub fn watches(&self, slot: u16) -> bool {
        !self.is_spoiled && slot >= self.next
    }

    /// A key of a watched slot is about to change.
    pub fn note(&mut self, slot: u16, key: &[u8], record: Option<&Record>) {
        let notes = self.notes.entry(slot).or_default();
        if !notes.contains_key(key) {
            notes.insert(key.into(), record.is_some_and(|record| !record.is_lapsed(self.now)));
            self.bytes += key.len() + NOTE_BYTES;
            self.is_spoiled |= self.bytes > MAX_BYTES;
        }
    }

    /// More has changed than can be noted. The walk has to begin again, with all slots locked.
    pub fn spoil(&mut self) {
        self.is_spoiled = true;
    }

    /// The walk holds a slot's lock. `None`: it is spoiled.
    pub fn visit(&mut self, slot: u16) -> Option<Notes> {
        self.next = slot + 1;
        let notes = self.notes.remove(&slot).unwrap_or_default();
        self.bytes -= notes.keys().map(|key| key.len() + NOTE_BYTES).sum::<usize>();
        (!self.is_spoiled).then_some(notes)
    }
}
