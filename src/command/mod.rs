//! The commands on data: one family a file, one row a command, beside its function and its tests.
//!
//! A row ([`spec::Command`]) says everything about a command that others need: arity, flags, where its keys are, its
//! documentation, and the function with its permission (`Run::Read` sees `&Locked`, `Run::Write` `&mut Locked`).
//! Arity check, routing, COMMAND, COMMAND DOCS, COMMAND GETKEYS and the README's table read the rows; so adding a
//! command touches one place.
//!
//! A command's function is deterministic: its time and randomness come from `Locked`. It doesn't know of sessions,
//! connections, shards, the log or tracking.

pub mod argument;
pub mod awaited;
pub mod bitmap;
pub mod blocking;
pub mod comparison;
pub mod databases;
pub mod draw;
pub mod dump;
pub mod error;
pub mod execute;
pub mod expire;
pub mod function;
pub mod geo;
pub mod geohash;
pub mod hash;
pub mod hash_all;
pub mod hash_expire;
pub mod hyperloglog;
pub mod keys;
mod known;
pub mod lcs;
pub mod list;
pub mod long_double;
pub mod lookup;
pub mod needs;
pub mod object;
pub mod permit;
pub mod reply_limit;
pub mod rights;
pub mod scan;
pub mod scan_options;
pub mod scan_order;
pub mod script;
pub mod set;
pub mod set_algebra;
pub mod sort;
pub mod sort_options;
pub mod sorted_set;
pub mod sorted_set_algebra;
pub mod sorted_set_range;
pub mod spec;
pub mod stream;
pub mod stream_group;
pub mod stream_info;
pub mod stream_removal;
pub mod string;
pub mod string_compare;
pub mod string_increx;
pub mod string_number;
pub mod string_set;
pub mod table;
