//! The data structures that the value types are built from.

mod counts;
pub(crate) mod index;
pub(crate) mod packed;
pub(crate) mod paged;
pub(crate) mod ranking;
pub(crate) mod table;
pub(crate) mod text;
