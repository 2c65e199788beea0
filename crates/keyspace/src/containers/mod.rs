//! The data structures that the value types are built from.

pub(crate) mod agenda;
pub(crate) mod allocation;
pub(crate) mod cell;
mod counts;
pub(crate) mod index;
pub(crate) mod numbers;
pub(crate) mod packed;
pub(crate) mod paged;
pub(crate) mod ranking;
pub(crate) mod scored;
pub(crate) mod table;
pub(crate) mod text;
