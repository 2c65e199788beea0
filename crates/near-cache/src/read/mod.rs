//! Reads that miss: fetched from the cluster, or loaded by the application.

pub(crate) mod fetching;
pub(crate) mod flights;
pub(crate) mod lease;
pub mod loading;
mod slot_versions;
