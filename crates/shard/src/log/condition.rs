//! The condition under which a script's writes are right: what it has seen is unchanged.
//!
//! Only the leader compares keys, while no entry is under way. The entry says how far the log was then, so whether it counts follows
//! from the log alone: a replica whose keys are damaged, or that has lost an earlier entry, decides as all others do.

use slotcast_keyspace::overlay::Fingerprint;

use crate::log::proposal::{FOLLOWS_SINCE, put_follows, put_unchanged};

/// As [`Unit::Follows`](crate::log::proposal::Unit::Follows)'s `unseen`: the entry is void.
pub const VOID: u64 = 0;

/// What scripts have seen of one shard.
#[derive(Debug)]
pub struct Condition {
    /// The [version](slotcast_base::version) that all nodes knew.
    pub rules: u16,
    /// How often the log's time had been shifted.
    pub shifts: u64,
    /// How often an import had begun or ended, which decides whether writes are refused. Only the leader compares it.
    pub import_switches: u64,
    /// As in [`Unit::Unchanged`](crate::log::proposal::Unit::Unchanged).
    pub slots: Vec<(u16, Fingerprint)>,
}

impl Condition {
    /// Whether the log has a position for it. Version 5 has the fingerprints, and each replica compares its own keys.
    pub fn is_positional(&self) -> bool {
        self.rules >= FOLLOWS_SINCE
    }

    /// Appends its unit. It is known to hold before the entry with the index `unseen`.
    pub fn put(&self, unseen: u64, out: &mut Vec<u8>) {
        match self.is_positional() {
            true => put_follows(unseen, self.shifts, out),
            false => put_unchanged(self.shifts, &self.slots, out),
        }
    }
}
