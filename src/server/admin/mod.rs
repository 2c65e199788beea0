//! What operators ask of a node: metrics, health, backups.

pub(crate) mod backup;
pub(crate) mod examining;
pub(crate) mod scraping;
pub(crate) mod skipping;
