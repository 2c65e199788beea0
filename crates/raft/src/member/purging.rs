//! Has new members begin with a snapshot, where the log holds much that the state no longer does.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::group::Group;

/// The driver purges within two of its looks. If it takes longer than this, a new member may get the log after all.
const PATIENCE: Duration = Duration::from_secs(2);
/// Between two checks whether it has.
const PACE: Duration = Duration::from_millis(10);

impl Group {
    /// Purges the first entry of this member's log, so that a follower without any gets a snapshot. Other followers notice nothing.
    pub async fn purge_first_entry(&self) {
        self.0.outside.must_purge.store(true, Ordering::Relaxed);
        let until = Instant::now() + PATIENCE;
        while self.0.raft.metrics().borrow_watched().purged.is_none() && Instant::now() < until {
            sleep(PACE).await;
        }
    }
}
