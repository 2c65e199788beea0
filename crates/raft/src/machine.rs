//! What a group replicates into.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::log_clock::LogClock;
use slotcast_base::shrinkage::Reading;

use crate::recovery::continuity::Continuity;
use crate::workers::{Work, Workers};

/// Bytes in one snapshot chunk, at most; a machine cuts its snapshot into pieces of this size or less.
pub const MAX_SNAPSHOT_CHUNK: usize = 1 << 20;

/// What the proposing node hands to its own apply beside the bytes; never serialised.
pub type Local = Arc<dyn Any + Send + Sync>;

/// A machine's state at one moment, as chunks of at most [`MAX_SNAPSHOT_CHUNK`] bytes; after an error nothing more
/// comes. Dropping it before its end costs nothing.
/// Its `size_hint` tells how many chunks' worth of memory it holds. Applying may wait until that is pulled.
pub type Cut = Box<dyn Iterator<Item = Result<Bytes, CutLost>> + Send>;

/// Makes empty states to stage snapshots in.
pub type Stager = Arc<dyn Fn() -> Box<dyn Staged> + Send + Sync>;

/// Estimates the bytes of a snapshot that began now, rather too high than too low. It never waits.
pub type Sizer = Box<dyn Fn() -> u64 + Send + Sync>;

/// Reads the memory that a state takes. It never waits.
pub type Gauge = Box<dyn Fn() -> Reading + Send + Sync>;

/// A replicated state machine: the same entries in the same order make the same state on every member.
pub trait Machine: Send + 'static {
    /// Applies the committed entry at `index`. Deterministic in `bytes`; it cannot fail, wait, or read a clock.
    /// `local` is there only on the node that proposed the entry (and only if it has not restarted since); it may
    /// decide who is answered, never what the state becomes. `Err`: the entry is of a newer version. The member then stops
    /// ([`crate::state::GroupState::halted`]); nothing is applied or read any more.
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew>;

    /// Applies committed entries of one term from `first` on, when a member comes back: nobody waits for them, and nobody reads
    /// between them. The state must be the same as if each had been applied by itself.
    fn replay(&mut self, first: u64, term: u64, entries: &[&[u8]]) -> Result<(), TooNew> {
        apply_each(self, first, term, entries)
    }

    /// The last entry that it has applied as a whole, if it keeps count: where in a [replay](Machine::replay) it has panicked.
    fn last_applied(&self) -> Option<u64> {
        None
    }

    /// The clock that its entries are stamped by, if they have times: the group keeps it with a majority's clocks.
    fn clock(&self) -> Option<Arc<LogClock>> {
        None
    }

    /// Its proof that the log continues what clients have seen. Only a machine that shows them log indexes needs any.
    fn continuity(&self) -> Continuity {
        Continuity::proven()
    }

    /// The entry at `index` is the first of another era: entries that were acknowledged may be missing before it.
    fn begin_era(&mut self, _index: u64) {}

    /// In a salvage: so many entries are missing before the next one; 0: a part of the snapshot is.
    fn note_gap(&mut self, _missing: u64) {}

    /// An entry is left out here, as an operator has asked.
    fn note_skip(&mut self, _entry: &[u8]) {}

    /// The threads on which it is called, and its cuts and staged states. By default Raft's own tasks do that: then every call
    /// must be short, and a panic is not [contained](crate::halt).
    fn workers(&self) -> Workers {
        Workers::default()
    }

    /// The state as it is now; it must return at once. Later applies, which may run beside the cut's `next`, must not show in it.
    /// Earlier cuts may still be running. `None`: there is none now, ask again later.
    fn snapshot(&mut self) -> Option<Cut>;

    /// The same for a consumer that writes to a disk. The cut is lost once applying has waited for so long, and little was pulled.
    fn snapshot_within(&mut self, _patience: Duration) -> Option<Cut> {
        self.snapshot()
    }

    /// `None`: its snapshots are small, and about as long as the last one.
    fn sizer(&self) -> Option<Sizer> {
        None
    }

    /// `None`: its state takes too little memory for a snapshot to be due when it shrinks.
    fn gauge(&self) -> Option<Gauge> {
        None
    }

    /// What makes the states in which snapshots from elsewhere are put together. It outlives the borrow: chunks come
    /// in while entries are applied.
    fn stager(&self) -> Stager;

    /// Gives its state up for a snapshot that [needs the room](Staged::needs_room). Nothing is applied or cut until a snapshot is
    /// installed. The work that it returns frees the memory.
    fn vacate(&mut self) -> Work {
        Box::new(|| {})
    }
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
    /// Takes the next chunk in, while entries are applied.
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError>;

    /// Once it is too large to grow on beside the machine's state: the index of an entry that it covers.
    /// A member without files gives its state up only if its log lacks that entry.
    fn needs_room(&self) -> Option<u64> {
        None
    }

    /// Replaces the machine's whole state; called between two applies. On an error the member stops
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
            "its log holds {}, which a newer version of slotcast has written: upgrade this node. The replica goes on then; \
             until that it is not used",
            self.0
        )
    }
}

impl std::error::Error for TooNew {}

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
