//! CLUSTER FAILOVER: this node becomes the home of shards that others lead, and their leaderships come home.
//!
//! In Redis it is said to a replica, which takes over from its master. Here a node is a replica of several masters: it
//! takes over from all of them, or from the one that is named. The former leader hands over when this node has its
//! whole log, so nothing is lost and clients wait for milliseconds; FORCE and TAKEOVER, which do without the master's
//! consent, change nothing about that, because a shard whose master has died elects another by itself. The home lasts:
//! otherwise the leadership would go back.

use slotcast_base::id::{GroupId, NodeId};
use slotcast_topology::change::Change;
use slotcast_topology::view::View;

/// Whether too few of a shard's voters answer for any of them to lead.
pub fn lacks_majority(view: &View, shard: GroupId) -> bool {
    view.topology.shards.get(&shard).is_some_and(|shard| {
        shard.voting().filter(|node| !view.unreachable.contains(node)).count() <= shard.voting().count() / 2
    })
}

/// Whether this node is to become the Sentinels' master.
fn takes_name(view: &View, from: Option<NodeId>) -> bool {
    let can_be_named = view.topology.nodes.get(&view.me).is_some_and(|node| !node.standalone.are_none());
    from.is_none() && can_be_named && view.topology.sentinel_master.is_some_and(|master| master != view.me)
}

/// The change that makes it so, where this node has no vote in the first shard and so cannot become its home.
pub fn naming(view: &View, from: Option<NodeId>) -> Option<Change> {
    let first = view.topology.shards.values().next()?;
    let is_due = takes_name(view, from) && !first.votes(view.me) && view.would_keep_as_master(view.me);
    is_due.then_some(Change::NameMaster { node: view.me, instead_of: view.topology.sentinel_master })
}

/// The shards with a copy here that another node (or just that one) leads or is the home of. Unless a node is named, the first shard
/// is among them while another is the Sentinels' master, which moves with that shard's home.
pub fn replicated_here(view: &View, from: Option<NodeId>) -> Vec<GroupId> {
    let elsewhere = |node: &NodeId| from.map_or(*node != view.me, |from| *node == from && from != view.me);
    let topology = &view.topology;
    let named = topology.shards.keys().next().filter(|_| takes_name(view, from));
    let shards = topology.shards.iter().filter(|(id, shard)| {
        let leader = view.leader(**id).unwrap_or(shard.home);
        shard.votes(view.me) && (elsewhere(&leader) || elsewhere(&shard.home) || named == Some(*id))
    });
    shards.map(|(id, _)| *id).collect()
}
