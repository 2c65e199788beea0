//! What all sessions of a node share.

pub mod allocator;
pub(crate) mod client_filter;
pub(crate) mod client_line;
pub mod clients;
pub(crate) mod copies;
pub mod holdings;
pub mod imports;
pub mod listings;
mod majorities;
pub mod near_cache;
pub mod outage;
mod pause;
mod per_view;
pub mod proposed;
pub mod saves;
pub mod serving;
