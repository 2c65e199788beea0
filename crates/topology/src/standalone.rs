//! What follows from the nodes' standalone ports: whether the cluster is one Redis to its clients, and whom Sentinels name.

use std::collections::BTreeSet;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::view::View;
use crate::{Node, Shard, Topology};

impl Topology {
    /// Records the Sentinels' master; whether that is news.
    pub(crate) fn name_master(&mut self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| !node.standalone.are_none())
            && self.sentinel_master.replace(id) != Some(id)
    }

    /// Whether applications may be using keys of any slots together, and several databases. Only an operator ends that.
    pub fn is_one_redis(&self) -> bool {
        self.undivided().is_some() && self.nodes.values().any(|node| !node.standalone.are_none())
    }
}

impl View {
    /// Whether most of a shard's voters answer. Unlike "it has a leader", it stays true during a failover.
    pub fn reaches_quorum(&self, shard: GroupId) -> bool {
        self.topology.shards.get(&shard).is_some_and(|shard| {
            2 * shard.voting().filter(|node| !self.unreachable.contains(node)).count()
                > shard.voting().count()
        })
    }

    /// Whether this node reaches no shard's majority, or lacks some shard's while most nodes are out of its reach.
    pub fn is_cut_off(&self) -> bool {
        let (nodes, shards) = (&self.topology.nodes, &self.topology.shards);
        let reached = shards.keys().filter(|shard| self.reaches_quorum(**shard)).count();
        let is_minority = 2 * nodes.keys().filter(|id| !self.unreachable.contains(id)).count() < nodes.len();
        reached == 0 || reached < shards.len() && is_minority
    }

    /// The node that Sentinels name as the master; none on a node that is cut off.
    pub fn sentinel_master(&self) -> Option<(NodeId, &Node)> {
        if self.is_cut_off() {
            return None;
        }
        self.master_candidates().into_iter().find(|(id, _)| !self.unreachable.contains(id))
    }

    /// The same, or on a node that is cut off the one that the others are likeliest to name.
    pub fn last_sentinel_master(&self) -> Option<(NodeId, &Node)> {
        let of_the_others = || self.master_candidates().into_iter().min_by_key(|(id, _)| *id == self.me);
        self.sentinel_master().or_else(of_the_others)
    }

    /// Who could be the Sentinels' master, the best first, whether they answer or not.
    ///
    /// All serve the same keys, and every switch makes clients repeat writes. So the recorded master comes first, and the order of the
    /// others depends on no election: all nodes name the same successor at once, before it is recorded.
    pub fn master_candidates(&self) -> Vec<(NodeId, &Node)> {
        let topology = &self.topology;
        let Some((first, shard)) = topology.shards.first_key_value() else { return Vec::new() };
        // Nodes of earlier versions name the first shard's leader.
        let preferred = if topology.version < version::SENTINEL_MASTER {
            [self.master(*first), None]
        } else {
            [topology.sentinel_master, Some(shard.home)]
        };
        let mut seen = BTreeSet::new();
        let ids = preferred.into_iter().flatten().chain(shard.voting()).chain(topology.staying());
        let mut candidates: Vec<(NodeId, &Node)> = ids
            .filter(|id| seen.insert(*id) && !topology.removed.contains(id))
            .filter_map(|id| Some((id, topology.nodes.get(&id)?)))
            .filter(|(_, node)| !node.standalone.are_none())
            .collect();
        let voters = self.voters();
        candidates.sort_by_cached_key(|(id, _)| self.drawbacks(*id, &voters));
        candidates
    }

    /// Whether a node would be named if it were the recorded master.
    pub fn would_keep_as_master(&self, node: NodeId) -> bool {
        let voters = self.voters();
        let is_as_good = |(named, _)| self.drawbacks(node, &voters) <= self.drawbacks(named, &voters);
        self.is_available(node) && self.sentinel_master().is_some_and(is_as_good)
    }

