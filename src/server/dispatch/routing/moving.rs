//! Requests for slots that are on their way from one shard to another.
//!
//! Ownership is the shards' own affair, and their logs know of it first; the topology follows within milliseconds. In between
//! a request is parked, or a client would be sent to and fro. So it sees one MOVED, to a node that serves the slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_shard::Shard;
use slotcast_topology::view::View;

/// Whether a copy of the shard that the topology names has the keys of a slot. It may lag behind.
pub fn has_come(view: &View, shard: &Shard, slot: u16) -> bool {
    shard.ownership.serves(slot) && has_all(view, shard)
}

/// Whether a copy of a shard has all slots that the shard has taken so far.
pub fn has_all(view: &View, shard: &Shard) -> bool {
    shard.ownership.has_come_to(view.topology.migrations.taken_by(shard.id))
}

/// Whether this node leads a shard that has just got a slot, which the topology doesn't say here yet.
pub fn is_coming(view: &View, shards: &BTreeMap<GroupId, Arc<Shard>>, slot: u16) -> bool {
    let Some(migration) = view.topology.migrations.of(slot) else { return false };
    view.serves(migration.to) && shards.get(&migration.to).is_some_and(|taker| taker.ownership.has_got(slot))
}
