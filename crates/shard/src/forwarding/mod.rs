//! Requests that come to any node, and are carried to their shard's leader (docs/internals/forwarding.md).
//!
//! The node with the connection is the *sender*. It keeps each write batch until its own replica has applied it, and sends it again
//! whenever it is in doubt: a [`tag`] sees to it that only the first that reaches the log counts. Nothing here knows the bus.

pub mod answered;
pub mod errand;
pub mod fetching;
pub mod fields;
pub mod kept;
pub mod messages;
pub mod outbound;
pub mod outcome;
pub mod queue_update;
pub mod span;
pub mod tag;
pub mod tracked;
pub mod trailing;
