//! The commands about a connection or the node, one family a file.

pub(crate) mod acl;
pub mod client;
pub mod client_tracking;
pub mod config;
pub mod connection;
pub mod debug;
pub(crate) mod import;
pub(crate) mod invalidations;
pub(crate) mod keystats;
pub(crate) mod latency;
pub mod log_stream;
pub(crate) mod multi;
pub(crate) mod persistence;
pub mod pubsub;
pub(crate) mod server;
pub(crate) mod slowlog;
