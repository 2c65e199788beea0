//! What follows from the nodes' standalone ports: whether the cluster is one Redis to its clients, and whom Sentinels name.

use slotcast_base::id::{GroupId, NodeId};

use crate::view::View;
use crate::{Node, Topology};

impl Topology {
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

    /// The node that Sentinels name as the master: the first shard's leader, where requests take the shortest way. While that does not
    /// answer, or is being removed, any other node will do, since all serve the same keys.
    /// None on a node that is cut off: its clients then ask the next one.
    pub fn sentinel_master(&self) -> Option<(NodeId, &Node)> {
        let (id, shard) =
            self.topology.shards.first_key_value().filter(|(id, _)| self.reaches_quorum(**id))?;
        let candidates = self.master(*id).into_iter().chain(shard.voting()).chain(self.topology.staying());
        candidates
            .filter(|id| !self.unreachable.contains(id) && !self.topology.removed.contains(id))
            .filter_map(|id| Some((id, self.topology.nodes.get(&id)?)))
            .find(|(_, node)| !node.standalone.are_none())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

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
                host: "h".into(),
                hostname: String::new(),
                zone: String::new(),
                name_is_stale: false,
                port: u16::from(n),
                tls_port: 0,
                replica_ports: Ports::default(),
                standalone: StandalonePorts { data, sentinel: Ports::default() },
                region: String::new(),
                bus: ([127, 0, 0, 1], u16::from(n)).into(),
                incarnation: 1,
                version: StandalonePorts::SINCE,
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
            let view = View { me: id(3), topology, observed: BTreeMap::new(), unreachable, waits: None };
            view.sentinel_master().map(|(id, _)| id)
        };
        assert_eq!(master(&[1, 2, 3], &[]), Some(id(2)));
        assert_eq!(master(&[1, 2, 3], &[2]), Some(id(1)));
        assert_eq!(master(&[3], &[]), Some(id(3)), "the leader has no such port");
        assert_eq!(master(&[1, 2, 3], &[1, 2]), None, "cut off");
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
