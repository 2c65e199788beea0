//! The interpreter that runs a script once, and the functions that scripts find in it.
//!
//! A thread keeps one interpreter for all scripts, as making one takes far longer than running a short script. So
//! scripts cannot change what they share (`sandbox.lua`), and what belongs to one of them is in `running::Running`.
//!
//! The functions work on Lua's own stack. mlua's way is safe for any use, but makes a reference for each value and a protected
//! call for each allocation, which would be most of what a short script costs.
//!
//! # Safety argument
//! - Lua raises an error by a jump over the frames in between. So where one of its functions may raise one (it allocates, or
//!   runs Lua), no frame up to the protected call holds anything that has to be dropped. Buffers belong to `Running`.
//! - Lua code runs only within `Running::lend`, so `running()` finds a live value.
//! - A C function has twenty free places on the stack; one that needs more, or calls itself, asks for them.
//! - The bytes of a Lua string stay where they are while it is on the stack, or in a table or upvalue that is in use.
//!
//! "SAFETY: see the module" refers to these four rules. The tests are those of `script`.

#![allow(unsafe_code)]

mod base;
mod bridge;
pub mod interpreter;
mod json;
mod numbers;
mod redis;
mod replies;
pub mod running;
mod stack;
mod strings;
mod unpacking;
pub mod valkey;
