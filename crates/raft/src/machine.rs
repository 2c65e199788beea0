//! What a group replicates into.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::log_clock::LogClock;

/// Bytes in one snapshot chunk, at most; a machine cuts its snapshot into pieces of this size or less.
pub const MAX_SNAPSHOT_CHUNK: usize = 1 << 20;

/// What the proposing node hands to its own apply beside the bytes; never serialised.
pub type Local = Arc<dyn Any + Send + Sync>;

/// A machine's state at one moment, as chunks of at most [`MAX_SNAPSHOT_CHUNK`] bytes; after an error nothing more
/// comes. An empty one: not now, an entry is being applied on another thread. Dropping it before its end costs nothing.
/// Its `size_hint` counts the chunks that are made already and wait in memory.
pub type Cut = Box<dyn Iterator<Item = Result<Bytes, CutLost>> + Send>;

/// Makes empty states to stage snapshots in.
pub type Stager = Arc<dyn Fn() -> Box<dyn Staged> + Send + Sync>;

/// A replicated state machine: the same entries in the same order make the same state on every member.
pub trait Machine: Send + 'static {
    /// Applies the committed entry at `index`. Deterministic in `bytes`; it cannot fail, wait, or read a clock.
    /// `local` is there only on the node that proposed the entry (and only if it has not restarted since); it may
    /// decide who is answered, never what the state becomes. `Err`: the entry is of a newer version. The member then stops
    /// ([`crate::state::GroupState::outdated`]); nothing is applied or read any more.
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew>;

    /// Applies committed entries of one term from `first` on, when a member comes back: nobody waits for them, and nobody reads
    /// between them. The state must be the same as if each had been applied by itself.
    fn replay(&mut self, first: u64, term: u64, entries: &[&[u8]]) -> Result<(), TooNew> {
        apply_each(self, first, term, entries)
    }

    /// The clock that its entries are stamped by, if they have times: the group keeps it with a majority's clocks.
    fn clock(&self) -> Option<Arc<LogClock>> {
        None
    }

    /// The entry at `index` is the first of another era: entries that were acknowledged may be missing before it.
    fn begin_era(&mut self, _index: u64) {}

    /// Whether applying this entry may hold its thread up for longer than a heartbeat can wait. It is applied on another one
    /// then. Asked of every entry, so it must be quick.
    fn may_take_long(&self, _bytes: &Bytes, _local: Option<&Local>) -> bool {
        false
    }

    /// The state as it is now; it must return at once. Later applies must not show in it. Each `next` is called on
    /// the raft thread, between applies, and must be short (about half a millisecond). `None`: an earlier cut is
    /// still being pulled, ask again later.
    fn snapshot(&mut self) -> Option<Cut>;

    /// What makes the states in which snapshots from elsewhere are put together. It outlives the borrow: chunks come
    /// in while entries are applied.
    fn stager(&self) -> Stager;
}

/// [`Machine::replay`], one entry after the other.
pub fn apply_each<M: Machine + ?Sized>(
    machine: &mut M,
    first: u64,
    term: u64,
    entries: &[&[u8]],
) -> Result<(), TooNew> {
    (first..)
        .zip(entries)
        .try_for_each(|(index, entry)| machine.apply(index, term, &Bytes::copy_from_slice(entry), None))
}

/// A state that is being put together from a snapshot's chunks, to replace that of the machine it was made by.
pub trait Staged: Send {
    /// Takes the next chunk in; must be short, since it runs on the raft thread.
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError>;

    /// Replaces the machine's whole state; called between two applies, and short too. On an error the member stops
    /// ([`crate::state::GroupState::failed`]) and must be replaced by a new one.
    fn install(self: Box<Self>) -> Result<(), InstallError>;
}

/// What in an entry this version does not understand, in words. A newer one has written it, so nothing may be left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TooNew(pub String);

impl fmt::Display for TooNew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "its log holds {}, which a newer version of slotcast has written: upgrade this node. The copy goes on then; \
             until that it is not used",
            self.0
        )
    }
}

impl std::error::Error for TooNew {}

/// Chunks that wait in a cut and are taken along with the next.
const MAX_WAITING: usize = 16;
/// Between two looks whether the machine is still busy.
const BUSY_PAUSE: Duration = Duration::from_millis(1);

/// As [`pull`], with the chunks that wait behind it: a cut that is pulled more slowly than the state changes holds ever more of
/// them. Empty: that was all.
pub async fn pull_all(cut: &mut Cut, pause: Duration) -> Result<Vec<Bytes>, CutLost> {
    let Some(first) = pull(cut, pause).await else { return Ok(Vec::new()) };
    // And one more, so that the cut gets on.
    let more = match cut.size_hint().0 {
        0 => 0,
        waiting => (waiting + 1).min(MAX_WAITING),
    };
    let mut chunks = vec![first?];
    for chunk in cut.take(more) {
        chunks.extend(Some(chunk?).filter(|chunk| !chunk.is_empty()));
    }
    Ok(chunks)
}

/// The next chunk of a cut, after a pause (without one: after the thread's other tasks have run). A cut is pulled on the
/// raft thread, which carries heartbeats and applies entries: so it is pulled in short slices, and the thread is to be
/// free for longer than they take.
pub async fn pull(cut: &mut Cut, mut pause: Duration) -> Option<Result<Bytes, CutLost>> {
    loop {
        match pause.is_zero() {
            true => tokio::task::yield_now().await,
            false => tokio::time::sleep(pause).await,
        }
        match cut.next() {
            Some(Ok(chunk)) if chunk.is_empty() => pause = BUSY_PAUSE,
            next => return next,
        }
    }
}

/// Stages small states: keeps all chunks and has `install` take them at once.
pub fn gathering(
    install: impl Fn(Vec<Bytes>) -> Result<(), InstallError> + Clone + Send + Sync + 'static,
) -> Stager {
    Arc::new(move || Box::new(Gathered { chunks: Vec::new(), install: install.clone() }))
}

struct Gathered<F> {
    chunks: Vec<Bytes>,
    install: F,
}

impl<F: Fn(Vec<Bytes>) -> Result<(), InstallError> + Send> Staged for Gathered<F> {
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError> {
        self.chunks.push(chunk.clone());
        Ok(())
    }

    fn install(self: Box<Self>) -> Result<(), InstallError> {
        (self.install)(self.chunks)
    }
}

/// Why a cut ended before its end; another can be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutLost(pub &'static str);

impl fmt::Display for CutLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the snapshot was given up: {}", self.0)
    }
}

impl std::error::Error for CutLost {}

/// Why a snapshot cannot be installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallError(pub String);

impl fmt::Display for InstallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the snapshot cannot be installed: {}", self.0)
    }
}

impl std::error::Error for InstallError {}
