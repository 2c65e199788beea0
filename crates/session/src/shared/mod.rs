//! What all sessions of a node share.

pub(crate) mod client_line;
pub mod clients;
pub(crate) mod copies;
pub mod holdings;
mod pause;
pub mod proposed;
pub mod saves;
