//! What keeps a node's keys within their memory, beside the requests: expiry and eviction, and what the nodes tell each other
//! for them.

pub mod hot_keys;
mod led;
pub mod reclaimer;
mod reports;
mod survey;
