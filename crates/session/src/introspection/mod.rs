//! What COMMAND prints of a row: details, documentation, a request's keys. The rows say it all; this only gives it
//! Redis's shapes, in both protocol versions. It doesn't know which rows there are (`session::table` does).

mod arguments;
pub mod categories;
pub(crate) mod details;
pub(crate) mod docs;
pub(crate) mod keys;
pub mod modules;
