//! Entries on their way to the disk, how far they have come, and who waits for them.
//!
//! A position counts the bytes appended so far. A *generation* is one log file, which continues the snapshot of the same number, its
//! *base*. The queue is bounded by its users: a connection executes nothing more until its last turn's entries are written, and
//! while the disk fails or is [congested](Journal::is_congested) only expiry appends, at most once for each key and field.
//!
//! The thread that waits for an entry writes it, with all others that are queued. One batch is under way at a time, and no lock is
//! held meanwhile: other connections leave a waker.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use slotcast_base::shrinkage::Peak;
use slotcast_base::version::NEWEST;

use crate::journal::entry::Entry;
use crate::journal::last_writes::{LastWrites, WriteSet};

/// A disk that is so many seconds behind counts as hung.
pub const HUNG_SECONDS: usize = 5;
/// With more unwritten bytes, further writes wait before they execute.
const MAX_UNWRITTEN: u64 = 64 << 20;
/// Between two looks of a thread that blocks.
const LOOK: Duration = Duration::from_millis(1);
/// No connection has this id.
const NO_CONNECTION: u64 = u64::MAX;

/// How far an entry has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The kernel has it: it outlasts the process.
    Written,
    /// The disk has it.
    Synced,
}

/// Whole units for one log file.
#[derive(Debug)]
pub struct Batch {
    /// Which file.
    pub generation: u64,
    /// Their bytes.
    pub entries: Vec<u8>,
    /// The position behind them.
    pub end: u64,
}

/// Writes a batch. It gets the next one when [`Journal::written`] was called, which another thread may do later.
pub type Writer = Box<dyn Fn(&Journal, Batch) + Send + Sync>;

/// The snapshot on disk with which a replay would begin.
#[derive(Clone, Copy, Debug)]
pub struct Base {
    /// Its number.
    pub generation: u64,
    /// It holds all up to here.
    pub position: u64,
    /// Its size.
    pub bytes: u64,
}

/// What a journal takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    /// On disk, for its base.
    pub base: u64,
    /// On disk, for the entries since.
    pub log: u64,
    /// In memory, for those that are not written yet.
    pub buffered: u64,
}

/// The queue between the execution of writes and the disk. One for all databases.
#[derive(Default)]
pub struct Journal {
    is_on: AtomicBool,
    is_failing: AtomicBool,
    appended: AtomicU64,
    /// By [`Stage`]. Changed under the lock.
    reached: [AtomicU64; 2],
    /// The end of the journal at each of the last seconds, the newest first.
    past: [AtomicU64; HUNG_SECONDS + 1],
    last_writes: LastWrites,
    state: Mutex<State>,
    writer: OnceLock<Writer>,
    to_sync: Condvar,
    /// The memory that a replay would need.
    pub peak: Mutex<Peak>,
}

#[derive(Default)]
struct State {
    batches: VecDeque<Batch>,
    /// The writer has a batch.
    is_writing: bool,
    generation: u64,
    /// No replay will read a generation before this.
    oldest: u64,
    base: Option<Base>,
    /// Somebody waits for this position to be synced.
    wanted: u64,
    /// Why the last write failed.
    unwritable: Option<String>,
    /// The newest generation whose sync failed, and why. The kernel may have dropped its pages, so only a newer base helps.
    spoiled: Option<(u64, String)>,
    /// By [`Stage`] and connection.
    waiting: [BTreeMap<u64, Waker>; 2],
}

