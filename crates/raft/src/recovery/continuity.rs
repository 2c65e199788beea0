//! Whether a member's log is known to continue what clients have seen; an addition to Raft.
//!
//! When the directories of all members are put back from a backup, no disk and no witness can tell that from a restart, and log
//! indexes are used a second time. Only a process that has kept running can. So a member starts without proof of continuity, and
//! gets it from a leader or a follower that has it, or from its machine, which has begun a history that no client can know.
//!
//! A leader without proof serves reads and writes, but confirms nobody's freshness, its own included. So a
//! [grant](crate::reads::freshness::FreshnessGrant) is a leader's proof, and a follower's comes with its
//! [promise](crate::reads::lease::Promise).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One member's proof, shared with its machine. It is never lost while the member runs.
#[derive(Clone, Debug, Default)]
pub struct Continuity(Arc<AtomicBool>);

impl Continuity {
    /// For a machine whose log indexes mean nothing to clients.
    pub fn proven() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }

    /// Whether the member has proof.
    pub fn is_proven(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// It has from now on.
    pub fn prove(&self) {
        // Called for every append: a store each time would take the cache line from the threads that read it.
        if !self.is_proven() {
            self.0.store(true, Ordering::Release);
        }
    }
}
