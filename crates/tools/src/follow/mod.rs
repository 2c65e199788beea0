//! `slotcast follow`: copies a running Redis or Valkey, and then follows its writes.
//!
//! The tool keeps nothing that matters. Each shard of the target records, with every batch, how far it has come: see [`target`].

pub mod by_scan;
pub mod compare;
pub mod cutover;
pub mod dialect;
pub mod history;
pub mod judge;
mod keys;
mod leaders;
pub mod libraries;
mod output_limit;
pub mod preflight;
pub mod progress;
pub mod psync;
pub mod put_back;
pub mod rewrite;
pub(crate) mod room;
pub mod settings;
pub mod shards;
pub mod source;
pub mod standing;
pub mod target;
