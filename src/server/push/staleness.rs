//! The bound on how out of date a tracking client's cache may be.

use std::time::Duration;

use slotcast_config::setting::Live;

/// The bound is at least so many rounds of housekeeping long: between two of them nothing is known.
const LOOKS: u32 = 4;

/// How long changes may be unknown.
pub fn bound(live: &Live) -> Duration {
    let bound = match live.replica_max_staleness {
        Duration::ZERO => live.cluster_node_timeout,
        bound => bound,
    };
    bound.max(live.upkeep_interval() * LOOKS)
}
