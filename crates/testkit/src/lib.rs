//! What the tests of several crates share. Not a part of the server.

pub mod authority;
pub mod availability;
pub mod bad_disk;
pub mod client;
pub mod cluster;
pub mod faketime;
pub mod golden;
pub mod node;
pub mod poll;
pub mod ports;
pub mod proxy;
pub mod server;
pub mod usage;
