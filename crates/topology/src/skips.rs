//! Entries of shards' logs that an operator has had skipped, because applying them panics.
//!
//! Such an entry stops its shard's replicas, so the decision cannot go through that shard's log. It stays here for as long as a
//! replica may replay the entry.

use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;

/// Skips that are remembered; the oldest goes when there are more.
const MAX_SKIPS: usize = 1024;

/// An entry to skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// In whose log.
    pub shard: GroupId,
    /// Where.
    pub index: u64,
    /// Of its bytes; another entry at this index is applied.
    pub checksum: u32,
}

/// Adds one; whether it is new.
pub(crate) fn add(skips: &mut Vec<Skip>, skip: Skip) -> bool {
    if skips.contains(&skip) {
        return false;
    }
    skips.push(skip);
    skips.drain(..skips.len().saturating_sub(MAX_SKIPS));
    true
}
