//! What operators ask of a node: metrics, health, backups, near caches; and the Sentinel port.

mod abandoning;
pub mod all_nodes;
pub(crate) mod backup;
pub mod caches;
pub(crate) mod examining;
pub(crate) mod health;
pub(crate) mod key_counts;
pub(crate) mod merging;
pub(crate) mod refusals;
pub(crate) mod scraping;
pub(crate) mod sentinel;
pub(crate) mod settings_report;
pub(crate) mod skipping;
pub(crate) mod topology_changes;
