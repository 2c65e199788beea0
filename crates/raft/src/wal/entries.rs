//! Where a member's entries are in the files of the log, and how they are read back.
//!
//! They are kept as *runs*: entries of one term that lie near each other. A run is read with one call and grows by eight bytes an
//! entry, so a log of millions of entries is back in about the time it takes to apply them. What an entry says is unknown here.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::wal::disk::{Disk, DiskFile};
use crate::wal::segment::{Position, name};

/// Bytes of a file that a run spans, at most: they stay in the processor's cache. A longer entry is a run by itself.
const RUN_BYTES: u64 = 64 << 10;
/// Bytes of other records between two entries of a run, at most. Copying more costs more than another call.
const SKIPPED_BYTES: u64 = 8 << 10;

/// Entries of one term, without a gap, in one segment. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Their term.
    pub term: u64,
    /// The first one's index.
    pub first: u64,
    /// From where `bodies` are counted.
    at: Position,
    bodies: Vec<Range<u32>>,
}

impl Run {
    /// The index behind the last one.
    pub fn end(&self) -> u64 {
        self.first + self.bodies.len() as u64
    }

    /// Whether a body of `length` bytes lies near enough behind these to be read with them.
    fn is_near(&self, (segment, offset): Position, length: u32) -> bool {
        let end = self.at.1 + self.bodies.last().map_or(0, |body| u64::from(body.end));
        segment == self.at.0
            && offset <= end + SKIPPED_BYTES
            && offset + u64::from(length) <= self.at.1 + RUN_BYTES
    }

    /// Each one's index, and where its body is.
    pub fn bodies(&self) -> impl Iterator<Item = (u64, Position)> {
        (self.first..).zip(self.bodies.iter().map(|body| (self.at.0, self.at.1 + u64::from(body.start))))
    }
}

/// A member's entries, without a gap. They may begin anywhere: what a snapshot covers may be gone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries(VecDeque<Run>);

impl Entries {
    /// All of them, in order.
    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.0.iter()
    }

    /// Their indexes; `0..0` if there is none.
    pub fn indexes(&self) -> Range<u64> {
        self.0.front().map_or(0, |run| run.first)..self.0.back().map_or(0, Run::end)
    }

    /// The term of the entry at `index`.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.runs().find(|run| (run.first..run.end()).contains(&index)).map(|run| run.term)
    }

    /// Goes on with an entry whose body of `length` bytes is `at`. What was at `index` and behind it is gone; so is everything
    /// before a gap.
    pub fn append(&mut self, (term, index): (u64, u64), at: Position, length: u32) {
        self.truncate(index);
        if self.0.back().is_some_and(|run| run.end() != index) {
            self.0.clear();
        }
        match self.0.back_mut() {
            Some(run) if run.term == term && run.is_near(at, length) => {
                let start = (at.1 - run.at.1) as u32;
                run.bodies.push(start..start + length);
            }
            whole => {
                whole.into_iter().for_each(|run| run.bodies.shrink_to_fit());
                self.0.push_back(Run { term, first: index, at, bodies: std::iter::once(0..length).collect() })
            }
        }
    }

    /// Ends before `index`.
    pub fn truncate(&mut self, index: u64) {
        while self.0.back().is_some_and(|run| run.first >= index) {
            self.0.pop_back();
        }
        if let Some(run) = self.0.back_mut() {
            run.bodies.truncate((index - run.first) as usize);
        }
    }

    /// Begins behind `index`.
    pub fn purge(&mut self, index: u64) {
        while self.0.front().is_some_and(|run| run.end() - 1 <= index) {
            self.0.pop_front();
        }
        if let Some(run) = self.0.front_mut().filter(|run| run.first <= index) {
            run.bodies.drain(..=(index - run.first) as usize);
            run.first = index + 1;
        }
    }
}

/// Reads runs in the order they were written in: each segment is opened once.
pub struct Reader {
    disk: Arc<dyn Disk>,
    /// The segment that was read last.
    segment: Option<(u64, Arc<dyn DiskFile>)>,
    buffer: Vec<u8>,
}

impl Reader {
    /// Of the log on `disk`.
    pub(in crate::wal) fn new(disk: Arc<dyn Disk>) -> Reader {
        Reader { disk, segment: None, buffer: Vec::new() }
    }

    /// The bodies of a run's entries.
    pub fn read(&mut self, run: &Run) -> io::Result<Vec<&[u8]>> {
        let (number, at) = run.at;
        let file = match self.segment.take() {
            Some((open, file)) if open == number => file,
            _ => self.disk.open(&name(number))?,
        };
        self.buffer.resize(run.bodies.last().map_or(0, |body| body.end as usize), 0);
        file.read_into(at, &mut self.buffer)?;
        self.segment = Some((number, file));
        Ok(run.bodies.iter().map(|body| &self.buffer[body.start as usize..body.end as usize]).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Term, index, place and length of each.
    fn listed(entries: &Entries) -> Vec<(u64, u64, Position, u32)> {
        let of_run = |run: &Run| {
            let place = |body: &Range<u32>| (run.at.0, run.at.1 + body.start as u64);
            let bodies = (run.first..).zip(&run.bodies);
            bodies
                .map(|(index, body)| (run.term, index, place(body), body.end - body.start))
                .collect::<Vec<_>>()
        };
        entries.runs().flat_map(of_run).collect()
    }

    #[test]
    fn a_run_spans_short_records_of_other_members_but_no_long_ones() {
        let mut entries = Entries::default();
        for (index, offset) in (0..).zip([0, 3_000, 20_000, 21_000]) {
            entries.append((1, index), (1, offset), 1_000);
        }
        assert_eq!(Vec::from_iter(entries.runs().map(|run| run.first..run.end())), [0..2, 2..4]);
    }

    proptest! {
        #[test]
        fn runs_hold_what_a_plain_list_would(
            steps in proptest::collection::vec((0u8..20, 0u64..6, 0u32..30_000), 0..200),
        ) {
            let (mut entries, mut plain) = (Entries::default(), listed(&Entries::default()));
            let (mut term, mut at) = (1, (1, 0));
            for (step, back, length) in steps {
                let next = entries.indexes().end;
                let earlier = next.saturating_sub(back);
                match step {
                    0 => {
                        entries.truncate(earlier);
                        plain.retain(|(_, index, ..)| *index < earlier);
                    }
                    1 => {
                        entries.purge(earlier);
                        plain.retain(|(_, index, ..)| *index > earlier);
                    }
                    2 => term += 1,
                    3 => at = (at.0 + 1, 0),
                    6 => at.1 += length as u64,
                    _ => {
                        let index = match step { 4 => earlier, 5 => next + back, _ => next };
                        entries.append((term, index), at, length);
                        plain.retain(|(_, other, ..)| *other < index && index <= next);
                        plain.push((term, index, at, length));
                        at.1 += length as u64;
                    }
                }
                prop_assert_eq!(&listed(&entries), &plain);
                prop_assert!(plain.iter().all(|(term, index, ..)| entries.term_of(*index) == Some(*term)));
            }
        }
    }
}
