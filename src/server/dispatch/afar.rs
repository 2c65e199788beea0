//! What the standalone port cannot do with one errand to one shard.

use std::sync::Arc;

use slotcast_shard::Shard;
use slotcast_wire::args::OwnedArgs;

/// A request that takes more than one errand. It stays in the input meanwhile.
pub enum Afar {
    /// Its keys are of several slots.
    Split,
    /// It reads the keys of all shards.
    Walk,
    /// It is a write to all shards.
    Sweep,
    /// SCRIPT KILL and FUNCTION KILL: the script may run on any leader.
    Kill,
    /// WATCH, where a shard is relayed.
    Watch,
    /// It waits for an element in a shard that is relayed; as this request, once the leader has said what its `$` stand for.
    Block(Arc<Shard>, Option<Box<OwnedArgs>>),
}
