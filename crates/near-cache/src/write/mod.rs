//! Writes that arrive later: at the cluster after an outage, at the application's source behind the cache.

pub mod recovering;
pub mod recovery;
pub mod write_behind;
