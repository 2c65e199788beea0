//! The handle to the log. Only [`Wal::read`] and [`Wal::stop`] block: all else is answered from memory, whatever the disk does.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::wal::backlog::{APPEND_BYTES, Charge};
use crate::wal::disk::Disk;
use crate::wal::entries::Reader;
use crate::wal::flush::{Condition, Done};
use crate::wal::flusher::Flusher;
use crate::wal::places;
use crate::wal::record::{Kind, Record};
use crate::wal::shared::{Shared, Way};
use crate::wal::timing::{DiskTiming, RECOVERY};
use crate::wal::trust::Sync;
use crate::wal::writer::{Sizes, Writer};
use crate::wal::{Key, NODE};

/// A disk that takes longer for the last flush is given up.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// A stop waits so long for unneeded segments to go. The next start has to read those that stay.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A cheap handle, usable from every thread. When the last one goes, the flusher ends.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    _alive: Arc<Alive>,
}

struct Alive(Arc<Shared>);

impl Drop for Alive {
    fn drop(&mut self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.wake.notify_one();
        self.0.aside.notify_one();
        self.0.upkeep.notify_one();
    }
}

impl Wal {
    /// Around a writer; with the flusher, which somebody must run.
    pub(in crate::wal) fn new(disk: Arc<dyn Disk>, writer: Writer) -> (Wal, Flusher) {
        let shared = Arc::new(Shared::new(disk, writer));
        (Wal { shared: shared.clone(), _alive: Arc::new(Alive(shared.clone())) }, Flusher::new(shared))
    }

