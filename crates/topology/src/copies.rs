//! What a shard's leader knows of the shard's copies on other nodes.

use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;

/// A shard, as its leader tells.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// The last index of its log.
    pub last: u64,
    /// The other copies that receive it.
    pub copies: Vec<CopyState>,
}

/// One of its copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// Where it is.
    pub node: NodeId,
    /// Whether it votes; one that does not is still being brought up.
    pub votes: bool,
    /// Entries that it lacks.
    pub behind: u64,
    /// Milliseconds since it has answered.
    pub silent_millis: u64,
}
