//! CLUSTER FAILOVER: this node becomes the home of shards that others lead, and their leaderships come home.
//!
//! In Redis it is said to a replica, which takes over from its master. Here a node is a replica of several masters: it
//! takes over from all of them, or from the one that is named. The former leader hands over when this node has its
//! whole log, so nothing is lost and clients wait for milliseconds; FORCE and TAKEOVER, which do without the master's
//! consent, change nothing about that, because a shard whose master has died elects another by itself. The home lasts:
//! otherwise the leadership would go back.

use slotcast_base::id::{GroupId, NodeId};
use slotcast_topology::view::View;

/// Whether too few of a shard's voters answer for any of them to lead.
pub fn lacks_majority(view: &View, shard: GroupId) -> bool {
    view.topology.shards.get(&shard).is_some_and(|shard| {
        shard.voting().filter(|node| !view.unreachable.contains(node)).count() <= shard.voting().count() / 2
    })
}

/// The shards with a copy here that another node (or just that one) leads or is the home of. Unless a node is named, the first shard
/// is among them while another is the Sentinels' master, which moves with that shard's home.
pub fn replicated_here(view: &View, from: Option<NodeId>) -> Vec<GroupId> {
    let elsewhere = |node: &NodeId| from.map_or(*node != view.me, |from| *node == from && from != view.me);
    let topology = &view.topology;
    let can_be_named = topology.nodes.get(&view.me).is_some_and(|node| !node.standalone.are_none());
    let takes_name =
        from.is_none() && can_be_named && topology.sentinel_master.as_ref().is_some_and(elsewhere);
    let named = topology.shards.keys().next().filter(|_| takes_name);
    let shards = topology.shards.iter().filter(|(id, shard)| {
        let leader = view.leader(**id).unwrap_or(shard.home);
        shard.votes(view.me) && (elsewhere(&leader) || elsewhere(&shard.home) || named == Some(*id))
    });
    shards.map(|(id, _)| *id).collect()
}
