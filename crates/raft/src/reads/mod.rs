//! When a member may answer reads: the leader's lease, and the bound on a follower's staleness.

pub(crate) mod freshness;
pub mod lease;
