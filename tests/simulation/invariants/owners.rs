//! At rest each slot is served by one shard, the one that all nodes know of, and no other has any of its keys.

use crate::workload::slots;
use crate::world::World;

/// Looks at all copies of all shards.
pub fn check(world: &World) {
    for (number, node) in world.nodes().iter().enumerate() {
        let Some(node) = node else { continue };
        let view = node.cluster.view().load_full();
        for slot in slots() {
            for (group, shard) in &*node.server.shards.load_full() {
                if shard.ownership.is_staged(slot) {
                    continue; // What it could not be told to remove goes with the next transfer.
                }
                let (owns, keys) =
                    (view.topology.slots.owner(slot) == Some(*group), shard.keyspace.slot_len(slot));
                if owns && !shard.ownership.serves(slot) || !owns && keys > 0 {
                    world.trace.violation(format!(
                        "node {number}: {group} has {keys} keys of slot {slot} and serves it: {}; it is its own: {owns}",
                        shard.ownership.serves(slot)
                    ));
                }
            }
        }
    }
}
