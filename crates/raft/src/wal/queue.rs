//! Records between those who append them and the [writer](crate::wal::writer). Nothing here touches the disk.

use std::collections::{BTreeMap, VecDeque};

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::wal::flush::Done;
use crate::wal::record::{Kind, Record};
use crate::wal::segment::Position;
use crate::wal::{Key, NODE};

/// A batch of this many bytes takes no further appends.
const MAX_GATHERED: usize = 256 << 10;
/// The largest buffer that is kept for the next batch.
const KEPT_BUFFER: usize = 4 << 20;

/// Term, member voted for, and whether that member won.
pub type StoredVote = (u64, u64, bool);

/// The records of one write.
pub struct Batch {
    /// Encoded, but without marks: their segment is not known yet.
    pub bytes: Vec<u8>,
    /// Who is to hear the outcome.
    pub done: SmallVec<Done, 4>,
    /// Whether they hear it only after a sync, whatever the log's mode.
    pub is_durable: bool,
    /// On a full disk it overtakes entries and may take the last room, so that a leader there can step down.
    pub is_urgent: bool,
    /// Whether it ends all that was written before it.
    pub clears: bool,
    /// When its first record came.
    pub since: Instant,
}

/// The batches that wait, in order. Their senders bound them: see [`crate::wal::backlog`].
pub struct Queue {
    batches: VecDeque<Batch>,
    spare: Vec<u8>,
    /// The last vote of each member, with those that wait here.
    pub votes: BTreeMap<Key, Option<StoredVote>>,
    /// Up to where the disk has the log, if no record says so yet.
    pub synced: Option<Position>,
}

impl Queue {
    /// An empty queue behind a log with these members.
    pub fn new(votes: BTreeMap<Key, Option<StoredVote>>) -> Queue {
        Queue { batches: VecDeque::new(), spare: Vec::new(), votes, synced: None }
    }

    /// Adds entries to the last batch, if that is an ordinary one and has room.
    pub fn gather<'a>(&mut self, records: impl IntoIterator<Item = Record<'a>>, done: Done, now: Instant) {
        match self.batches.back_mut() {
            Some(last) if !last.is_durable && !last.is_urgent && last.bytes.len() < MAX_GATHERED => {
                for record in records {
                    record.put(0, &mut last.bytes);
                }
                last.done.push(done);
            }
            _ => self.push(records, done, false, now),
        }
    }

    /// Adds records as a batch of their own.
    pub fn push<'a>(
        &mut self,
        records: impl IntoIterator<Item = Record<'a>>,
        done: Done,
        is_durable: bool,
        now: Instant,
    ) {
        let mut bytes = std::mem::take(&mut self.spare);
        if let Some((segment, offset)) = self.synced.take() {
            Record::new(Kind::Synced, NODE, segment, offset).put(0, &mut bytes);
        }
        let mut is_urgent = false;
        let mut has_entries = false;
        for record in records {
            record.put(0, &mut bytes);
            // Every vote is urgent, or a later one could overtake it.
            is_urgent |= is_durable || record.kind == Kind::Vote;
            match record.kind {
                Kind::Append => has_entries = true,
                Kind::Vote => _ = self.votes.insert(record.key, Some(record.vote())),
                Kind::Doubt => _ = self.votes.entry(record.key).or_default(),
                Kind::Forget => _ = self.votes.remove(&record.key),
                _ => {}
            }
        }
        is_urgent &= !has_entries;
        let done = SmallVec::from_iter([done]);
        self.batches.push_back(Batch { bytes, done, is_durable, is_urgent, clears: false, since: now });
    }

    /// Adds a batch after which nothing earlier counts.
    pub fn push_clear(&mut self, done: Done, now: Instant) {
        self.votes.clear();
        self.push([], done, true, now);
        if let Some(batch) = self.batches.back_mut() {
            batch.clears = true;
        }
    }

    /// The oldest batch.
    pub fn pop(&mut self) -> Option<Batch> {
        self.batches.pop_front()
    }

    /// Since when the oldest batch waits.
    pub fn since(&self) -> Option<Instant> {
        self.batches.front().map(|batch| batch.since)
    }

    /// Takes back the buffer of a batch that is written.
    pub fn recycle(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= KEPT_BUFFER {
            buffer.clear();
            self.spare = buffer;
        }
    }
}
