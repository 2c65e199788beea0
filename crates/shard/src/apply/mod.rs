//! The shard's state machine: committed entries and snapshots into the keyspace.

mod effort;
pub(crate) mod lookahead;
pub mod machine;
mod snapshot;
