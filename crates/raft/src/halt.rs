//! Why a member stops before an entry, and keeps its log: the entry is of a newer version, or applying it panics.
//!
//! Either would happen to a new member too, and may happen to all members at once. So unlike a member that has failed, one that has
//! halted is not simply replaced. An entry that panics can be skipped; it is named by its checksum too, so that a mistyped index
//! skips nothing.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::RwLock;
use slotcast_base::id::GroupId;

use crate::machine::TooNew;
use crate::reads::lease::Lease;

thread_local! {
    /// Of the member whose entry this thread applies.
    static AT_STAKE: RefCell<Option<Lease>> = const { RefCell::new(None) };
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

/// For the panic hook. True: the panic only halts a member, so the hook must let it unwind.
///
/// That member's lease ends here, because unwinding frees the locks over half an entry, and reads may be waiting for them.
pub fn note_panic() -> bool {
    AT_STAKE.try_with(|lease| lease.borrow().as_ref().map(Lease::forfeit).is_some()).unwrap_or(false)
}

/// Runs `work` for the member with this lease; `None`: it has panicked, and nothing that it has touched may be used again.
pub(crate) fn contain<R>(lease: &Lease, work: impl FnOnce() -> R) -> Option<R> {
    AT_STAKE.set(Some(lease.clone()));
    let result = catch_unwind(AssertUnwindSafe(work));
    AT_STAKE.set(None);
    result.ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use slotcast_base::log_clock::Offsets;
    use tokio::time::Instant;

    use super::*;
    use crate::reads::lease::Backing;

    #[test]
    fn a_panic_ends_the_lease_before_it_unwinds_and_no_renewal_brings_it_back() {
        let (lease, now) = (Lease::default(), Instant::now());
        let backing = Backing::new(now, Duration::from_secs(60), Offsets { least: 0, most: 0 });
        lease.extend(backing);
        assert!(!note_panic() && contain(&lease, || lease.is_valid(now)) == Some(true));
        assert_eq!(contain(&lease, || (note_panic(), lease.is_revoked())), Some((true, true)));
        lease.revoke();
        lease.extend(backing);
        assert!(!lease.is_valid(now) && lease.until().is_none() && !note_panic());
    }
}
