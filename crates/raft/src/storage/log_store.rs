//! The Raft log and the vote of one group member, as openraft reads and writes them.
//!
//! The newest entries are in memory ([`Log`]). Every entry also goes to the node's write-ahead log ([`Wal`]), which all its
//! groups share. A log of nine entries might look like this:
//!
//! ```text
//! index    1  2  3  |  4  5  6            |  7  8  9
//!          purged   |  only in the files  |  in memory
//! ```
//!
//! A follower that needs entry 8 gets it from memory. Entry 5 is read back from the files, and a follower that needs entry 2
//! gets a snapshot. [`retention`](crate::storage::retention) decides when the two boundaries move.
//!
//! # Invariants
//!
//! - **Indexes have no gaps.** An append fails unless it follows the last entry. Truncation removes only the end of the log,
//!   and purging only its start.
//! - **An entry stays in memory until it is applied and written**, unless it is truncated or a snapshot replaces it. So
//!   applying entries never waits for a read from the disk.
//! - **An append is complete only when the write-ahead log confirms it.** Its entries can be read at once, but the member does
//!   not acknowledge them until then. The `durability` setting decides whether that takes a sync.
//! - **Some records are synced whatever `durability` says:** a new term, this member's own vote, membership changes, the
//!   metadata group's entries, and proposals that are marked as [`VITAL`].
//! - **A vote is on disk before anybody relies on it.** `save_vote` usually returns earlier, so that a slow disk does not block
//!   openraft. Sending the vote and becoming leader wait for [`Pending`].
//! - **The stored commit index may lag, but is never ahead.** A shard writes it with its next append. The metadata group writes
//!   it at once, so that it precedes whatever the node stores because of the new topology.
//! - **A member without a write-ahead log never restarts under its id**, since it has forgotten its vote and its log. The caller
//!   starts a new member instead.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};
use openraft::alias::LogIdOf;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use smallvec::SmallVec;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::format::stored::{decode_payload, encode_payload};
use crate::format::wire::{MEMBERSHIP, NORMAL};
use crate::proposal::VITAL;
use crate::runtime::types::{Entry, LogId, TypeConfig, Vote};
use crate::storage::memory_log::{ENTRY_OVERHEAD, Log, bounded, entry_bytes};
use crate::storage::pending::Pending;
use crate::storage::retention::Extent;
use crate::wal::Key;
use crate::wal::disk::{SHORTAGE_PAUSE, is_shortage};
use crate::wal::flush::Condition;
use crate::wal::log::Wal;
use crate::wal::places::PLACE_BYTES;
use crate::wal::record::{Kind, Record};
use crate::wal::timing::{DiskState, LAG, SLOW_SYNC};

/// Bytes of entries read for one append request, about; one entry may be longer.
pub const READ_BYTES: usize = 1 << 20;

/// A member's log and vote. A cheap handle.
#[derive(Clone, Default)]
pub struct LogStore {
    log: Arc<Mutex<Log>>,
    /// Behind it, under which name; `None`: nothing outlasts the process.
    durable: Option<(Wal, Key)>,
    /// What of it the disk does not have yet.
    pub pending: Arc<Pending>,
}

impl LogStore {
    /// That goes on after `log`, and is kept in the write-ahead log under a name.
    pub fn durable(log: Log, wal: Wal, key: Key) -> LogStore {
        LogStore { log: Arc::new(Mutex::new(log)), durable: Some((wal, key)), pending: Arc::default() }
    }

    /// The last entry's id.
    pub fn last(&self) -> Option<LogId> {
        self.log.lock().last()
    }

    /// The latest vote.
    pub fn vote(&self) -> Option<Vote> {
        self.log.lock().vote
    }

    /// The greatest term known here.
    pub fn term(&self) -> u64 {
        let log = self.log.lock();
        let (vote, last) = (log.vote.map(|vote| vote.leader_id.term), log.last());
        vote.max(last.map(|id| id.committed_leader_id().term)).unwrap_or(0)
    }

