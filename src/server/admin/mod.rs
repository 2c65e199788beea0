//! What operators ask of a node: metrics, health, backups, near caches.

pub(crate) mod backup;
pub mod caches;
pub(crate) mod examining;
pub(crate) mod scraping;
pub(crate) mod skipping;
