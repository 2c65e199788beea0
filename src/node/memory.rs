//! What keeps a node's keys within their memory, beside the requests: expiry and eviction, what the nodes tell each other
//! for them, and defragmentation.

pub mod defrag;
mod earlier;
pub mod hot_keys;
mod led;
mod ratio;
pub mod reclaimer;
mod reports;
mod surplus;
mod survey;
