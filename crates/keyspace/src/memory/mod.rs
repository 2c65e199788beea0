//! How records lie in memory, and how their bytes are counted, moved and freed.

pub mod discard;
pub(crate) mod hint;
pub mod loose;
pub mod occupancy;
pub mod record;
pub mod relocation;
pub mod slot;
mod spares;
pub mod totals;
