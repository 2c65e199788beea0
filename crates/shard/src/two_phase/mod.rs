//! A shard's side of transactions across shards: two-phase commit over the shards' logs (docs/internals/transactions.md).
//!
//! The node of the client *coordinates*, and the highest shard involved *decides*. Each other shard first takes its part into a *hold*,
//! which keeps other requests from its slots. The decider's commit then settles the outcome, and each hold is finished or released.
//!
//! Every [`step`] is a forwarded write, so it counts once. All that the outcome depends on is replicated: the [`holds`]. The leader's
//! [`turnstile`] only makes requests wait in their order instead of being refused.

pub(crate) mod claim;
pub mod holds;
pub mod scratch;
mod slot_bits;
pub mod step;
pub(crate) mod turnstile;
