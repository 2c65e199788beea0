//! The `JSON.*` commands. `rows` lists them; a [`path`] finds the values that a request is about.
//!
//! A write first makes a `plan` of its edits and checks the limits, so a refused request changes nothing. Whether it is
//! refused depends only on content, never on the protocol or on how a replica has laid out the document.

mod answer;
mod array;
pub(crate) mod dialect;
mod error;
mod get;
mod growth;
mod inspect;
mod merge;
mod mset;
mod number;
mod operand;
pub mod path;
mod plan;
mod relocation;
mod remove;
pub(crate) mod rows;
mod searches;
pub mod semantics;
mod set;
#[cfg(test)]
mod tests;
mod update;
