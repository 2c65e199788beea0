//! Raft's calls between members, outgoing and incoming, over the bus.

pub(crate) mod client;
pub(crate) mod inbox;
pub(crate) mod network;
mod pipeline;
pub(crate) mod quorum;
mod staging;
