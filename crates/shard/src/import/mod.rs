//! A live import from another server: the IMPORT command, on a single node and at apply alike. See docs/internals/import.md.

pub mod batch;
mod directive;
mod lifecycle;
