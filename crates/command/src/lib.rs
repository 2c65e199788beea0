//! The commands on data: one family a file, one row a command, beside its function and its tests.
//!
//! A row ([`spec::Command`]) says everything about a command that others need: arity, flags, where its keys are, its
//! documentation, and the function with its permission (`Run::Read` sees `&Locked`, `Run::Write` `&mut Locked`).
//! Arity check, routing, COMMAND, COMMAND DOCS, COMMAND GETKEYS and the table in docs/reference/commands.md read the rows; so adding a
//! command touches one place.
//!
//! A command's function is deterministic: its time and randomness come from `Locked`. It doesn't know of sessions,
//! connections, shards, the log or tracking.
//!
//! A part of the slotcast server, without a stable API.

pub mod access;
pub mod allocation;
pub mod argument;
pub mod blocking;
mod bloom;
pub mod dialect;
pub mod error;
pub mod execute;
mod hash;
pub mod implied_read;
pub mod import;
mod iteration;
mod journaling;
pub mod json;
pub mod keys;
mod known;
mod list;
pub mod lookup;
pub mod moment;
pub mod needs;
pub mod reply_limit;
pub mod script;
mod set;
mod sorted_set;
pub mod spec;
pub mod stream;
pub mod string;
pub mod table;
pub mod unbatched;
pub mod vacancy;
