//! Why a member stops before an entry, and keeps its log: the entry is of a newer version, or applying it panics.
//!
//! Either would happen to a new member too, and may happen to all members at once. So unlike a member that has failed, one that has
//! halted is not simply replaced. An entry that panics can be skipped; it is named by its checksum too, so that a mistyped index
//! skips nothing.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::RwLock;
use slotcast_base::id::GroupId;

use crate::machine::TooNew;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Why a machine applies nothing more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// It waits for a newer version to be started on this node.
    TooNew(TooNew),
    /// Applying this entry has panicked.
    Panic {
        /// Its place in the log.
        index: u64,
        /// Of its bytes.
        checksum: u32,
    },
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Halt::TooNew(why) => why.fmt(f),
            Halt::Panic { index, .. } => write!(f, "applying entry {index} has panicked"),
        }
    }
}

impl std::error::Error for Halt {}

/// The entries that members on this node leave out: their groups, indexes and checksums.
#[derive(Default)]
pub(crate) struct Skips(pub RwLock<BTreeSet<(GroupId, u64, u32)>>);

impl Skips {
    /// Whether an entry is left out.
    pub fn contain(&self, group: GroupId, index: u64, bytes: &[u8]) -> bool {
        let skips = self.0.read();
        let mut named = skips.range((group, index, 0)..=(group, index, u32::MAX));
        named.any(|(.., checksum)| *checksum == crc32c::crc32c(bytes))
    }
}

/// The halt at an entry that has panicked.
pub(crate) fn panic_at(index: u64, bytes: &[u8]) -> Halt {
    Halt::Panic { index, checksum: crc32c::crc32c(bytes) }
}

/// Whether a panic on this thread now only halts a member. A panic hook that ends the process must let it unwind.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `work`; `None`: it has panicked, and nothing that it has touched may be used again.
pub(crate) fn contain<R>(work: impl FnOnce() -> R) -> Option<R> {
    IS_CONTAINED.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(false);
    result.ok()
}
