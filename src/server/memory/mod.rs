//! The node's memory budget, and what a write meets when it is used up.

pub(crate) mod budget;
pub(crate) mod demand;
pub(crate) mod fit;
pub(crate) mod persistent;
pub(crate) mod policy;
pub(crate) mod pressure;
pub(crate) mod room;
pub(crate) mod volume;
