//! What a script adds to the statistics. A script may begin several times, so that is collected, and reported with its answer.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};
use slotcast_keyspace::locked::Lookups;
use smallvec::SmallVec;

/// A node's statistics.
pub trait Statistics {
    /// A command, by its whole name, was called so many times, and so many of those calls have failed.
    fn count_calls(&self, name: &[u8], calls: u64, failures: u64);
    /// Reads have found keys, or not.
    fn count_lookups(&self, lookups: Lookups);
}

/// The calls and lookups of one run of a script.
#[derive(Debug, Default)]
pub struct Tally {
    /// Each command's whole name, calls and failures.
    commands: SmallVec<(&'static str, u64, u64), 4>,
    lookups: Lookups,
}

impl Tally {
    /// Adds a call.
    pub(super) fn call(&mut self, name: &'static str, has_failed: bool) {
        match self.commands.iter_mut().find(|(known, ..)| *known == name) {
            Some((_, calls, failures)) => {
                (*calls, *failures) = (*calls + 1, *failures + u64::from(has_failed))
            }
            None => self.commands.push((name, 1, has_failed.into())),
        }
    }

    /// Adds a read's lookups.
    pub(super) fn look_up(&mut self, Lookups { hits, misses }: Lookups) {
        self.lookups.hits += hits;
        self.lookups.misses += misses;
    }

    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.lookups == Lookups::default()
    }

    /// Adds it to a node's statistics.
    pub fn report(&self, to: &dyn Statistics) {
        self.commands
            .iter()
            .for_each(|(name, calls, failures)| to.count_calls(name.as_bytes(), *calls, *failures));
        to.count_lookups(self.lookups);
    }

    /// Appends it for another node. Commands go by name, because their numbers differ between releases.
    pub fn put(&self, out: &mut Vec<u8>) {
        [self.lookups.hits, self.lookups.misses].into_iter().for_each(|number| put_short(out, number));
        for (name, calls, failures) in &self.commands {
            put_short_bytes(out, name.as_bytes());
            [*calls, *failures].into_iter().for_each(|number| put_short(out, number));
        }
    }

    /// Adds what [`Tally::put`] has written to a node's statistics.
    pub fn report_sent(mut bytes: &[u8], to: &dyn Statistics) -> Result<(), Malformed> {
        let from = &mut bytes;
        to.count_lookups(Lookups { hits: read_short(from)?, misses: read_short(from)? });
        while !from.is_empty() {
            to.count_calls(read_short_bytes(from)?, read_short(from)?, read_short(from)?);
        }
        Ok(())
    }
}
