//! Changes of who leads or belongs to a group.
//!
//! openraft's server metrics also carry the time of the leader's last message, and so change with every append. Neither the driver
//! nor openraft's own watcher of them reads that time.

use openraft::alias::WatchReceiverOf;
use openraft::metrics::RaftServerMetrics;

use crate::runtime::types::TypeConfig;

type Receiver = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Makes a member's server metrics wake their receivers only when more than that time has changed.
pub fn watch_roles(metrics: Receiver) -> Receiver {
    let mut seen = None;
    metrics.announce_only(move |metrics| {
        let memberships =
            (*metrics.membership_config.log_id(), *metrics.committed_membership_config.log_id());
        let roles = (metrics.vote, metrics.state, metrics.current_leader, memberships);
        seen.replace(roles) != Some(roles)
    });
    metrics
}
