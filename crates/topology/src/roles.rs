//! Whether clients are told that a node's `port` is a master or a replica.
//!
//! Several clients keep only the masters with slots and their replicas, and ask nobody else for the next leader. Others lose shards
//! when one address has two roles. So a node is a replica just while it leads nothing, and then of one master.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::Shard;
use crate::view::View;

impl View {
    /// Whether a node is [listed](View::listed) for any shard.
    pub fn is_listed(&self, node: NodeId) -> bool {
        self.topology.shards.keys().any(|shard| self.listed(*shard) == Some(node))
    }

    /// The master that a node's `port` is listed as a replica of. `None`: it is listed as a master, with or without slots.
    pub fn followed(&self, node: NodeId) -> Option<NodeId> {
        // With a `replica-port`, clients know the node as a replica already.
        let has_replica_port = !self.topology.nodes.get(&node)?.replica_ports.are_none();
        if self.topology.version < version::REPLICA_ROLES || has_replica_port || self.is_listed(node) {
            return None;
        }
        let has_slots = |shard: &GroupId| !self.topology.slots.ranges_of(*shard).is_empty();
        let has_failed = self.unreachable.contains(&node) && !self.stopping.contains(&node);
        let mut led = BTreeMap::<NodeId, Vec<&Shard>>::new();
        for (id, shard) in &self.topology.shards {
            // As in Redis, a master that has failed stays one until it is back; and redis-cli moves slots only to masters.
            if shard.home == node && (has_failed || !has_slots(id)) {
                return None;
            }
            let master = self.listed(*id).filter(|master| self.topology.nodes.contains_key(master));
            if let Some(master) = master.filter(|_| has_slots(id)) {
                led.entry(master).or_default().push(shard);
            }
        }
        // Its shard is about to come back, and Redisson would go on reading it as another master's replica.
        let is_home = self.topology.shards.values().any(|shard| shard.home == node);
        if is_home && led.len() > 1 && !self.stopping.contains(&node) {
            return None;
        }
        let is_held = |shard: &&Shard| shard.copies.contains_key(&node);
        // Clients read all of a master's slots from its replica. Only a sole master needs one even if that redirects some of them.
        let fits =
            |shards: &[&Shard]| shards.iter().all(is_held) || led.len() == 1 && shards.iter().any(is_held);
        // The leader of its own shard first: a client with an old map expects that shard here.
        led.iter()
            .filter(|(_, shards)| fits(shards))
            .min_by_key(|(_, shards)| Reverse(shards.iter().any(|shard| shard.home == node)))
            .map(|(master, _)| *master)
    }
}
