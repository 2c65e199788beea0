//! A shard's proposer and state machine in real Raft groups.

#[allow(dead_code)] // the raft crate's tests need all of it
#[path = "../../../raft/tests/raft/cluster.rs"]
mod cluster;
mod proposer;
mod snapshots;
