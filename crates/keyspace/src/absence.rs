//! Which of the absent keys that this node's clients watch have been written since.
//!
//! An absent key has no version of its own, only that of its slot's last removal, which also changes with `FLUSHALL` and with
//! the removal of other keys. `VERSION` needs that; `WATCH` must not fail for it. So the replica at which a client watches
//! an absent key notes whether the key is written. While it was not, `EXEC` may demand the version that the key has *now*.
//!
//! None of this is replicated: the log entry names a version, and every replica compares that one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::Keyspace;
use crate::locked::Locked;
use crate::memory::slot::{KeyVersion, Slot};

/// Counters that spare most writes a look into the table.
const FILTER: usize = 256;

/// No key ever has this version: a slot's first change takes 1.
const CHANGED: KeyVersion = KeyVersion::Present(0);

/// A key's slot and hash. Keys that share both count as one, which can only fail a transaction.
type Place = (u16, u64);

/// The watched absent keys of one keyspace. Each session may watch only so many.
pub(crate) struct Absences {
    /// How many watches there are, by the hashes of their keys. Raised and read under the key's slot's lock.
    filter: [AtomicU32; FILTER],
    keys: Mutex<BTreeMap<Place, Watches>>,
}

#[derive(Default)]
struct Watches {
    count: usize,
    /// How often the key has been written.
    writes: u64,
    /// How often it may have been, out of this replica's sight.
    gaps: u64,
}

impl Default for Absences {
    fn default() -> Self {
        Self { filter: [const { AtomicU32::new(0) }; FILTER], keys: Mutex::default() }
    }
}

impl Absences {
    /// A record is put into its slot, which is locked.
    #[inline]
    pub(crate) fn note_write(&self, slot: u16, hash: u64) {
        if self.filter[hash as usize % FILTER].load(Relaxed) > 0 {
            self.count_writes(slot, |watched| watched == hash);
        }
    }

    /// A slot, which is locked, has got the records of another database.
    pub(crate) fn note_swap(&self, keyspace: &Keyspace, number: u16, slot: &Slot) {
        if !slot.is_empty() {
            let is_there = |hash| slot.find_by(hash, |record| keyspace.hash(record.key()) == hash).is_some();
            self.count_writes(number, is_there);
        }
    }

    /// A slot, which is locked, has a history that this replica does not see: it migrates, or comes from a snapshot.
    pub(crate) fn lose_track(&self, slot: u16) {
        self.keys.lock().range_mut((slot, 0)..=(slot, u64::MAX)).for_each(|(_, watches)| watches.gaps += 1);
    }

    #[cold]
    fn count_writes(&self, slot: u16, is_written: impl Fn(u64) -> bool) {
        for ((_, hash), watches) in self.keys.lock().range_mut((slot, 0)..=(slot, u64::MAX)) {
            watches.writes += u64::from(is_written(*hash));
        }
    }
}

/// One client's watch of an absent key.
pub struct Absence {
    keyspace: Weak<Keyspace>,
    place: Place,
    writes: u64,
    gaps: u64,
}

impl Absence {
    /// Begins to watch a key of `keyspace`, whose slot is `locked`; `None`: the key is there.
    pub fn watch(keyspace: &Arc<Keyspace>, locked: &Locked<'_>, key: &[u8]) -> Option<Self> {
        if !locked.is_absent(key) {
            return None;
        }
        let (absences, place) = (&keyspace.absences, (locked.number(key), keyspace.hash(key)));
        absences.filter[place.1 as usize % FILTER].fetch_add(1, Relaxed);
        let mut keys = absences.keys.lock();
        let watches = keys.entry(place).or_default();
        watches.count += 1;
        Some(Self { keyspace: Arc::downgrade(keyspace), place, writes: watches.writes, gaps: watches.gaps })
    }

    /// The version for `EXEC` to demand; `None`: this replica cannot tell, so that of `WATCH` holds. `locked` holds the key's slot.
    /// A key that was written gets one that fails, because two `SWAPDB` would bring its old version back.
    pub fn version_now(&self, locked: &Locked<'_>, key: &[u8]) -> Option<KeyVersion> {
        let keyspace = locked.keyspace();
        let keys = std::ptr::eq(self.keyspace.as_ptr(), keyspace).then(|| keyspace.absences.keys.lock())?;
        let watches = keys.get(&self.place).filter(|watches| watches.gaps == self.gaps)?;
        Some(if watches.writes == self.writes && locked.is_absent(key) { locked.stamp(key) } else { CHANGED })
    }
}

impl Drop for Absence {
    fn drop(&mut self) {
        let Some(keyspace) = self.keyspace.upgrade() else { return };
        keyspace.absences.filter[self.place.1 as usize % FILTER].fetch_sub(1, Relaxed);
        let mut keys = keyspace.absences.keys.lock();
        let Some(watches) = keys.get_mut(&self.place) else { return };
        watches.count -= 1;
        if watches.count == 0 {
            keys.remove(&self.place);
        }
    }
}

impl fmt::Debug for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Absence(slot {})", self.place.0)
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Needs};

    fn lock(keyspace: &Keyspace) -> Locked<'_> {
        Locked::new(keyspace, &Needs::Everything, 1, 0, &Nobody)
    }

    fn stays_absent(happens: impl FnOnce(&Arc<Keyspace>)) -> bool {
        let keyspace = Arc::new(Keyspace::new());
        let absence = Absence::watch(&keyspace, &lock(&keyspace), b"k").unwrap();
        drop(Absence::watch(&keyspace, &lock(&keyspace), b"k"));
        happens(&keyspace);
        let version = absence.version_now(&lock(&keyspace), b"k");
        assert!(absence.version_now(&lock(&keyspace.successor()), b"k").is_none(), "another replica");
        drop(absence);
        assert!(keyspace.absences.keys.lock().is_empty());
        version.is_some_and(|version| version != CHANGED)
    }

    #[test]
    fn a_key_stays_absent_unless_it_is_written_or_its_slot_is_out_of_sight() {
        assert!(stays_absent(|keyspace| {
            lock(keyspace).put_bytes(b"{k}other", b"", Deadline::Never);
            lock(keyspace).flush();
        }));
        assert!(!stays_absent(|keyspace| {
            lock(keyspace).put_bytes(b"k", b"", Deadline::Never);
            lock(keyspace).flush();
        }));
        assert!(!stays_absent(|keyspace| keyspace.vacate(std::iter::once(slot_of(b"k")))));
        assert!(!stays_absent(|keyspace| keyspace.succeed_by(Arc::new(keyspace.successor()))));
    }
}
