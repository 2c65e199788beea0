//! What the tests of several crates share. Not a part of the server.

pub mod authority;
pub mod availability;
pub mod bad_disk;
pub mod client;
pub mod golden;
pub mod ports;
