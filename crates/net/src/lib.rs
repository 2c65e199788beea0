//! The network below the protocols: [`tls`] for clients and nodes, and the [`bus`] between nodes.
//!
//! A part of the slotcast server, without a stable API.

pub mod bus;
pub mod local;
pub mod tls;