    /// Whether what is appended finds room in the write-ahead log.
    pub fn takes_entries(&self) -> bool {
        self.durable
            .as_ref()
            .is_none_or(|(wal, _)| matches!(*wal.condition().borrow(), Condition::Good | Condition::Stalled))
    }

    /// See [`Wal::lags_by`].
    pub fn lags_by(&self, bytes: usize) -> bool {
        self.durable.as_ref().is_some_and(|(wal, _)| wal.lags_by(bytes))
    }

    /// The time that the disk's last sync took.
    pub fn sync_time(&self) -> Duration {
        self.durable.as_ref().map_or(Duration::ZERO, |(wal, _)| wal.timing().sync)
    }

    /// Judges the disk anew.
    pub fn review_disk(&self, now: Instant) -> DiskState {
        let Some((wal, _)) = &self.durable else { return DiskState::Good };
        wal.review(now);
        match wal.is_bad() || wal.was_just_full(now) {
            true => DiskState::Bad,
            false if wal.timing().sync >= SLOW_SYNC => DiskState::Slow,
            false => DiskState::Good,
        }
    }

    /// Whether the committed entries behind `applied` have more than so many bytes.
    pub fn is_backlog_over(&self, applied: u64, limit: usize) -> bool {
        let (log, mut bytes) = (self.log.lock(), 0);
        let backlog = applied + 1..=log.committed.map_or(0, |id| id.index);
        log.bytes() > limit
            && log.range(backlog).any(|entry| {
                bytes += entry_bytes(entry);
                bytes > limit
            })
    }

    /// Whether nothing will ever get there again.
    pub fn has_failed(&self) -> bool {
        self.durable.as_ref().is_some_and(|(wal, _)| wal.has_failed())
    }

    /// The write-ahead log behind it, and its name there.
    pub fn behind_it(&self) -> Option<(&Wal, Key)> {
        self.durable.as_ref().map(|(wal, key)| (wal, *key))
    }

    /// Waits until the disk has all there is of this log now; whether that reaches up to `index`.
    pub async fn is_on_disk(&self, index: u64) -> bool {
        let Some((wal, _)) = &self.durable else { return false };
        let reaches = self.last().is_some_and(|last| last.index >= index);
        reaches && wal.flush().await.is_ok()
    }

