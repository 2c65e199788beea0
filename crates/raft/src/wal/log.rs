//! The handle to the log, and its flusher.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::wal::disk::{Disk, is_shortage};
use crate::wal::entries::Reader;
use crate::wal::flush::{Condition, Done, Told, tell_all};
use crate::wal::places;
use crate::wal::record::{Kind, Record};
use crate::wal::segment::{failure_name, name};
use crate::wal::writer::Writer;
use crate::wal::{Key, NODE};

/// The disk has what was written at most so long ago.
pub const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A full disk is tried again this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A disk that takes longer for the last flush is given up.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The newest segments stay in the page cache, for a restart and for followers that lag. The older ones leave it: the log would
/// otherwise take fresh memory for every byte it writes, a gigabyte of it, which a container counts.
const CACHED_SEGMENTS: usize = 3;
/// The next segment is zeroed in pieces of this size.
const ZEROS: usize = 1 << 20;

/// A cheap handle, usable from every thread. When the last one goes, the flusher ends.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    _alive: Arc<Alive>,
}

struct Shared {
    disk: Arc<dyn Disk>,
    writer: Mutex<Writer>,
    wake: Notify,
    condition: watch::Sender<Condition>,
    closed: AtomicBool,
    /// Bytes that were free on the disk a moment ago; as many as there are numbers if that is not known.
    free: AtomicU64,
    /// Segments that are to be removed, oldest first.
    unneeded: Mutex<VecDeque<u64>>,
    /// Whether the disk has taken the note that it has failed.
    is_failure_noted: AtomicBool,
}

struct Alive(Arc<Shared>);

impl Drop for Alive {
    fn drop(&mut self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.wake.notify_one();
    }
}

impl Wal {
    /// Around a writer; with the flusher, which somebody must run.
    pub(in crate::wal) fn new(disk: Arc<dyn Disk>, writer: Writer) -> (Wal, Flusher) {
        let shared = Arc::new(Shared {
            disk,
            writer: Mutex::new(writer),
            wake: Notify::new(),
            condition: watch::Sender::new(Condition::Good),
            closed: AtomicBool::new(false),
            free: AtomicU64::new(u64::MAX),
            unneeded: Mutex::default(),
            is_failure_noted: AtomicBool::new(false),
        });
        (Wal { shared: shared.clone(), _alive: Arc::new(Alive(shared.clone())) }, Flusher(shared))
    }

