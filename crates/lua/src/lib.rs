//! Lua as scripts know it from Redis: an interpreter with nothing in it that reaches the machine, and the libraries that
//! Redis adds.
//!
//! Start from [`script::run`]. The crate doesn't know commands or keys: the caller passes a function that answers
//! `redis.call`. [`logged`] replays the scripts in log entries of versions up to 4.
//!
//! A part of the slotcast server, without a stable API.

mod engine;
pub mod flags;
pub mod libraries;
pub mod logged;
mod messagepack;
mod meter;
mod packing;
mod pattern;
pub mod program;
pub mod script;
pub mod sources;

/// The stack of a thread that runs scripts: values within values are read and written by functions that call themselves, some
/// thousand times. Only what is used of it takes memory.
pub const STACK: usize = 32 << 20;
