//! Which of the absent keys that this node's clients watch have been written since.
//!
//! An absent key has no version of its own, only that of its slot's last removal, which also changes with `FLUSHALL` and with
//! the removal of other keys. `VERSION` needs that; `WATCH` must not fail for it. So the replica at which a client watches
//! an absent key notes whether the key is written. While it was not, `EXEC` may demand the version that the key has *now*.
//!
//! None of this is replicated: the log entry names a version, and every replica compares that one.

use std::fmt;
use std::sync::{Arc, Weak};

use crate::Keyspace;
use crate::absence_table::{History, Place};
use crate::locked::Locked;
use crate::memory::slot::KeyVersion;

/// No key ever has this version: a slot's first change takes 1.
const CHANGED: KeyVersion = KeyVersion::Present(0);

/// One client's watch of an absent key.
pub struct Absence {
    keyspace: Weak<Keyspace>,
    place: Place,
    before: History,
}

impl Absence {
    /// Begins to watch a key of `keyspace`, whose slot is `locked`. `None`: it has a record. That may be past its deadline, but a write
    /// with an earlier time in the log would renew it in place, unnoticed.
    pub fn watch(keyspace: &Arc<Keyspace>, locked: &Locked<'_>, key: &[u8]) -> Option<Self> {
        let place = (locked.number(key), keyspace.hash(key));
        let has_no_record = locked.slot(key)?.find(place.1, key).is_none();
        has_no_record.then(|| Self {
            keyspace: Arc::downgrade(keyspace),
            place,
            before: keyspace.absences.add(place),
        })
    }

    /// The version for `EXEC` to demand; `None`: this replica cannot tell, so that of `WATCH` holds. `locked` holds the key's slot.
    /// A key that was written gets one that fails, because two `SWAPDB` would bring its old version back.
    pub fn version_now(&self, locked: &Locked<'_>, key: &[u8]) -> Option<KeyVersion> {
        let keyspace =
            Some(locked.keyspace()).filter(|keyspace| std::ptr::eq(self.keyspace.as_ptr(), *keyspace))?;
        let now = keyspace.absences.history(self.place).filter(|now| now.gaps == self.before.gaps)?;
        Some(if now.writes == self.before.writes && locked.is_absent(key) {
            locked.stamp(key)
        } else {
            CHANGED
        })
    }
}

impl Drop for Absence {
    fn drop(&mut self) {
        if let Some(keyspace) = self.keyspace.upgrade() {
            keyspace.absences.remove(self.place);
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
        assert!(keyspace.absences.history((slot_of(b"k"), keyspace.hash(b"k"))).is_none());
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
        assert!(!stays_absent(|keyspace| lock(keyspace).renew_absence(slot_of(b"k"))));
        assert!(!stays_absent(|keyspace| keyspace.vacate(std::iter::once(slot_of(b"k")))));
        assert!(!stays_absent(|keyspace| keyspace.succeed_by(Arc::new(keyspace.successor()))));
    }

    #[test]
    fn a_record_past_its_deadline_is_left_to_its_version() {
        let keyspace = Arc::new(Keyspace::new());
        lock(&keyspace).put_bytes(b"k", b"", Deadline::At(5));
        let later = Locked::new(&keyspace, &Needs::Everything, 9, 0, &Nobody);
        assert!(later.is_absent(b"k") && Absence::watch(&keyspace, &later, b"k").is_none());
    }
}
