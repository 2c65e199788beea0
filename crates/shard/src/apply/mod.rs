//! The shard's state machine: committed entries and snapshots into the keyspace.

mod answering;
mod delivery;
pub(crate) mod entry;
mod forwarded;
pub(crate) mod lookahead;
pub mod machine;
pub mod replica;
pub mod samples;
pub mod sizes;
mod snapshot;
mod two_phase;
mod units;
