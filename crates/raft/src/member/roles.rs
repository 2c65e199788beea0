//! Waits for a change of who leads or belongs to a group.
//!
//! openraft's server metrics also carry the time of the leader's last message, and so change with every append.

use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use slotcast_base::id::MemberId;

use crate::runtime::types::{LogId, TypeConfig, Vote};

type Receiver = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// A member's server metrics, without that time.
pub struct Roles {
    metrics: Receiver,
    seen: Option<Seen>,
}

#[derive(Clone, Copy, PartialEq)]
struct Seen {
    vote: Vote,
    state: ServerState,
    leader: Option<MemberId>,
    membership: Option<LogId>,
    committed_membership: Option<LogId>,
}

impl Roles {
    /// The first metrics count as a change.
    pub fn new(metrics: Receiver) -> Roles {
        Roles { metrics, seen: None }
    }

    /// Waits for the next change; false: the member has stopped.
    pub async fn changed(&mut self) -> bool {
        while self.metrics.changed().await.is_ok() {
            let metrics = self.metrics.borrow_watched();
            let seen = Seen {
                vote: metrics.vote,
                state: metrics.state,
                leader: metrics.current_leader,
                membership: *metrics.membership_config.log_id(),
                committed_membership: *metrics.committed_membership_config.log_id(),
            };
            if self.seen.replace(seen) != Some(seen) {
                return true;
            }
        }
        false
    }
}
