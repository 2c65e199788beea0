//! Lua as scripts know it from Redis: an interpreter with nothing in it that reaches the machine, and the libraries that
//! Redis adds.
//!
//! A thread keeps one interpreter and uses it for all scripts, as making one takes twenty times as long as running a short
//! script. So whatever scripts share cannot be changed by them (`sandbox.lua`).
//!
//! It doesn't know commands or keys: whoever runs a script gives it a function that answers `redis.call`.
//!
//! A part of the slotcast server, without a stable API.

mod bits;
mod budget;
mod convert;
mod direct;
mod heard;
pub mod interpreter;
mod json;
pub mod libraries;
mod messagepack;
mod numbers;
mod packing;
mod pattern;
pub mod script;
pub mod sources;

/// The stack of a thread that runs scripts: values within values are read and written by functions that call themselves, up to
/// a thousand times. Only what is used of it takes memory.
pub const STACK: usize = 32 << 20;
