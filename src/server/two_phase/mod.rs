//! Transactions and commands across shards, on the nodes that drive them (docs/internals/transactions.md).
//!
//! The client's node makes a [`plan`], and is its [`coordinator`]. Each shard's leader sees to the [`recovery`] of what a coordinator
//! has left. What the steps do is in [`slotcast_shard::two_phase`].

pub mod coordinator;
mod counting;
pub mod gathering;
pub mod plan;
pub mod recovery;
mod sending;
