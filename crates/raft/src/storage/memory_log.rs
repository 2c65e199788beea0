//! The part of a member's log that is in memory: its newest entries, their size, and where the older ones end. No I/O.
//!
//! [`log_store`](crate::storage::log_store) keeps it in step with the write-ahead log, and states the invariants.

use std::collections::VecDeque;
use std::collections::vec_deque::{Iter, IterMut};
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::runtime::types::{Entry, LogId, Vote};

/// What an entry costs beside its payload, about.
pub(super) const ENTRY_OVERHEAD: usize = 128;

/// What is in memory of a log.
#[derive(Default)]
pub struct Log {
    pub(super) vote: Option<Vote>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// Whether `committed` is new to the write-ahead log; it gets there with the next entries.
    pub(super) committed_moved: bool,
    /// The last entry purged.
    purged: Option<LogId>,
    /// The last entry that is not in memory: purged, or only in the files.
    dropped: Option<LogId>,
    /// All after it, without a gap.
    entries: VecDeque<Entry>,
    bytes: usize,
}

/// What an entry costs in memory.
pub fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.bytes.len() + ENTRY_OVERHEAD,
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD,
    }
}

impl Log {
    /// The index of the first entry in memory.
    pub(super) fn first(&self) -> u64 {
        self.entries
            .front()
            .map_or_else(|| self.dropped.map_or(0, |id| id.index + 1), |entry| entry.log_id.index)
    }

    /// An empty one whose entries up to `purged` are elsewhere.
    pub fn after(vote: Option<Vote>, purged: Option<LogId>) -> Log {
        Log { vote, purged, dropped: purged, ..Log::default() }
    }

    /// Goes on behind this entry; it and all before it are in the files only.
    pub fn skip_to(&mut self, last: Option<LogId>) {
        (self.dropped, self.entries, self.bytes) = (last, VecDeque::new(), 0);
    }

    /// The last entry's id, purged or not.
    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.dropped)
    }

    /// The id of the last purged entry.
    pub(super) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The sum of [`entry_bytes`] over the entries in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The entries with these indexes that are in memory.
    pub(super) fn range(&self, indexes: impl RangeBounds<u64>) -> Iter<'_, Entry> {
        self.entries.range(self.positions(indexes))
    }

    /// Like [`Log::range`]. The caller must not change an entry's id or length.
    pub(super) fn range_mut(&mut self, indexes: impl RangeBounds<u64>) -> IterMut<'_, Entry> {
        let positions = self.positions(indexes);
        self.entries.range_mut(positions)
    }

    /// Appends an entry, which must be the next one.
    pub fn push(&mut self, entry: Entry) -> Result<(), io::Error> {
        let (next, index) = (self.first() + self.entries.len() as u64, entry.index());
        if index != next {
            let why = format!("entry {index} does not follow a log that ends before {next}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
        Ok(())
    }

    /// The index up to which entries have to go so that at most `keep` bytes stay, never beyond `applied`. `None`: none has to.
    pub(super) fn excess(&self, keep: usize, applied: u64) -> Option<u64> {
        let mut left = self.bytes;
        let too_many = self.entries.iter().take_while(|entry| {
            let is_over = left > keep && entry.log_id.index <= applied;
            left -= entry_bytes(entry);
            is_over
        });
        too_many.last().map(|entry| entry.log_id.index)
    }

    /// Leaves the oldest entries to the files until at most `keep` bytes stay, or what is not in the state (up to `applied`).
    pub fn shrink(&mut self, keep: usize, applied: u64) {
        self.excess(keep, applied).into_iter().for_each(|upto| self.drop_front(upto));
    }

    /// Removes the entries after `last`, or all of them if it is `None`.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        self.drop_back(|entry| last.is_none_or(|last| entry.log_id.index > last.index));
        if self.dropped.map(|id| id.index) > last.map(|id| id.index) {
            self.dropped = last.max(self.purged);
        }
    }

    /// Removes the entries up to and including `upto`, which may lie beyond the log's end.
    pub(super) fn purge(&mut self, upto: LogId) {
        self.drop_front(upto.index);
        self.purged = self.purged.max(Some(upto));
        if self.dropped.is_none_or(|dropped| dropped.index <= upto.index) {
            self.dropped = self.purged;
        }
    }

    fn drop_back(&mut self, unwanted: impl Fn(&Entry) -> bool) {
        while let Some(entry) = self.entries.pop_back() {
            if !unwanted(&entry) {
                return self.entries.push_back(entry);
            }
            self.bytes -= entry_bytes(&entry);
        }
    }

    pub(super) fn drop_front(&mut self, upto: u64) {
        let count = self.positions(..=upto).end;
        for entry in self.entries.drain(..count) {
            self.bytes -= entry_bytes(&entry);
            self.dropped = Some(entry.log_id);
        }
    }

    /// Of a range of indexes, those that are in the files only.
    pub(super) fn spilled(&self, range: impl RangeBounds<u64>) -> Range<u64> {
        let Range { start, end } = bounded(range);
        start.max(self.purged.map_or(0, |id| id.index + 1))..end.min(self.first())
    }

    /// The positions in `entries` of a range of indexes, as far as they are in memory.
    fn positions(&self, range: impl RangeBounds<u64>) -> Range<usize> {
        let (first, Range { start, end }) = (self.first(), bounded(range));
        let position = |index: u64| (index.saturating_sub(first)).min(self.entries.len() as u64) as usize;
        position(start)..position(end).max(position(start))
    }
}

pub(super) fn bounded(range: impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
