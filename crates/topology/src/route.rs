//! The one place that decides about redirects.

use slotcast_base::id::{GroupId, NodeId};

use crate::PortKind;
use crate::view::View;

/// What to do with a request for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node leads the slot's shard.
    Lead(GroupId),
    /// This node has a copy of it and the session has said READONLY.
    Follow(GroupId),
    /// The client is to ask this node, which leads it.
    Redirect(NodeId),
    /// Nobody is known to lead it now: wait for a leader a while (a failover takes less than a second), then
    /// answer CLUSTERDOWN.
    Park,
}

/// Where a request for `slot` belongs; `readonly`: the session accepts a replica and the command only reads; `port`: where
/// its client has come to. Where the node is a replica, what it leads belongs to its other port, but for such reads.
pub fn route(view: &View, slot: u16, readonly: bool, port: PortKind) -> Route {
    let Some(shard) = view.topology.slots.owner(slot) else {
        return Route::Park;
    };
    if view.serves(shard) && (readonly || !port.replica) {
        return Route::Lead(shard);
    }
    if readonly && view.topology.shards.get(&shard).is_some_and(|shard| shard.copies.contains_key(&view.me)) {
        return Route::Follow(shard);
    }
    let leader = view.leader(shard).filter(|leader| *leader != view.me || port.replica);
    leader.filter(|leader| view.topology.nodes.contains_key(leader)).map_or(Route::Park, Route::Redirect)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::change::Change;
    use crate::view::SeenLeadership;
    use crate::{Node, Topology};

    const A: NodeId = NodeId::from_bytes([1; 20]);
    const B: NodeId = NodeId::from_bytes([2; 20]);

    fn view() -> View {
        let node = |port| Node { incarnation: 0, ..Node::new("h", port, ([127, 0, 0, 1], port).into()) };
        let mut topology = Topology::default();
        let (nodes, meta) = (BTreeMap::from([(A, node(1)), (B, node(2))]), BTreeMap::from([(A, 1), (B, 2)]));
        topology.apply(1, &Change::Form { nodes, meta, shards: 2, copies: 2 });
        let seen = |leader, serving| SeenLeadership { term: 3, leader, serving };
        let observed =
            BTreeMap::from([(GroupId(1), seen(Some(A), true)), (GroupId(2), seen(Some(B), false))]);
        View { observed, ..View::new(A, Arc::new(topology)) }
    }

    const MAIN: PortKind = PortKind { tls: false, replica: false, standalone: false, sentinel: false };

    #[test]
    fn own_slots_are_served_and_others_redirected() {
        assert_eq!(route(&view(), 0, false, MAIN), Route::Lead(GroupId(1)));
        assert_eq!(route(&view(), 16383, false, MAIN), Route::Redirect(B));
        assert_eq!(route(&view(), 16383, true, MAIN), Route::Follow(GroupId(2)));
    }

    #[test]
    fn a_replica_serves_reads_alone_and_sends_others_to_leaders_itself_included() {
        let replica = PortKind { replica: true, ..MAIN };
        assert_eq!(route(&view(), 0, false, replica), Route::Redirect(A));
        assert_eq!(route(&view(), 16383, false, replica), Route::Redirect(B));
        assert_eq!(route(&view(), 0, true, replica), Route::Lead(GroupId(1)));
        assert_eq!(route(&view(), 16383, true, replica), Route::Follow(GroupId(2)));
    }

    #[test]
    fn nobody_is_sent_to_a_dead_node_or_back_here() {
        let mut dead = view();
        dead.unreachable.insert(B);
        assert_eq!(route(&dead, 16383, false, MAIN), Route::Park);
        let mut unknown = view();
        unknown.observed.insert(GroupId(2), SeenLeadership { term: 4, leader: None, serving: false });
        assert_eq!(route(&unknown, 16383, false, MAIN), Route::Park);
        assert_eq!(unknown.master(GroupId(2)), Some(B), "it stays listed");
        let mut not_ready = view();
        not_ready.observed.insert(GroupId(1), SeenLeadership { term: 4, leader: Some(A), serving: false });
        assert_eq!(route(&not_ready, 0, false, MAIN), Route::Park);
    }

    #[test]
    fn the_newer_term_wins() {
        let mut view = view();
        let mut topology = Topology::clone(&view.topology);
        let leadership = crate::Leadership { term: 5, node: B };
        topology.apply(2, &Change::Lead { shard: GroupId(1), leadership });
        view.topology = Arc::new(topology);
        view.observed.insert(GroupId(1), SeenLeadership { term: 3, leader: Some(A), serving: false });
        assert_eq!(view.master(GroupId(1)), Some(B));
    }
}
