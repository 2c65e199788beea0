//! Whether `CLUSTER ARRANGE SHARDS 1` may go ahead. Every replica of the one shard holds all keys, and any node may come to have one.
//! A node without room for them would evict keys, or stop the merge halfway.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_command::error::CommandError;
use slotcast_topology::Topology;
use slotcast_topology::health::{Known, Report};

/// By what the nodes say of themselves. `leaving`: nodes that the same request removes.
pub fn check(
    topology: &Topology,
    leaving: &[NodeId],
    nodes: &BTreeMap<NodeId, Known>,
) -> Result<(), CommandError> {
    let report = |id: &NodeId| match nodes.get(id) {
        Some(Known::Says(report, _)) => Some(report),
        _ => None,
    };
    let size =
        |shard: &GroupId| nodes.keys().filter_map(|id| report(id)?.replica_bytes.get(shard).copied()).max();
    let total: u64 = topology.shards.keys().filter_map(size).sum();
    // A node with a replica of every shard holds all keys already, however full it is.
    let lacks_room = |Report { maxmemory, replica_bytes, .. }: &&Report| {
        (1..total).contains(maxmemory)
            && !topology.shards.keys().all(|shard| replica_bytes.contains_key(shard))
    };
    let mut staying = topology.staying().filter(|id| !leaving.contains(id));
    match staying.find_map(|id| Some((topology.nodes.get(&id)?, report(&id).filter(lacks_room)?.maxmemory))) {
        None => Ok(()),
        Some((node, limit)) => Err(CommandError(
            format!(
                "ERR The keys do not fit into one shard: they take {total} bytes, and maxmemory of {}:{} is {limit}. Raise it \
                 or remove keys. With FORCE the merge evicts keys, or under noeviction waits for room",
                node.host,
                node.client_port()
            )
            .into(),
        )),
    }
}
