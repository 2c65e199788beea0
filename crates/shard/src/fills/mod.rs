//! Early fills (`fill-ack leader`): a leader acknowledges a SET of an absent key before it is replicated.
//!
//! A fill that is lost looks like an eviction. `docs/internals/early-fills.md` has the five rules that make it so. `accept` checks
//! them, [`backlog`] holds the fills until they are applied, and [`pending_writes`] knows the keys of all other writes.

mod accept;
pub mod backlog;
pub(crate) mod fence;
pub mod pending_writes;
