//! JSON documents. Start from [`root::Document`] and [`node::Node`]; `docs/internals/documents.md` has the layout and the
//! stored format. Nothing here knows paths or commands.

pub mod builder;
mod change;
mod entry;
pub mod limits;
mod names;
pub mod node;
mod packer;
pub mod parse;
mod parts;
mod relocation;
pub mod root;
mod rope;
pub mod scalar;
pub mod text;

#[cfg(test)]
mod tests;