    /// The last entry known to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.log.lock().committed
    }

    /// Notes for the next start whether its end and its last votes may be missing, or nothing is.
    pub fn note_forgetful(&self, is_forgetful: bool) {
        if let Some((wal, key)) = &self.durable {
            wal.append(
                [Record::new(Kind::Doubt, *key, is_forgetful.into(), is_forgetful.into())],
                Box::new(drop),
            );
        }
    }

    /// Whether the entries from this index on are in memory.
    pub fn has_in_memory(&self, index: u64) -> bool {
        self.log.lock().first() <= index
    }

    /// Bytes of the entries in memory.
    pub fn bytes(&self) -> usize {
        self.log.lock().bytes()
    }

    /// The same with what it takes to find the others.
    pub fn memory(&self) -> usize {
        self.bytes() + self.in_files().count() * PLACE_BYTES
    }

    /// The entries that can be read from the files.
    pub fn in_files(&self) -> Range<u64> {
        self.durable.as_ref().map_or(0..0, |(wal, key)| wal.readable(*key))
    }

    /// How it stands if it may take `limit` bytes of memory, half of them at most to find entries in the files; more only for those
    /// that are `needed`. Entries up to `applied` are in the state.
    pub fn fit(&self, limit: usize, applied: u64, needed: impl Iterator<Item = u64>) -> Extent {
        let found = self.in_files();
        let needed = needed.filter(|index| found.contains(index));
        let first = needed.fold(found.end.saturating_sub((limit / 2 / PLACE_BYTES) as u64), u64::min);
        if let Some(((wal, key), upto)) = self.durable.as_ref().zip(first.checked_sub(1)) {
            wal.overlook(*key, upto.min(applied));
        }
        // The files lack entries that wait, and may still have those that a truncation in front of them takes back.
        let unwritten = self.pending.first().unwrap_or(u64::MAX);
        let in_files = self.in_files();
        let keep = limit - (in_files.clone().count() * PLACE_BYTES).min(limit / 2);
        let log = self.log.lock();
        Extent {
            first: log.spilled(..).start,
            in_memory: log.first(),
            in_files,
            excess: log.excess(keep, applied.min(unwritten.saturating_sub(1))),
        }
    }

    /// Leaves the entries up to this one to the files.
    pub fn spill(&self, upto: u64) {
        self.log.lock().drop_front(upto);
    }

    /// The first of these entries out of the files, about [`READ_BYTES`]. None if they have gone or cannot be read: then they are
    /// purged soon, and whoever needs them gets a snapshot. An error is a shortage that passes. Blocking.
    fn read_back(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        let Some((wal, key)) = &self.durable else { return Ok(Vec::new()) };
        let decode = |((term, body), index)| {
            decode_payload(term, index, body).map_err(|error| io::Error::other(error.to_string()))
        };
        let read = wal.read(*key, indexes.clone(), READ_BYTES);
        match read.and_then(|read| read.into_iter().zip(indexes.clone()).map(decode).collect()) {
            Err(error) if !is_shortage(&error) => {
                if wal.readable(*key).contains(&indexes.start) {
                    tracing::warn!(
                        "{}: entries cannot be read back, so a follower gets a snapshot: {error}",
                        key.0
                    );
                    wal.overlook(*key, indexes.end - 1);
                }
                Ok(Vec::new())
            }
            read => read,
        }
    }

    /// The same on a thread that may wait for the disk, once a shortage has passed.
    async fn read_aside(&self, indexes: Range<u64>) -> Result<Vec<Entry>, io::Error> {
        loop {
            let (this, indexes) = (self.clone(), indexes.clone());
            let read = match self.durable.as_ref().is_some_and(|(wal, _)| wal.blocks()) {
                true => spawn_blocking(move || this.read_back(indexes)).await?,
                false => this.read_back(indexes),
            };
            match read {
                Ok(entries) => return Ok(entries),
                Err(_) => tokio::time::sleep(SHORTAGE_PAUSE).await,
            }
        }
    }

    /// The same for a follower; nothing if the vote changes meanwhile. openraft would wait for a read that hangs before it purges,
    /// and do nothing else.
    async fn read_while_leading(&self, indexes: Range<u64>) -> Result<Vec<Entry>, io::Error> {
        let vote = self.vote();
        let mut read = std::pin::pin!(self.read_aside(indexes));
        while self.vote() == vote {
            if let Ok(entries) = tokio::time::timeout(LAG, &mut read).await {
                return entries;
            }
        }
        Ok(Vec::new())
    }

    /// The entries after this one, which must not be before the last that is applied.
    pub fn after(&self, id: Option<LogId>) -> Vec<Entry> {
        self.entries(id.map_or(0, |id| id.index + 1)..)
    }

    fn entries(&self, range: impl RangeBounds<u64>) -> Vec<Entry> {
        self.log.lock().range(range).cloned().collect()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut entries, mut rest) = (Vec::new(), bounded(range));
        loop {
            let spilled = self.log.lock().spilled(rest.clone());
            if spilled.is_empty() {
                entries.extend(self.entries(rest));
                return Ok(entries);
            }
            let read = self.read_aside(spilled).await?;
            let Some(last) = read.last() else {
                // Asked when the member starts. A disk's error must not have it replaced.
                let why = "entries of the log cannot be read back";
                self.durable.iter().for_each(|(wal, _)| wal.fail(&why));
                return Err(io::Error::other(why));
            };
            rest.start = last.log_id.index + 1;
            entries.extend(read);
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let spilled = self.log.lock().spilled(start..end);
        if !spilled.is_empty() {
            return if spilled.start == start {
                self.read_while_leading(spilled).await
            } else {
                Ok(Vec::new())
            };
        }
        let log = self.log.lock();
        if start < log.first() {
            return Ok(Vec::new()); // Purged meanwhile: later ones would not follow on what the follower has.
        }
        let mut bytes = 0;
        let within = |entry: &&Entry| {
            let before = bytes;
            bytes += entry_bytes(entry);
            before == 0 || bytes <= READ_BYTES
        };
        Ok(log.range(start..end).take_while(within).cloned().collect())
    }

    /// The apply path: hands the proposals' local parts over instead of sharing them, so that a log kept for
    /// followers doesn't keep the connections of requests long answered.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut log = self.log.lock();
        let hand_over = |entry: &mut Entry| {
            let mut handed = entry.clone();
            if let (EntryPayload::Normal(kept), EntryPayload::Normal(handed)) =
                (&mut entry.payload, &mut handed.payload)
            {
                handed.local = kept.local.take();
            }
            Ok(handed)
        };
        let entries: Vec<_> = log.range_mut(range).map(hand_over).collect();
        stream::iter(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let log = self.log.lock();
        Ok(LogState { last_purged_log_id: log.purged(), last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let before = self.log.lock().vote.replace(*vote);
        let Some((wal, key)) = &self.durable else { return Ok(()) };
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::VoteForgotten) {
            return Ok(());
        }
        let won = [vote.committed as u8];
        let record = Record::new(Kind::Vote, *key, vote.leader_id.term, vote.leader_id.voted_for);
        let record = Record { body: [&[], &won], ..record };
        if vote.committed && before.is_some_and(|before| before.leader_id.term == vote.leader_id.term) {
            // Who has won promises nothing: the term and this member's own vote are synced by themselves.
            wal.append([record], Box::new(drop));
        } else {
            let pending = self.pending.clone();
            pending.begin_vote();
            wal.append_durably([record], Box::new(move |result| pending.end_vote(result)));
        }
        if wal.has_failed() {
            return Err(io::Error::other("this node's disk has failed"));
        }
        // An only voter wins without a request, and must not lead in a term that it could forget.
        let leads = vote.committed && vote.leader_id.voted_for == key.1;
        if leads { self.pending.until_kept(None).await } else { Ok(()) }
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        let mut log = self.log.lock();
        log.committed_moved |= log.committed != committed;
        log.committed = committed;
        drop(log);
        // What a node stores follows from the topology: this record is in front of whatever it writes because of it.
        match &self.durable {
            Some((wal, key)) if key.0 == GroupId::META => {
                self.log.lock().committed_moved = false;
                let known = committed.map(|id| record(Kind::Committed, *key, id));
                wal.append(known, Box::new(drop));
            }
            _ => {}
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<TypeConfig>>, io::Error> {
        Ok(self.log.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut log = self.log.lock();
        let Some((wal, key)) = &self.durable else {
            entries.into_iter().try_for_each(|entry| log.push(entry))?;
            drop(log);
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let mut written: SmallVec<(LogId, [u8; 1], Bytes), 8> = SmallVec::new();
        for entry in entries {
            let (head, rest) = encode_payload(&entry);
            written.push((entry.log_id, head, rest));
            log.push(entry)?;
        }
        let committed = std::mem::take(&mut log.committed_moved).then_some(log.committed).flatten();
        // Nodes and members that forgot those would not know whom to ask what they have forgotten.
        let says_so = |head: &[u8; 1], rest: &Bytes| {
            *head == [NORMAL] && rest.first().is_some_and(|form| VITAL.contains(form))
        };
        let is_vital = key.0 == GroupId::META
            || written.iter().any(|(_, head, rest)| *head == [MEMBERSHIP] || says_so(head, rest));
        drop(log);
        let first = written.first().map_or(u64::MAX, |(id, ..)| id.index);
        let charge = wal.charge(written.iter().map(|(_, _, rest)| rest.len() + ENTRY_OVERHEAD).sum());
        let number = self.pending.begin_append(first, charge, callback);
        let committed = committed.map(|id| record(Kind::Committed, *key, id));
        let appended = written
            .iter()
            .map(|(id, head, rest)| Record { body: [head, rest], ..record(Kind::Append, *key, *id) });
        let records = committed.into_iter().chain(appended);
        let pending = self.pending.clone();
        let done = Box::new(move |result| pending.end_append(number, result));
        match is_vital {
            true => wal.append_durably(records, done),
            false => wal.append_with_others(records, done),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        self.log.lock().truncate_after(last);
        if let Some((wal, key)) = &self.durable {
            let first_gone = last.map_or(0, |last| last.index + 1);
            wal.append([Record::new(Kind::Truncate, *key, 0, first_gone)], Box::new(drop));
        }
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<TypeConfig>) -> Result<(), io::Error> {
        let mut log = self.log.lock();
        // Beyond the log's end: a snapshot was installed. (Otherwise the files keep what goes from memory.)
        let jump = log.last().is_none_or(|last| last.index < upto.index);
        log.purge(upto);
        drop(log);
        if let Some((wal, key)) = self.durable.as_ref().filter(|_| jump) {
            wal.append([record(Kind::Purge, *key, upto)], Box::new(drop));
        }
        Ok(())
    }
}

fn record(kind: Kind, key: Key, id: LogId) -> Record<'static> {
    Record::new(kind, key, id.committed_leader_id().term, id.index)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use openraft::alias::CommittedLeaderIdOf;

    use super::*;
    use crate::proposal::Proposal;
    use crate::wal::disk::Disk;
    use crate::wal::recovery::{WalOptions, open};
    use crate::wal::segment::name;
    use crate::wal::simulated::SimulatedDisk;
    use crate::wal::trust::Sync;
    use crate::wal::writer::Sizes;

    fn id(index: u64) -> LogId {
        LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(1), index)
    }

    fn entry(index: u64, length: usize) -> Entry {
        let proposal = Proposal { bytes: Bytes::from(vec![0; length]), local: Some(Arc::new(index)) };
        Entry { log_id: id(index), payload: EntryPayload::Normal(proposal) }
    }

    /// Entries 0 to 9, a thousand bytes each, of which the first three are purged.
    async fn seven() -> LogStore {
        let mut log = LogStore::default();
        log.append((0..10).map(|index| entry(index, 1000)), IOFlushed::noop()).await.unwrap();
        log.purge(id(2)).await.unwrap();
        log
    }

    async fn indexes(log: &mut LogStore, range: impl RangeBounds<u64> + Clone + Debug + Send) -> Vec<u64> {
        log.try_get_log_entries(range).await.unwrap().iter().map(|entry| entry.log_id.index).collect()
    }

    #[tokio::test]
    async fn a_range_gives_what_of_it_is_kept() {
        let log = &mut seven().await;
        assert_eq!(indexes(log, 0..5).await, [3, 4]);
        assert_eq!(indexes(log, 8..=20).await, [8, 9]);
        assert_eq!(indexes(log, ..).await, [3, 4, 5, 6, 7, 8, 9]);
        assert!(indexes(log, 0..2).await.is_empty());
        assert!(indexes(log, 30..40).await.is_empty());
        let state = log.get_log_state().await.unwrap();
        assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(2)), Some(id(9))));
    }

    #[tokio::test]
    async fn truncating_and_purging_leave_no_hole_and_count_bytes() {
        let log = &mut seven().await;
        log.truncate_after(Some(id(7))).await.unwrap();
        assert_eq!(indexes(log, ..).await, [3, 4, 5, 6, 7]);
        assert_eq!(log.bytes(), 5 * entry_bytes(&entry(0, 1000)));
        assert!(log.append([entry(9, 1)], IOFlushed::noop()).await.is_err(), "a hole");
        log.append([entry(8, 1)], IOFlushed::noop()).await.unwrap();
        log.purge(id(20)).await.unwrap();
        assert_eq!(log.bytes(), 0);
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(20)));
        log.append([entry(21, 1)], IOFlushed::noop()).await.unwrap();
        assert_eq!(indexes(log, ..).await, [21]);
        log.truncate_after(None).await.unwrap();
        assert!(indexes(log, ..).await.is_empty());
    }

    #[tokio::test]
    async fn a_read_for_replication_is_bounded_by_bytes_but_never_empty() {
        let mut log = LogStore::default();
        let lengths = [READ_BYTES * 3, READ_BYTES / 2, READ_BYTES / 4, READ_BYTES / 2];
        let entries = (0..).zip(lengths).map(|(index, length)| entry(index, length));
        log.append(entries.collect::<Vec<_>>(), IOFlushed::noop()).await.unwrap();
        assert_eq!(log.limited_get_log_entries(0, 4).await.unwrap().len(), 1);
        assert_eq!(log.limited_get_log_entries(1, 4).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn the_excess_leaves_what_it_shall_and_all_that_is_not_applied() {
        let log = seven().await;
        let one = entry_bytes(&entry(0, 1000));
        assert_eq!(log.fit(7 * one, 9, [].into_iter()).excess, None);
        assert_eq!(log.fit(3 * one, 9, [].into_iter()).excess, Some(6));
        assert_eq!(log.fit(3 * one, 4, [].into_iter()).excess, Some(4));
        assert_eq!(log.fit(3 * one, 2, [].into_iter()).excess, None);
    }

    #[tokio::test]
    async fn entries_that_have_left_memory_are_read_back_unless_they_are_damaged() {
        let (disk, key) = (SimulatedDisk::default(), (GroupId(1), 11));
        let sizes = Sizes { first: 3000, longest: 3000, room: 100 };
        let options =
            WalOptions { disk: Arc::new(disk.clone()), sync: Sync::Background, boot: None, draw: 1, sizes };
        let (wal, ..) = open(options).unwrap();
        let log = &mut LogStore::durable(Log::default(), wal.clone(), key);
        for index in 0..10 {
            log.append([entry(index, 1000 + index as usize)], IOFlushed::noop()).await.unwrap();
            tokio::task::yield_now().await;
        }
        log.spill(6);
        assert_eq!(log.bytes(), (7..10).map(|index| entry_bytes(&entry(0, 1000 + index))).sum::<usize>());
        assert_eq!(indexes(log, ..).await, Vec::from_iter(0..10));
        let read = log.limited_get_log_entries(2, 9).await.unwrap();
        assert_eq!(
            Vec::from_iter(read.iter().map(|entry| entry_bytes(entry) - ENTRY_OVERHEAD)),
            [1002, 1003, 1004, 1005, 1006]
        );
        disk.open(&name(1)).unwrap().write_at(500, b"damage").unwrap();
        assert!(log.limited_get_log_entries(0, 2).await.unwrap().is_empty());
        assert_eq!(log.fit(1 << 20, 9, [].into_iter()).trim().purge, Some(1));
    }

    #[tokio::test]
    async fn applying_takes_the_local_part_and_replication_later_gets_the_bytes() {
        let log = &mut seven().await;
        let local = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(proposal) => (proposal.local.is_some(), proposal.bytes.len()),
            _ => (false, 0),
        };
        let applied: Vec<_> =
            log.entries_stream(3..4).await.map(|entry| local(&entry.unwrap())).collect().await;
        assert_eq!(applied, [(true, 1000)]);
        assert_eq!(local(&log.try_get_log_entries(3..4).await.unwrap()[0]), (false, 1000));
        assert_eq!(local(&log.try_get_log_entries(4..5).await.unwrap()[0]), (true, 1000));
    }
}
