//! A member's log and snapshots, as openraft sees them and as they are kept.

pub(crate) mod applier;
pub mod attempts;
pub(crate) mod kept;
mod loading;
pub(crate) mod log_store;
pub(crate) mod memory_log;
pub(crate) mod pending;
pub(crate) mod pulling;
mod records;
pub(crate) mod retention;
pub(crate) mod saving;
pub mod shrinking;
pub(crate) mod snapshot_file;
pub(crate) mod state_machine;
