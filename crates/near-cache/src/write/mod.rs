//! Writes that arrive later: at the cluster with their batch or after an outage, at the application's source behind the cache.

pub mod batch;
pub mod cancellation;
pub(crate) mod closing;
pub mod fence;
pub mod immediate;
pub mod newest;
pub mod recovering;
pub mod recovery;
pub mod tokens;
pub mod turns;
pub mod write_behind;
