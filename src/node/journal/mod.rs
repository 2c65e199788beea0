//! The files of a single node's [journal](slotcast_keyspace::journal): a snapshot, its *base*, and the logs of the writes since.

pub mod export;
pub mod folder;
mod frame;
pub mod replay;
pub mod rewrite;
pub mod shrinking;
pub mod upkeep;
pub mod writer;
