//! JSONPath and legacy paths: one grammar, and its evaluation on a document. Start at [`query::Path`].
//!
//! Writes evaluate their paths on every replica, so the grammar, the order of matches and the budget are part of the log's format.

mod budget;
mod comparison;
pub mod error;
mod evaluation;
pub mod matches;
mod parser;
mod pattern;
pub mod query;
mod scanner;
mod syntax;
pub(super) mod valkey;
