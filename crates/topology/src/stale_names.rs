//! Keeps clients away from a node whose name may still lead to its former address (`cluster-dns-ttl`).
//!
//! Such a node replicates and votes as any other, but leads only if no better one can.

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;

use crate::{Node, Shard, Topology};

impl Node {
    /// Whether clients are told its address in place of its name. Not with TLS: a certificate is for the name.
    pub fn goes_by_address(&self) -> bool {
        let tls =
            [self.tls_port, self.replica_ports.tls, self.standalone.data.tls, self.standalone.sentinel.tls];
        self.name_is_stale && tls == [0; 4]
    }

    /// Whether what clients are told of it is sure to lead to it.
    pub fn is_addressable(&self) -> bool {
        !self.name_is_stale || self.goes_by_address()
    }
}

impl Topology {
    /// See [`Node::name_is_stale`].
    pub fn has_stale_name(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.name_is_stale)
    }

    /// Who should lead a shard now: its preferred leader; but while a voter is cut off or has a stale name, one that answers and that
    /// all can find.
    pub fn wanted_leader(
        &self,
        shard: &Shard,
        silent: &BTreeSet<NodeId>,
        cut_off: &BTreeSet<NodeId>,
    ) -> NodeId {
        let is_hidden = |id: NodeId| self.has_stale_name(id) || cut_off.contains(&id);
        if !shard.voting().any(is_hidden) {
            return shard.home;
        }
        let present = shard
            .leadership
            .map(|leadership| leadership.node)
            .filter(|id| shard.voting().any(|voter| voter == *id));
        let mut candidates = [shard.home].into_iter().chain(present).chain(shard.voting());
        let fresh = candidates.find(|id| !is_hidden(*id) && !silent.contains(id));
        fresh.or(present.filter(|id| !silent.contains(id))).unwrap_or(shard.home)
    }
}
