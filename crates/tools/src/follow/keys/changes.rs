//! What has changed at a source, in bounded memory.

use std::collections::HashSet;

use crate::follow::keys::side::{MARK_KEY, Name};

/// Memory of one set of names. Whoever fills it falls back to a scan, or deals with the names first.
const MAX_BYTES: usize = 48 << 20;
/// Memory of a name besides its bytes, about.
const OVERHEAD: usize = 64;

/// A set of names with a limit.
#[derive(Default)]
pub struct Names {
    names: HashSet<Name>,
    bytes: usize,
}

impl Names {
    /// Returns false if it is full and lacks the name.
    pub fn insert(&mut self, name: &[u8]) -> bool {
        if !self.contains(name) {
            if self.bytes >= MAX_BYTES {
                return false;
            }
            self.bytes += name.len() + OVERHEAD;
            self.names.insert(name.to_vec());
        }
        true
    }

    /// Whether it has this one.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.names.contains(name)
    }

    /// Whether it is time to empty it.
    pub fn is_filling(&self) -> bool {
        self.bytes >= MAX_BYTES / 2
    }

    /// Any of them, so many at most.
    pub fn sample(&self, count: usize) -> Vec<Name> {
        self.names.iter().take(count).cloned().collect()
    }

    /// Empties it.
    pub fn take(&mut self) -> Vec<Name> {
        Vec::from_iter(std::mem::take(self).names)
    }
}

/// The changes that have been reported and not yet dealt with.
#[derive(Default)]
pub struct Changes {
    /// Keys that were written or removed. No report says in which database.
    pub names: Names,
    /// Any stream's groups may have changed.
    pub groups: bool,
    /// Any key may have changed, for this reason.
    pub everything: Option<&'static str>,
    /// How many reports there have been in all.
    pub reports: u64,
}

impl Changes {
    /// This key has changed.
    pub fn note(&mut self, name: &[u8]) {
        self.reports += 1;
        if self.everything.is_none() && name != MARK_KEY && !self.names.insert(name) {
            self.note_everything("keys change faster than they are copied");
        }
    }

    /// Adds changes that were collected elsewhere.
    pub fn merge(&mut self, mut other: Self) {
        let reports = self.reports + other.reports;
        if let Some(why) = other.everything {
            self.note_everything(why);
        }
        for name in other.names.take() {
            self.note(&name);
        }
        self.groups |= other.groups;
        self.reports = reports;
    }

    /// Any key may have.
    pub fn note_everything(&mut self, why: &'static str) {
        self.reports += 1;
        (self.everything, self.names) = (Some(why), Names::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_names_become_a_scan_and_repeated_ones_do_not() {
        let mut changes = Changes::default();
        (0..50).for_each(|_| changes.note(&vec![0; 1 << 20]));
        assert!(changes.everything.is_none() && !changes.names.is_filling());
        (0..50).for_each(|byte| changes.note(&vec![byte; 1 << 20]));
        assert!(changes.everything.is_some() && changes.names.take().is_empty());
    }
}
