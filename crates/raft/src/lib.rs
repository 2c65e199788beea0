//! Raft groups: a replicated log under a [`machine::Machine`] of the caller's.
//!
//! The only room that names openraft. The rest of the server sees a [`group::Group`] handle, a
//! [`machine::Machine`] trait, bytes and member ids, so that openraft (an alpha that changes its API every few
//! weeks) can be upgraded, or replaced, here alone.
//!
//! Deliberately unknown here: slots, keys, requests, what the bytes of a proposal mean.
//!
//! A part of the slotcast server, without a stable API.

mod format;
pub mod group;
pub mod groups;
pub mod halt;
pub mod machine;
pub mod member;
pub mod proposal;
pub mod reads;
pub mod recovery;
mod rpc;
mod runtime;
pub mod space;
pub mod state;
pub mod storage;
pub mod wal;
pub mod workers;

/// What the log lines of the Raft library itself are marked with; it tells every step, so a log filter wants to
/// treat them apart.
pub const LOG_TARGET: &str = "openraft";
