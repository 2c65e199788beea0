//! The network: sockets, connections, and a small cluster client.

pub(crate) mod breaker;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod gate;
pub(crate) mod outages;
pub(crate) mod probe;
pub(crate) mod socket;
pub(crate) mod stream;