impl Journal {
    /// Whether writes are noted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(SeqCst)
    }

    /// The position behind the last entry.
    pub fn appended(&self) -> u64 {
        self.appended.load(SeqCst)
    }

    fn reached(&self, stage: Stage) -> u64 {
        self.reached[stage as usize].load(SeqCst)
    }

    /// The generation that is appended to.
    pub fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Whether a replay would find anything.
    pub fn has_base(&self) -> bool {
        self.state.lock().base.is_some()
    }

    /// Whether all up to a position outlasts a power loss.
    pub fn is_on_disk(&self, position: u64) -> bool {
        self.reached(Stage::Synced) >= position && self.has_base()
    }

    /// Why the disk takes no entries now.
    #[inline]
    pub fn failure(&self) -> Option<String> {
        let state = self.is_failing.load(SeqCst).then(|| self.state.lock())?;
        state.unwritable.clone().or_else(|| state.spoiled.clone().map(|(_, why)| why))
    }

    /// Whether that lasts until there is a new base.
    pub fn is_spoiled(&self) -> bool {
        self.state.lock().spoiled.is_some()
    }

    /// What it takes.
    pub fn sizes(&self) -> Sizes {
        let (state, written) = (self.state.lock(), self.reached(Stage::Written));
        let (base, log) = state.base.map_or((0, 0), |base| (base.bytes, written - base.position));
        Sizes { base, log, buffered: self.appended() - written }
    }

    /// To be called once a second. Connections that wait look at the lag again.
    pub fn note_second(&self) {
        self.change(|_| {
            let mut position = self.appended();
            for past in &self.past {
                position = past.swap(position, SeqCst);
            }
        });
    }

    /// Whether an entry has not reached a stage in so many seconds, which may be [`HUNG_SECONDS`] at most.
    #[inline]
    pub fn lags(&self, stage: Stage, seconds: usize) -> bool {
        self.past[seconds].load(SeqCst) > self.reached(stage)
    }

    /// Whether a write should wait before it executes. Until then it takes no memory here, and holds up no reader of its keys.
    /// It waits for the lag only once: expiry can keep a slow disk behind for ever.
    #[inline]
    pub fn is_congested(&self, stage: Stage, has_waited: bool) -> bool {
        !has_waited && self.lags(stage, 1) || self.appended() > self.reached(Stage::Written) + MAX_UNWRITTEN
    }

    /// The position that a reply about a key has to wait for. To be asked after the key was read.
    pub fn last_write_of(&self, key: &[u8]) -> u64 {
        self.last_writes.position_of(key)
    }

    /// Adds whole units.
    pub(super) fn append(&self, entries: &[u8], keys: &WriteSet) {
        let mut state = self.state.lock();
        if self.is_on() && !entries.is_empty() {
            self.push(&mut state, entries);
            self.last_writes.record(keys, self.appended());
        }
    }

    fn push(&self, state: &mut State, entries: &[u8]) {
        let (generation, bytes) = (state.generation, entries.len() as u64);
        let end = self.appended.fetch_add(bytes, SeqCst) + bytes;
        match state.batches.back_mut().filter(|batch| batch.generation == generation) {
            Some(batch) => {
                batch.entries.extend_from_slice(entries);
                batch.end = end;
            }
            None => state.batches.push_back(Batch { generation, entries: entries.to_vec(), end }),
        }
    }

    /// To be called before the first [`Self::begin`]. Only the first writer counts.
    pub fn set_writer(&self, writer: Writer) {
        self.writer.get_or_init(|| writer);
    }

    /// Notes writes from now on, in this generation; returns the position at which it begins. No unit may be under way.
    pub fn begin(&self, generation: u64, lineage: u64) -> u64 {
        let (mut state, mut entry) = (self.state.lock(), Vec::new());
        let position = self.appended();
        Entry::Begin { rules: NEWEST, lineage }.put(&mut entry);
        state.generation = generation;
        self.push(&mut state, &entry);
        self.is_on.store(true, SeqCst);
        position
    }

    /// Takes up what an earlier process has left: a base, and so many bytes of synced logs.
    pub fn recovered(&self, base: Base, log: u64) {
        self.change(|state| {
            self.appended.store(base.position + log, SeqCst);
            self.reach(base.position + log);
            state.base = Some(base);
        });
    }

    /// Notes no more writes, and lets go who waits.
    pub fn turn_off(&self) {
        self.change(|state| {
            self.is_on.store(false, SeqCst);
            self.reach(self.appended());
            state.batches.clear();
            (state.oldest, state.base) = (state.generation + 1, None);
            (state.unwritable, state.spoiled) = (None, None);
        });
    }

    /// A new base is on disk.
    pub fn rebased(&self, base: Base) {
        self.change(|state| {
            self.reach(base.position);
            (state.oldest, state.base) = (base.generation, Some(base));
            state.spoiled.take_if(|(generation, _)| *generation < base.generation);
            self.to_sync.notify_one();
        });
    }

    fn reach(&self, position: u64) {
        self.reached.iter().for_each(|reached| _ = reached.fetch_max(position, SeqCst));
    }

    /// Changes the state, and lets all who wait look at it.
    fn change(&self, change: impl FnOnce(&mut State)) {
        self.change_for(&[Stage::Written, Stage::Synced], change);
    }

    fn change_for(&self, stages: &[Stage], change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        self.is_failing.store(state.unwritable.is_some() || state.spoiled.is_some(), SeqCst);
        let take = |stage: &Stage| std::mem::take(&mut state.waiting[*stage as usize]).into_values();
        let waiting: Vec<Waker> = stages.iter().flat_map(take).collect();
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Whether all up to a position has reached a stage, or the disk fails, unless the connection `insists`.
    #[inline]
    pub fn is_ready(&self, (stage, position): (Stage, u64), insists: bool) -> bool {
        self.reached(stage) >= position || !insists && self.is_failing.load(SeqCst)
    }

    /// Waits for that. Writes on this thread, unless another one is writing.
    pub fn poll(
        &self,
        (stage, position): (Stage, u64),
        insists: bool,
        (id, waker): (u64, &Waker),
    ) -> Poll<()> {
        let mut state = self.state.lock();
        while !self.is_ready((stage, position), insists) {
            let next = if self.reached(Stage::Written) >= position {
                state.wanted = state.wanted.max(position);
                self.to_sync.notify_one();
                Stage::Synced
            } else if self.write_next(&mut state) {
                continue;
            } else {
                // Also on the way to a sync: this connection may have to write the next batch.
                Stage::Written
            };
            state.waiting[next as usize].insert(id, waker.clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// The same for all that is appended, on a thread that must not or need not yield.
    pub fn block_until(&self, stage: Stage, insists: bool) {
        let position = self.appended();
        while self.poll((stage, position), insists, (NO_CONNECTION, Waker::noop())).is_pending() {
            std::thread::sleep(LOOK);
        }
    }

    /// Writes the next batch although nobody waits for it, unless one is under way.
    pub fn write_unasked(&self) {
        self.write_next(&mut self.state.lock());
    }

    /// Whether the writer got a batch. Only then was the lock released in between.
    fn write_next(&self, state: &mut MutexGuard<'_, State>) -> bool {
        let Some(writer) = self.writer.get().filter(|_| !state.is_writing) else { return false };
        let Some(batch) = state.batches.pop_front() else { return false };
        state.is_writing = true;
        MutexGuard::unlocked(state, || writer(self, batch));
        true
    }

    /// Whether a replay may read this generation.
    pub fn is_needed(&self, generation: u64) -> bool {
        generation >= self.state.lock().oldest
    }

    /// The batch that ends at this position is written, or not needed any more.
    pub fn written(&self, position: u64) {
        self.change_for(&[Stage::Written], |state| {
            self.reached[Stage::Written as usize].fetch_max(position, SeqCst);
            (state.is_writing, state.unwritable) = (false, None);
        });
    }

    /// A batch could not be written, and will be tried again.
    pub fn unwritable(&self, generation: u64, why: String) {
        self.change(|state| state.unwritable = (generation >= state.oldest).then_some(why));
    }

    /// For the thread that syncs: waits until somebody wants that, for `patience` at most. Unless nothing is left to sync, returns
    /// the position that is written and whether it is wanted.
    pub fn next_sync(&self, patience: Duration) -> Option<(u64, bool)> {
        let due = |state: &State| {
            let (written, synced) = (self.reached(Stage::Written), self.reached(Stage::Synced));
            (written > synced && state.spoiled.is_none()).then_some((written, state.wanted > synced))
        };
        let mut state = self.state.lock();
        if !matches!(due(&state), Some((_, true))) {
            self.to_sync.wait_for(&mut state, patience);
        }
        due(&state)
    }

    /// All up to a position is synced, unless an earlier sync has failed.
    pub fn synced(&self, position: u64) {
        self.change_for(&[Stage::Synced], |state| {
            if state.spoiled.is_none() {
                self.reached[Stage::Synced as usize].fetch_max(position, SeqCst);
            }
        });
    }

    /// The sync of a generation has failed.
    pub fn spoil(&self, generation: u64, why: String) {
        self.change(|state| {
            if generation >= state.oldest {
                state.spoiled = Some((generation, why));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    fn is_ready(journal: &Journal, stage: Stage, insists: bool) -> bool {
        journal.poll((stage, journal.appended()), insists, (1, Waker::noop())).is_ready()
    }

    fn begun() -> Journal {
        begun_with(Box::new(|journal, batch| journal.written(batch.end)))
    }

    fn begun_with(writer: Writer) -> Journal {
        let journal = Journal::default();
        journal.set_writer(writer);
        journal.rebased(Base { generation: 1, position: journal.begin(1, 7), bytes: 0 });
        journal.append(b"unit", &WriteSet::default());
        journal
    }

    #[test]
    fn a_connection_behind_a_slow_write_is_woken_to_write_all_that_has_gathered() {
        for stage in [Stage::Written, Stage::Synced] {
            let (sender, batches) = mpsc::channel();
            let journal = begun_with(Box::new(move |_, batch| sender.send(batch).unwrap()));
            assert!(!is_ready(&journal, stage, true));
            let (slow, woken) = (batches.try_recv().unwrap(), Arc::<Woken>::default());
            journal.append(b"mine", &WriteSet::default());
            let (goal, waker) = ((stage, journal.appended()), Waker::from(woken.clone()));
            assert!(journal.poll(goal, true, (2, &waker)).is_pending());
            journal.append(b", theirs", &WriteSet::default());
            journal.write_unasked();
            assert!(batches.try_recv().is_err(), "one at a time");
            journal.written(slow.end);
            assert!(woken.0.load(SeqCst));
            assert!(journal.poll(goal, true, (2, &waker)).is_pending());
            assert_eq!(batches.try_recv().unwrap().entries, b"mine, theirs");
        }
    }

    #[test]
    fn one_poll_writes_the_end_of_a_log_and_the_start_of_the_next() {
        let journal = begun();
        journal.begin(2, 7);
        assert!(is_ready(&journal, Stage::Written, true));
        assert_eq!(journal.sizes().buffered, 0);
    }

    #[test]
    fn a_sync_is_wanted_only_when_somebody_waits_for_it() {
        let journal = begun();
        let end = journal.appended();
        assert!(is_ready(&journal, Stage::Written, true));
        assert_eq!(journal.next_sync(Duration::ZERO), Some((end, false)));
        assert!(!is_ready(&journal, Stage::Synced, true));
        assert_eq!(journal.next_sync(Duration::ZERO), Some((end, true)));
        journal.synced(end);
        assert!(is_ready(&journal, Stage::Synced, true) && journal.is_on_disk(end));
        assert_eq!(journal.next_sync(Duration::ZERO), None);
    }

    #[test]
    fn after_a_failed_sync_nothing_counts_as_synced_until_there_is_a_newer_base() {
        let journal = begun();
        journal.write_unasked();
        journal.spoil(1, "EIO".into());
        journal.synced(journal.appended());
        assert!(!is_ready(&journal, Stage::Synced, true) && is_ready(&journal, Stage::Synced, false));
        let position = journal.begin(2, 7);
        journal.spoil(2, "EIO".into());
        journal.rebased(Base { generation: 2, position, bytes: 0 });
        assert!(journal.is_on_disk(position));
        assert_eq!(journal.failure().as_deref(), Some("EIO"), "the new log has failed too");
        journal.rebased(Base { generation: 3, position: journal.begin(3, 7), bytes: 0 });
        journal.spoil(2, "late".into());
        assert_eq!((journal.failure(), journal.is_needed(2)), (None, false));
    }
}
