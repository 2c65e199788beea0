//! The journal: a single node's append-only log (`appendonly yes`), as far as it is in memory.
//!
//! A write is noted as the request that made it, with its time and seed, so replaying it has the same result, as applying a Raft
//! entry has. The files, and the threads that write them, are the node's.

pub mod entry;
mod last_writes;
pub mod queue;
pub mod unit;