    /// Appends records, in this order and after all earlier ones; `done` is told when they are kept (see
    /// [`crate::wal::trust::Sync`]).
    pub fn append<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        self.shared.write(|writer| writer.append(records, done, false));
    }

    /// The same; `done` is told when they are on the disk.
    pub fn append_durably<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        self.shared.write(|writer| writer.append(records, done, true));
    }

    /// Like [`Wal::append`], but they are written when the groups' tasks have run that are ready: in one write with what
    /// these append. To be called within a runtime.
    pub fn append_with_others<'a>(&self, records: impl IntoIterator<Item = Record<'a>>, done: Done) {
        let mut writer = self.shared.writer.lock();
        if !writer.may_gather() {
            drop(writer);
            return self.append(records, done);
        }
        if writer.gather(records, done) {
            let shared = self.shared.clone();
            spawn(Class::Control, async move { shared.write(|_| None) });
        }
    }

    /// Waits until a record is on the disk.
    pub async fn save(&self, record: Record<'_>) -> io::Result<()> {
        let (done, kept) = oneshot::channel();
        self.append_durably([record], Box::new(move |result| drop(done.send(result))));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// Waits until everything written so far is on the disk.
    pub async fn flush(&self) -> io::Result<()> {
        let (done, kept) = oneshot::channel();
        self.append_durably([], Box::new(move |result| drop(done.send(result))));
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
        self.shared.write(|writer| writer.clear(done));
        kept.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// This is its group's only member here from now on: earlier ones of the same group are forgotten.
    pub fn succeed(&self, key: Key) {
        let forget = self.others_of(key).into_iter().map(|former| Record::new(Kind::Forget, former, 0, 0));
        self.append(forget, Box::new(drop));
    }

    /// Nothing of this member's log counts any more. How it has voted stays known, and that its log may be missing, should it
    /// ever be started again.
    pub async fn retire(&self, key: Key) -> io::Result<()> {
        let vote = self.shared.writer.lock().vote_of(key);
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
        self.shared.writer.lock().ledger.members().collect()
    }

    /// Other members of this one's group that the log knows.
    pub fn others_of(&self, key: Key) -> BTreeSet<Key> {
        self.shared.writer.lock().others_of(key)
    }

    /// A snapshot on the disk covers this member's entries up to `index`: they may go.
    pub fn release(&self, key: Key, index: u64) {
        self.overlook(key, index);
        self.shared.writer.lock().ledger.release(key, index);
        self.shared.wake.notify_one();
    }

    /// The entries of a member that [`Wal::read`] can read.
    pub fn readable(&self, key: Key) -> Range<u64> {
        self.shared.writer.lock().places.get(&key).map_or(0..0, |places| places.indexes())
    }

    /// Forgets where its entries up to `index` are. They stay in the files, for a restart.
    pub fn overlook(&self, key: Key, index: u64) {
        self.shared.writer.lock().places.get_mut(&key).into_iter().for_each(|places| places.purge(index));
    }

    /// Term and body of these entries, or of the first of them that take `most` bytes; none if it cannot find the first. Blocking.
    pub fn read(&self, key: Key, indexes: Range<u64>, most: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let found = self.shared.writer.lock().places.get(&key).map(|places| places.of(indexes));
        places::read(&*self.shared.disk, key, &found.unwrap_or_default(), most)
    }

    /// Bytes of log, of all members, that stay as long as this member's entries from `index` on do.
    pub fn since(&self, key: Key, index: u64) -> u64 {
        self.shared.writer.lock().ledger.since(key, index)
    }

    /// Bytes of log, of all members, that a snapshot of this member would set free at best.
    pub fn behind(&self, key: Key) -> u64 {
        self.shared.writer.lock().ledger.behind(key)
    }

    /// Bytes that are free on its disk, as of a moment ago.
    pub fn free(&self) -> u64 {
        self.shared.free.load(Ordering::Relaxed)
    }

    /// Bytes ever written to it, as far as that is known: only differences mean something.
    pub fn written(&self) -> u64 {
        self.shared.writer.lock().ledger.written()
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
        self.shared.writer.lock().lost_in().is_some()
    }

    /// How it is, and each change.
    pub fn condition(&self) -> watch::Receiver<Condition> {
        self.shared.condition.subscribe()
    }

    /// Says that the node stops in order, and waits for the disk. Blocks. Nothing should be appended after it.
    pub fn stop(&self) -> io::Result<()> {
        let (done, kept) = std::sync::mpsc::channel();
        let done: Done = Box::new(move |result| drop(done.send(result)));
        self.append_durably([Record::new(Kind::Stopped, NODE, 0, 0)], done);
        self.shared.flush();
        if *self.shared.condition.borrow() == Condition::Full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // The flusher may be at it.
        kept.recv_timeout(STOP_TIMEOUT).map_err(io::Error::other)?
    }
}

impl Shared {
    /// Writes what is gathered, and behind it whatever `more` does.
    fn write(&self, more: impl FnOnce(&mut Writer) -> Option<Told>) {
        let mut writer = self.writer.lock();
        let told = [writer.write_gathered(), more(&mut writer)];
        self.turn(&writer);
        let is_awaited = writer.is_awaited();
        drop(writer);
        told.into_iter().flatten().for_each(|(done, result)| done(result));
        if is_awaited {
            self.wake.notify_one();
        }
    }

    fn fail(&self, why: String) {
        self.write(|writer| writer.fail(Box::new(drop), &io::Error::other(why)));
    }

    /// Publishes how the writer is, if that has changed.
    fn turn(&self, writer: &Writer) {
        let condition = writer.condition();
        self.condition.send_if_modified(|published| {
            let changed = *published != condition;
            *published = condition;
            changed
        });
    }

    /// Waits for the disk on behalf of everybody who has something written. Blocks.
    fn flush(&self) {
        let (flush, told) = {
            let mut writer = self.writer.lock();
            let told = writer.retry();
            (writer.unflushed(), told)
        };
        told.into_iter().for_each(|(done, result)| done(result));
        if let Some(flush) = flush {
            let result = flush.sync();
            {
                let mut writer = self.writer.lock();
                writer.flushed(&flush, &result);
                // Before those who wait hear of a failure: what they do about it, others must not disturb.
                self.turn(&writer);
            }
            tell_all(flush.done, &result);
        }
        let mut writer = self.writer.lock();
        let (failed, waiting) = writer.take_failed();
        self.turn(&writer);
        let lost_in = writer.lost_in();
        drop(writer);
        let failed = failed.unwrap_or_default();
        waiting.into_iter().for_each(|done| done(Err(io::Error::other(failed.clone()))));
        lost_in.into_iter().for_each(|number| self.note_failure(number));
    }

    /// The kernel may drop what it could not write, also while the machine stays up. Tried at each turn, since the disk may be
    /// repaired before the node is started again.
    fn note_failure(&self, number: u64) {
        if !self.is_failure_noted.load(Ordering::Relaxed) {
            let noted = self.disk.create(&failure_name(number)).and_then(|_| self.disk.sync_names());
            self.is_failure_noted.store(noted.is_ok(), Ordering::Relaxed);
        }
    }

    /// Lets the old segments behind number `done` leave the page cache.
    fn uncache(&self, done: &mut u64) {
        let numbers = if self.disk.blocks() { self.writer.lock().ledger.numbers() } else { Vec::new() };
        let (old, from) = (&numbers[..numbers.len().saturating_sub(CACHED_SEGMENTS)], *done);
        for number in old.iter().filter(|number| **number > from) {
            self.disk.open(&name(*number)).iter().for_each(|file| file.uncache());
            *done = *number;
        }
    }

    fn tidy_up(&self) {
        let mut unneeded = self.unneeded.lock();
        unneeded.extend(self.writer.lock().take_unneeded());
        // In order: if later ones went first, the next process would find a gap and believe none of the log.
        while let Some(number) = unneeded.pop_front() {
            match self.disk.remove(&name(number)) {
                Err(error) if is_shortage(&error) => return unneeded.push_front(number),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    unneeded.clear();
                    return self.fail(format!("{} cannot be removed: {error}", name(number)));
                }
                _ => {}
            }
        }
        let wanted = self.writer.lock().unprepared();
        if let Some((disk, called, size)) = wanted {
            // Without room for it the log goes on in a file that grows.
            if let Ok(file) = zeroed(&*disk, &called, size) {
                self.writer.lock().prepared(file, &called, size);
            } else if let Err(error) = disk.remove(&called) {
                tracing::debug!(%error, "no next segment");
            }
        }
    }
}

