//! The commands on JSON documents.

pub mod path;
