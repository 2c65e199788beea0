//! The disk's budget: keeps room for the snapshots that free the log, so that a node's own files never fill its volume.
//!
//! ```text
//! watch: measure the volume ─ plan ┬ compaction: snapshots of all members, before the log has used their room
//!                                  ├ budget: writes that add data go on, wait for the compaction, or are refused
//!                                  ├ peers: other leaders hear that this node refuses growth
//!                                  └ the log's reserve and the length of its segments
//! ```

pub mod budget;
mod compaction;
mod peers;
mod plan;
pub(crate) mod watch;
