//! Whether `CLUSTER ARRANGE SHARDS 1` may go ahead. Every replica of the one shard holds all keys, and any node may come to have one.
//! A node without room for them would evict keys, or stop the merge halfway.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_command::error::CommandError;
use slotcast_topology::Topology;
use slotcast_topology::health::report::{Known, Report};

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
    for (id, node) in topology
        .staying()
        .filter(|id| !leaving.contains(id))
        .filter_map(|id| topology.nodes.get_key_value(&id))
    {
        // With a replica of every shard it holds all keys already, however full it is.
        if topology.shards.values().all(|shard| shard.copies.contains_key(id)) {
            continue;
        }
        let name = node.client_address();
        let why = match report(id) {
            None => format!(
                "{name} does not answer, so nobody knows whether the keys fit into it. Try again, or add FORCE"
            ),
            Some(Report { maxmemory, .. }) if (1..total).contains(maxmemory) => format!(
                "The keys do not fit into one shard: they take {total} bytes, and maxmemory of {name} is {maxmemory}. Raise it \
                 or remove keys. With FORCE the merge evicts keys, or under noeviction waits for room"
            ),
            Some(_) => continue,
        };
        return Err(CommandError(format!("ERR {why}").into()));
    }
    Ok(())
}
