//! The absent keys that this node's clients watch, and how often each was written. `keyspace::absence` says why.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::memory::slot::Slot;

/// Counters that spare most writes a look into the table.
const FILTER: usize = 1024;

/// A key's slot and hash. Keys that share both count as one, which can only fail a transaction.
pub(crate) type Place = (u16, u64);

/// The watched absent keys of one keyspace. Each session may watch only so many.
pub(crate) struct Absences {
    /// How many watches there are, by the hashes of their keys. Raised and read under the key's slot's lock.
    filter: [AtomicU32; FILTER],
    keys: Mutex<BTreeMap<Place, Watches>>,
}

#[derive(Default)]
struct Watches {
    count: usize,
    history: History,
}

/// What has happened to a key while anybody watched it.
#[derive(Clone, Copy, Default)]
pub(crate) struct History {
    /// How often it has been written.
    pub writes: u64,
    /// How often it may have been, out of this replica's sight.
    pub gaps: u64,
}

impl Default for Absences {
    fn default() -> Self {
        Self { filter: [const { AtomicU32::new(0) }; FILTER], keys: Mutex::default() }
    }
}

impl Absences {
    /// Adds a watch of a key whose slot is locked.
    pub(crate) fn add(&self, place: Place) -> History {
        self.filter[place.1 as usize % FILTER].fetch_add(1, Relaxed);
        let mut keys = self.keys.lock();
        let watches = keys.entry(place).or_default();
        watches.count += 1;
        watches.history
    }

    /// Takes one back.
    pub(crate) fn remove(&self, place: Place) {
        self.filter[place.1 as usize % FILTER].fetch_sub(1, Relaxed);
        let mut keys = self.keys.lock();
        let Some(watches) = keys.get_mut(&place) else { return };
        watches.count -= 1;
        if watches.count == 0 {
            keys.remove(&place);
        }
    }

    /// `None`: nobody watches the key.
    pub(crate) fn history(&self, place: Place) -> Option<History> {
        self.keys.lock().get(&place).map(|watches| watches.history)
    }

    /// A record is put into its slot, which is locked.
    #[inline]
    pub(crate) fn note_write(&self, slot: u16, hash: u64) {
        if self.filter[hash as usize % FILTER].load(Relaxed) > 0 {
            self.count_write((slot, hash));
        }
    }

    /// A slot, which is locked, has got the records of another database.
    pub(crate) fn note_swap(&self, number: u16, slot: &Slot, hash_of: impl Fn(&[u8]) -> u64) {
        if !slot.is_empty() {
            let is_there = |hash| slot.find_by(hash, |record| hash_of(record.key()) == hash).is_some();
            self.count_writes(number, is_there);
        }
    }

    /// A slot, which is locked, has a history that this replica does not see: it migrates, or comes from a snapshot.
    pub(crate) fn lose_track(&self, slot: u16) {
        self.keys
            .lock()
            .range_mut((slot, 0)..=(slot, u64::MAX))
            .for_each(|(_, watches)| watches.history.gaps += 1);
    }

    #[cold]
    fn count_write(&self, place: Place) {
        if let Some(watches) = self.keys.lock().get_mut(&place) {
            watches.history.writes += 1;
        }
    }

    #[cold]
    fn count_writes(&self, slot: u16, is_written: impl Fn(u64) -> bool) {
        for ((_, hash), watches) in self.keys.lock().range_mut((slot, 0)..=(slot, u64::MAX)) {
            watches.history.writes += u64::from(is_written(*hash));
        }
    }
}
