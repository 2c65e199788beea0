//! What the standalone port cannot do with one errand to one shard.

use crate::server::split::PartReplies;

/// A request that takes more than one errand. It stays in the input meanwhile.
pub enum Afar {
    /// Its keys are of several slots. With it come the replies to the parts that a run has executed, if any.
    Split(PartReplies),
    /// It reads the keys of all shards.
    Walk,
    /// It is a write to all shards.
    Sweep,
    /// SCRIPT KILL and FUNCTION KILL: the script may run on any leader.
    Kill,
    /// WATCH, where a shard is relayed.
    Watch,
    /// DEBUG OBJECT, where its key's shard is relayed.
    Describe,
}
