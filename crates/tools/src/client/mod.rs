//! The binary's own blocking client, for imports and the operator's commands. It knows nothing of how a node works.
//!
//! Start from [`target::Target`], which is a URL with its login, and [`nodes::Nodes`], which finds the rest of a cluster from there.

pub mod connection;
pub mod dialect;
pub mod failure;
pub mod large;
pub mod listing;
pub mod memory;
pub mod nodes;
pub mod reading;
pub mod reply;
pub mod sentinel;
pub mod server_error;
pub mod target;
mod tls;
pub mod transfer;
