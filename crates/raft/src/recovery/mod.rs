//! Coming back: after a restart, after a power loss, and without a majority.

pub(crate) mod abandoned;
pub mod continuity;
pub(crate) mod doubt;
pub(crate) mod era;
pub mod heir;
pub(crate) mod recovering;
pub(crate) mod restore;
pub mod salvage;
pub(crate) mod witness;