    /// Appends records, in this order and after all earlier ones; `done` is told when they are kept (see
    /// [`crate::wal::trust::Sync`]).
    pub fn append<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        self.shared.submit(Way::Aside, |queue, now| queue.push(records, done, false, now));
    }

    /// The same; `done` is told when they are on the disk.
    pub fn append_durably<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        self.shared.submit(Way::Aside, |queue, now| queue.push(records, done, true, now));
    }

    /// Like [`Wal::append`] for entries, but they are written when the groups' tasks have run that are ready: in one write with what
    /// these append. To be called within a runtime.
    pub fn append_with_others<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        self.shared.submit(Way::Loop, |queue, now| queue.gather(records, done, now));
    }

    /// Waits until a record is on the disk.
    pub async fn save(&self, record: Record<'_>) -> io::Result<()> {
        let (done, kept) = oneshot::channel();
        self.append_durably([record], Box::new(move |result| drop(done.send(result))));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// Waits until everything written so far is on the disk.
    pub async fn flush(&self) -> io::Result<()> {
        if self.lags_by(APPEND_BYTES) {
            return Err(io::Error::other("too much waits for the disk"));
        }
        let (done, kept) = oneshot::channel();
        let charge = self.charge(0);
        self.append_durably([], Box::new(move |result| drop((done.send(result), charge))));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// Waits until the node's note is on the disk.
    pub async fn note(&self, note: &[u8]) -> io::Result<()> {
        self.save(Record { body: [&[], note], ..Record::new(Kind::Note, NODE, 0, 0) }).await
    }

    /// Waits until nothing written so far counts any more.
    pub async fn clear(&self) -> io::Result<()> {
        let (done, kept) = oneshot::channel();
        let done: Done = Box::new(move |result| drop(done.send(result)));
        self.shared.submit(Way::Aside, |queue, now| queue.push_clear(done, now));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// This is its group's only member here from now on: earlier ones of the same group are forgotten.
    pub fn succeed(&self, key: Key) {
        for former in self.others_of(key) {
            // Durably, which lets it pass on a full disk: it frees room.
            self.append_durably([Record::new(Kind::Forget, former, 0, 0)], Box::new(drop));
        }
    }

    /// Nothing of this member's log counts any more. How it has voted stays known, and that its log may be missing, should it
    /// ever be started again.
    pub async fn retire(&self, key: Key) -> io::Result<()> {
        let vote = self.shared.front.lock().queue.votes.get(&key).copied().flatten();
        let vote = vote.map(|(term, member, won)| Record {
            body: [&[], if won { &[1] } else { &[0] }],
            ..Record::new(Kind::Vote, key, term, member)
        });
        let (done, kept) = oneshot::channel();
        let records =
            [Some(Record::new(Kind::Forget, key, 0, 0)), vote, Some(Record::new(Kind::Doubt, key, 0, 1))];
        self.append_durably(records.into_iter().flatten(), Box::new(move |result| drop(done.send(result))));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// Whose entries it has.
    pub fn members(&self) -> BTreeSet<Key> {
        self.shared.catalog.lock().ledger.members().collect()
    }

    /// Other members of this one's group that the log knows.
    pub fn others_of(&self, key: Key) -> BTreeSet<Key> {
        let mut known = self.members();
        known.extend(self.shared.front.lock().queue.votes.keys());
        known.retain(|other| other.0 == key.0 && other.1 != key.1);
        known
    }

    /// A snapshot on the disk covers this member's entries up to `index`: they may go.
    pub fn release(&self, key: Key, index: u64) {
        self.overlook(key, index);
        self.shared.catalog.lock().ledger.release(key, index);
        self.shared.wake.notify_one();
    }

    /// The entries of a member that [`Wal::read`] can read.
    pub fn readable(&self, key: Key) -> Range<u64> {
        self.shared.catalog.lock().places.get(&key).map_or(0..0, |places| places.indexes())
    }

    /// Forgets where its entries up to `index` are. They stay in the files, for a restart.
    pub fn overlook(&self, key: Key, index: u64) {
        self.shared.catalog.lock().places.get_mut(&key).into_iter().for_each(|places| places.purge(index));
    }

    /// Term and body of these entries, or of the first of them that take `most` bytes; none if it cannot find the first. Blocking.
    pub fn read(&self, key: Key, indexes: Range<u64>, most: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let found = self.shared.catalog.lock().places.get(&key).map(|places| places.of(indexes));
        places::read(&*self.shared.disk, key, &found.unwrap_or_default(), most)
    }

    /// Bytes of log, of all members, that stay as long as this member's entries from `index` on do.
    pub fn since(&self, key: Key, index: u64) -> u64 {
        self.shared.catalog.lock().ledger.since(key, index)
    }

    /// Bytes of log, of all members, that a snapshot of this member would set free at best.
    pub fn behind(&self, key: Key) -> u64 {
        self.shared.catalog.lock().ledger.behind(key)
    }

    /// Bytes that are free on its disk, as of a moment ago.
    pub fn free(&self) -> u64 {
        self.shared.free.load(Ordering::Relaxed)
    }

    /// Bytes ever written to it, as far as that is known: only differences mean something.
    pub fn written(&self) -> u64 {
        self.shared.catalog.lock().ledger.written()
    }

    /// Reads entries that it has.
    pub fn reader(&self) -> Reader {
        Reader::new(self.shared.disk.clone())
    }

    /// Where it is.
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.shared.disk.clone()
    }

    /// Whether its disk takes time, so that a thread has to be found that may wait for it.
    pub fn blocks(&self) -> bool {
        self.shared.disk.blocks()
    }

    /// The disk has failed somebody else who keeps a part of the members' state there: the log takes nothing any more.
    pub fn fail(&self, why: &impl Display) {
        self.shared.fail(why.to_string());
    }

    /// Whether it will never take anything again.
    pub fn has_failed(&self) -> bool {
        matches!(*self.shared.condition.borrow(), Condition::Failed(_))
    }

    /// Whether it has failed with writes that were acknowledged before the disk had them.
    pub fn may_have_lost_writes(&self) -> bool {
        self.has_failed() && self.shared.sync == Sync::Background
    }

    /// How it is, and each change.
    pub fn condition(&self) -> watch::Receiver<Condition> {
        self.shared.condition.subscribe()
    }

    /// Brings [`Wal::condition`] and [`Wal::lags_by`] up to date. The log's own threads cannot: they may hang with the disk.
    pub fn review(&self, now: Instant) {
        self.shared.review(now);
    }

    /// How long the disk takes.
    pub fn timing(&self) -> DiskTiming {
        self.shared.front.lock().stopwatch.timing(self.shared.backlog.bytes(), Instant::now())
    }

    /// Counts so many bytes as waiting for the disk while the result lives.
    pub fn charge(&self, bytes: usize) -> Charge {
        self.shared.backlog.charge(bytes)
    }

    /// Whether the disk lags or is full, with at least so many bytes [waiting](crate::wal::backlog).
    pub fn lags_by(&self, bytes: usize) -> bool {
        self.shared.lags.load(Ordering::Relaxed) && self.shared.backlog.bytes() >= bytes
    }

    /// Gives its segments these sizes, from the flusher's next turn on.
    pub(crate) fn resize(&self, sizes: Sizes) {
        self.shared.catalog.lock().new_sizes = Some(sizes);
    }

    /// Goes on in a new, short segment: the one that is written to can never be removed.
    pub(crate) async fn end_segment(&self) -> io::Result<()> {
        self.shared.catalog.lock().ends_segment = true;
        self.flush().await
    }

    /// Says whether this node refuses growth for lack of room on the disk.
    pub fn set_cramped(&self, is_cramped: bool) {
        self.shared.is_cramped.store(is_cramped, Ordering::Relaxed);
    }

    /// Whether the disk is stalled, cramped, full or failed, so that other nodes should lead.
    pub fn is_bad(&self) -> bool {
        self.shared.is_cramped.load(Ordering::Relaxed) || *self.shared.condition.borrow() != Condition::Good
    }

    /// Whether the disk has only just found room. That may last for a few writes only, which a sync does not show.
    pub fn was_just_full(&self, now: Instant) -> bool {
        self.shared.front.lock().found_room_at.is_some_and(|at| now < at + RECOVERY)
    }

    /// Says that the node stops in order, and waits for the disk. Blocks. Nothing should be appended after it.
    pub fn stop(&self) -> io::Result<()> {
        if *self.shared.condition.borrow() == Condition::Full {
            // Removals may make room for the records that are held back.
            self.wait_for_removals();
        }
        let (done, kept) = std::sync::mpsc::channel();
        let done: Done = Box::new(move |result| drop(done.send(result)));
        self.append_durably([Record::new(Kind::Stopped, NODE, 0, 0)], done);
        let mut patience = STOP_TIMEOUT;
        if !self.blocks() {
            // A simulation's flusher runs on this very thread.
            Flusher::new(self.shared.clone()).flush();
            patience = Duration::ZERO;
        }
        let kept = kept.recv_timeout(patience);
        if *self.shared.condition.borrow() == Condition::Full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        kept.map_err(|_| io::Error::other("the disk does not answer"))??;
        self.wait_for_removals();
        Ok(())
    }

    fn wait_for_removals(&self) {
        if self.blocks() && !self.has_failed() {
            let mut unneeded = self.shared.unneeded.lock();
            self.shared.removed.wait_while_for(&mut unneeded, |left| !left.is_empty(), REMOVAL_TIMEOUT);
        }
    }
}