fn zeroed(disk: &dyn Disk, called: &str, size: u64) -> io::Result<Arc<dyn crate::wal::disk::DiskFile>> {
    let file = disk.create(called)?;
    let zeros = vec![0; ZEROS.min(size as usize)];
    for at in (0..size).step_by(zeros.len()) {
        file.write_at(at, &zeros)?;
    }
    file.sync()?;
    Ok(file)
}

/// Waits for the disk on behalf of all. Its calls block: run it on a thread of its own ([`Flusher::spawn_thread`]), or
/// on a simulation's, where the disk takes no time.
pub struct Flusher(Arc<Shared>);

impl Flusher {
    /// Runs until the last handle of the log is gone.
    pub async fn run(self) {
        // What an earlier process has left is about to be read.
        let (mut next_look, mut uncached) =
            (Instant::now(), self.0.writer.lock().ledger.numbers().pop().unwrap_or(0));
        while !self.0.closed.load(Ordering::Acquire) {
            if Instant::now() >= next_look {
                next_look = Instant::now() + FLUSH_INTERVAL;
                self.0.free.store(self.0.disk.free().unwrap_or(u64::MAX), Ordering::Relaxed);
                self.0.uncache(&mut uncached);
            }
            let full = *self.0.condition.borrow() == Condition::Full;
            let pause = if full { RETRY_INTERVAL } else { FLUSH_INTERVAL };
            let woken = tokio::time::timeout(pause, self.0.wake.notified()).await;
            if full && woken.is_ok() {
                // Whoever appends to a full disk wakes us; room does not come sooner for that.
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            self.turn();
        }
    }

    /// One turn: what is written goes to the disk, and who waits for that hears of it.
    pub fn turn(&self) {
        self.0.flush();
        self.0.tidy_up();
    }

    /// Runs on a thread of its own.
    pub fn spawn_thread(self) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        std::thread::Builder::new().name("wal".into()).spawn(move || runtime.block_on(self.run()))?;
        Ok(())
    }
}
