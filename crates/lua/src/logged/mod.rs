//! Scripts in log entries of versions up to 4, which every replica executes under a budget of instructions.
//!
//! **Invariant: nothing here changes what a script does or is charged.** An entry must replay as it did when it was written,
//! and must end at the same instruction on a node of an older release. The instructions of `sandbox.lua` count too, so that
//! file is frozen. The same holds for what `messagepack`, `packing` and `pattern` do and charge.

mod bits;
mod budget;
mod convert;
mod direct;
mod heard;
mod host;
pub mod interpreter;
mod json;
pub(crate) mod metadata;
mod numbers;
mod strings;