    /// The worst first. A node without a vote is in another region, or relays every request.
    fn drawbacks(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> [bool; 4] {
        let has_stale_name = self.topology.has_stale_name(node);
        [self.stopping.contains(&node), self.has_yielded(node), !voters.contains(&node), has_stale_name]
    }

    /// The nodes that vote in some shard. Earlier versions count only the first, and all Sentinels have to agree.
    fn voters(&self) -> BTreeSet<NodeId> {
        let counted = if self.topology.version < version::MASTER_OF_ANY_SHARD { 1 } else { usize::MAX };
        self.topology.shards.values().take(counted).flat_map(Shard::voting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arrangement::Wish;
    use crate::change::Change;
    use crate::{Leadership, Ports, StandalonePorts, planning};

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// One shard on three nodes, which node 2 leads; those named have a standalone port.
    fn topology(standalone: &[u8]) -> Topology {
        let node = |n: u8| {
            let data = Ports { plain: if standalone.contains(&n) { 7100 } else { 0 }, tls: 0 };
            let node = Node {
                replica_ports: Ports::default(),
                standalone: StandalonePorts { data, sentinel: Ports::default() },
                version: version::STANDALONE_PORTS,
                ..Node::new("h", u16::from(n), ([127, 0, 0, 1], u16::from(n)).into())
            };
            (id(n), node)
        };
        let (nodes, meta) = ((1..=3).map(node).collect(), (1..=3).map(|n| (id(n), u64::from(n))).collect());
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 1, copies: 3 });
        topology
            .apply(2, &Change::Lead { shard: GroupId(1), leadership: Leadership { term: 1, node: id(2) } });
        topology
    }

    #[test]
    fn the_master_is_the_leader_or_else_a_node_that_answers() {
        let master = |standalone: &[u8], unreachable: &[u8]| {
            let (topology, unreachable) =
                (topology(standalone).into(), unreachable.iter().copied().map(id).collect());
            let view = View { unreachable, ..View::new(id(3), topology) };
            view.sentinel_master().map(|(id, _)| id)
        };
        assert_eq!(master(&[1, 2, 3], &[]), Some(id(2)));
        assert_eq!(master(&[1, 2, 3], &[2]), Some(id(1)));
        assert_eq!(master(&[3], &[]), Some(id(3)), "the leader has no such port");
        assert_eq!(master(&[1, 2, 3], &[1, 2]), None, "cut off");
    }

    #[test]
    fn the_recorded_master_stays_until_it_fails_or_stops_or_is_moved() {
        let mut topology = Topology { version: version::SENTINEL_MASTER, ..topology(&[1, 2, 3]) };
        topology.apply(3, &Change::NameMaster { node: id(3), instead_of: None });
        topology.apply(4, &Change::NameMaster { node: id(2), instead_of: None });
        let view = View::new(id(2), topology.clone().into());
        let master = |view: &View| view.sentinel_master().map(|(id, _)| id);
        assert_eq!(master(&view), Some(id(3)));
        assert_eq!(master(&View { unreachable: [id(3)].into(), ..view.clone() }), Some(id(1)));
        assert_eq!(master(&View { stopping: [id(3), id(1)].into(), ..view }), Some(id(2)));
        topology.apply(5, &Change::Home { shard: GroupId(1), id: id(2) });
        assert_eq!(topology.sentinel_master, Some(id(2)));
    }

    #[test]
    fn one_shard_per_node_does_not_divide_one_redis() {
        let divides = |standalone: &[u8], shards| {
            let mut topology = topology(standalone);
            topology.apply(3, &Change::Reshape(Wish { shards: Some(shards), ..Wish::default() }));
            planning::next(&topology, &BTreeSet::new(), 0).is_some()
        };
        assert_eq!([divides(&[], 0), divides(&[3], 0), divides(&[3], 2)], [true, false, true]);
    }

    #[test]
    fn a_node_without_such_ports_is_written_as_earlier_versions_write_it() {
        assert!(!serde_json::to_string(&topology(&[])).unwrap().contains("standalone"));
        let written = serde_json::to_string(&topology(&[1])).unwrap();
        assert_eq!(serde_json::from_str::<Topology>(&written).unwrap(), topology(&[1]));
    }
}
