//! How records lie in memory, and how their bytes are counted and freed.

pub mod discard;
pub(crate) mod hint;
pub mod occupancy;
pub mod record;
pub mod slot;
mod spares;
pub mod totals;
