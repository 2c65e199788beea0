//! The condition under which a script's writes are right: what it has seen is unchanged.
//!
//! Only the leader compares keys, while no entry is under way. The entry says how far the log was then, so whether it counts follows
//! from the log alone: a replica whose keys are damaged, or that has lost an earlier entry, decides as all others do.

use slotcast_base::version;
use slotcast_keyspace::overlay::Fingerprint;

use crate::log::proposal::{put_follows, put_unchanged};

/// As [`Unit::Follows`](crate::log::proposal::Unit::Follows)'s `unseen`: the entry is void.
pub const VOID: u64 = 0;

/// What scripts have seen of one shard.
#[derive(Debug)]
pub struct Condition {
    /// The [version] that all nodes knew. The writes are logged under its rules, because
    /// newer ones could give them another effect than the script has seen.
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
        self.rules >= version::POSITION_CONDITIONS
    }

    /// Appends its unit. It is known to hold before the entry with the index `unseen`.
    pub fn put(&self, unseen: u64, out: &mut Vec<u8>) {
        match self.is_positional() {
            true => put_follows(unseen, self.shifts, out),
            false => put_unchanged(self.shifts, &self.slots, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::Nobody;

    use super::*;
    use crate::Shard;
    use crate::log::piece::{Piece, PieceStep, Waiting};
    use crate::log::proposal::decode;
    use crate::log::proposer::{Head, Rehearse};

    #[test]
    fn a_script_that_spans_an_upgrade_is_logged_under_the_rules_that_it_ran_by() {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        let condition = Condition { rules: 6, shifts: 0, import_switches: 0, slots: Vec::new() };
        let mut units = Vec::new();
        condition.put(VOID, &mut units);
        let piece = Piece { steps: vec![PieceStep::Condition(Box::new(condition))], ..Piece::unasked() };
        let head = Head { rules: 7, time: LogTime(1), seed: 1 };
        let (_, entry) = shard.rehearse(&mut Waiting::from([(piece, units)]), head).unwrap();
        assert_eq!(decode(&entry).unwrap().0, 6);
    }
}
