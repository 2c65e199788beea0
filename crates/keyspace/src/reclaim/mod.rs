//! Choosing what to remove: expired keys, and victims of eviction.

pub mod deadlines;
pub mod eviction;
pub mod expiry;
mod ghosts;
pub(crate) mod last_use;
pub mod sample;
pub mod shared_uses;
mod sweep;
pub mod tokens;
pub mod uses;
pub mod write_behind;
