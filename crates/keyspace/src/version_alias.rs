//! Lets a log entry compare the versions that its leader had, on a replica that counts differently because it lacks an earlier entry.
//!
//! Aliases last for one entry, so they are no replicated state.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::memory::slot::KeyVersion;

/// A key's version at the beginning of the entry.
#[derive(Clone, Copy, Debug)]
pub struct Alias {
    /// On this replica.
    pub own: KeyVersion,
    /// On the leader.
    pub leaders: KeyVersion,
    /// The leader's lineage.
    pub lineage: u64,
}

impl Alias {
    /// What stands for the version that the key has now. If the entry has changed the key, it is one that no key ever has.
    pub(crate) fn translate(self, now: KeyVersion) -> KeyVersion {
        if now == self.own { self.leaders } else { KeyVersion::Present(0) }
    }
}

/// Those of one database. Only the thread that applies uses them.
#[derive(Default)]
pub struct Aliases {
    has_any: AtomicBool,
    by_key: Mutex<BTreeMap<Box<[u8]>, Alias>>,
}

impl Aliases {
    /// Adds one.
    pub fn insert(&self, key: &[u8], alias: Alias) {
        self.by_key.lock().insert(key.into(), alias);
        self.has_any.store(true, Relaxed);
    }

    /// The entry is applied.
    pub fn clear(&self) {
        self.by_key.lock().clear();
        self.has_any.store(false, Relaxed);
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Alias> {
        self.has_any.load(Relaxed).then(|| self.by_key.lock().get(key).copied())?
    }
}
