//! Slot migration, as the logs of the source shard and the target shard record it.

mod arrival;
pub mod departure;
pub mod ownership;
mod repair;
pub(crate) mod spanning;
pub mod transfer;
