//! What a node finds wrong with itself, and the verdict that CLUSTER HEALTH, the metrics and the console share.
//!
//! Nothing here touches a disk. `node/health/` measures in the background and leaves its results in [`readings`].

pub mod connections;
pub mod findings;
pub mod readings;
mod single;
pub(crate) mod slot_bytes;
pub mod verdict;
