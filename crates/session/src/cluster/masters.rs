//! The view turned into what clients are shown: every process once, as master of the slots whose shards it leads, or as a replica if
//! it leads none (`View::followed`). One with a `replica-port` is a master, and once more a replica there. To clients the two are
//! different nodes.
//!
//! While a shard's leader does not answer, a copy that does is listed in its place (`View::listed`).

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_topology::view::View;
use slotcast_topology::{Node, PortKind, Ports};

/// What clients take for a node: a process in one role, at the ports where it has it.
pub struct Endpoint<'v> {
    /// The id it has in this role.
    pub id: NodeId,
    /// The process's addresses.
    pub node: &'v Node,
    /// Its ports in this role.
    pub ports: Ports,
    /// Is it this process?
    pub myself: bool,
    /// Is it at a `replica-port`?
    pub is_replica_port: bool,
    /// Does it answer this node? A replica that is stopping counts as gone.
    pub answers: bool,
}

/// One process as a master.
pub struct Master<'v> {
    /// Where.
    pub endpoint: Endpoint<'v>,
    /// First and last slot of each range, ascending; neighbouring shards under one leader are one range.
    pub ranges: Vec<(u16, u16)>,
    /// The replicas with copies of any of them.
    pub replicas: Vec<Endpoint<'v>>,
}

/// Slots that have the same master and the same replicas; these by the ids of their processes.
pub struct Range {
    /// First slot.
    pub first: u16,
    /// Last slot.
    pub last: u16,
    /// See `View::listed`.
    pub master: NodeId,
    /// The other processes that have a copy, and ports to read it.
    pub replicas: Vec<NodeId>,
}

impl<'v> Endpoint<'v> {
    /// A process as a master.
    pub fn master(view: &'v View, id: NodeId) -> Option<Self> {
        let node = view.topology.nodes.get(&id)?;
        let answers = id == view.me || !view.unreachable.contains(&id);
        Some(Self { id, node, ports: node.ports(), myself: id == view.me, is_replica_port: false, answers })
    }

    /// A process as a replica: at its `replica-port`, or else at its only one.
    pub fn replica(view: &'v View, id: NodeId) -> Option<Self> {
        let master = Self::master(view, id)?;
        let ports = master.node.replica_ports;
        let answers = view.is_available(id) && master.node.is_addressable();
        if ports.are_none() {
            return Some(Self { answers, ..master });
        }
        Some(Self { id: id.as_replica(), ports, is_replica_port: true, answers, ..master })
    }
}

/// All slots that belong to a shard, ascending.
pub fn ranges(view: &View) -> Vec<Range> {
    ranges_with(view, &followed_by_node(view))
}

/// The master of each node that is listed as a replica. Most nodes lead a shard, and one walk over the shards rules those out.
fn followed_by_node(view: &View) -> BTreeMap<NodeId, NodeId> {
    let listed: BTreeSet<NodeId> =
        view.topology.shards.keys().filter_map(|shard| view.listed(*shard)).collect();
    let others = view.topology.nodes.keys().filter(|id| !listed.contains(id));
    others.filter_map(|id| Some((*id, view.followed(*id)?))).collect()
}

fn ranges_with(view: &View, followed: &BTreeMap<NodeId, NodeId>) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for range in view.topology.slots.ranges() {
        let is_known = |id: &NodeId| view.topology.nodes.contains_key(id);
        let Some(master) = view.listed(range.shard).filter(is_known) else { continue };
        let replicas = replicas(view, range.shard, master, followed);
        match ranges.last_mut() {
            Some(before)
                if before.last + 1 == range.first
                    && before.master == master
                    && before.replicas == replicas =>
            {
                before.last = range.last;
            }
            _ => ranges.push(Range { first: range.first, last: range.last, master, replicas }),
        }
    }
    ranges
}

fn replicas(view: &View, shard: GroupId, master: NodeId, followed: &BTreeMap<NodeId, NodeId>) -> Vec<NodeId> {
    let Some(shard) = view.topology.shards.get(&shard) else { return Vec::new() };
    let is_read = |id: &NodeId| {
        followed.get(id) == Some(&master)
            || view.topology.nodes.get(id).is_some_and(|node| !node.replica_ports.are_none())
    };
    shard.copies.keys().copied().filter(|id| *id != master && is_read(id)).collect()
}

/// All masters, by id.
pub fn masters(view: &View) -> Vec<Master<'_>> {
    let master = |id: &NodeId| {
        Some((
            *id,
            Master { endpoint: Endpoint::master(view, *id)?, ranges: Vec::new(), replicas: Vec::new() },
        ))
    };
    let mut masters: BTreeMap<NodeId, Master<'_>> = view.topology.nodes.keys().filter_map(master).collect();
    let followed = followed_by_node(view);
    for range in ranges_with(view, &followed) {
        let Some(master) = masters.get_mut(&range.master) else { continue };
        match master.ranges.last_mut() {
            Some((_, last)) if *last + 1 == range.first => *last = range.last,
            _ => master.ranges.push((range.first, range.last)),
        }
        for replica in range.replicas.iter().filter_map(|id| Endpoint::replica(view, *id)) {
            if !master.replicas.iter().any(|known| known.id == replica.id) {
                master.replicas.push(replica);
            }
        }
    }
    masters.retain(|id, master| !master.ranges.is_empty() || !followed.contains_key(id));
    masters.into_values().collect()
}

/// The master that this node is shown with at one of its ports; none: it is no replica there.
pub fn followed(view: &View, port: PortKind) -> Option<NodeId> {
    if !port.replica {
        return (!port.standalone).then(|| view.followed(view.me))?;
    }
    let me = |(replica, _): &(Endpoint<'_>, NodeId)| replica.myself;
    followers(view, &masters(view)).into_iter().find(me).map(|(_, master)| master)
}

/// All replicas, each with its master's id.
///
/// A replica of Redis has one master, and CLUSTER NODES has room for one. Here it may follow several. It is shown with one of
/// them such that every master has a replica that answers, as far as that is possible: clients that read CLUSTER NODES can
/// want one for each. Who follows nobody is its own replica, which is true: there it answers reads of what it leads as well.
pub fn followers<'v>(view: &'v View, masters: &[Master<'v>]) -> Vec<(Endpoint<'v>, NodeId)> {
    let mut shown = BTreeMap::new();
    for master in 0..masters.len() {
        claim(master, masters, &mut shown, &mut BTreeSet::new());
    }
    let follower = |id: &NodeId| {
        let replica = Endpoint::replica(view, *id)?;
        let follows = |master: &&Master<'_>| master.replicas.iter().any(|known| known.id == replica.id);
        let master = match shown.get(&replica.id) {
            Some(master) => masters.get(*master),
            None => masters.iter().find(follows),
        };
        let master = master.map(|master| master.endpoint.id).or(replica.is_replica_port.then_some(*id))?;
        Some((replica, master))
    };
    view.topology.nodes.keys().filter_map(follower).collect()
}

/// Finds a replica for a master (by their number): a free one, or another's that then finds a further one. Nobody is `asked`
/// twice, so it ends.
fn claim(
    master: usize,
    masters: &[Master<'_>],
    shown: &mut BTreeMap<NodeId, usize>,
    asked: &mut BTreeSet<NodeId>,
) -> bool {
    for replica in masters[master].replicas.iter().filter(|replica| replica.answers) {
        if !asked.insert(replica.id) {
            continue;
        }
        let other = shown.get(&replica.id).copied();
        if other.is_none_or(|other| claim(other, masters, shown, asked)) {
            shown.insert(replica.id, master);
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use slotcast_topology::Topology;
    use slotcast_topology::change::Change;

    use super::*;

    #[test]
    fn every_master_is_shown_with_a_replica_whatever_the_order_of_ids() {
        for shift in 0..7 {
            let id = |n: u8| NodeId::from_bytes([(n * 3 + shift) % 7 + 1; 20]);
            let node = |n: u8| Node {
                replica_ports: Ports { plain: 100 + u16::from(n), tls: 0 },
                ..Node::new("h", u16::from(n), ([127, 0, 0, 1], u16::from(n)).into())
            };
            let nodes = (0..7).map(|n| (id(n), node(n))).collect();
            let meta = (0..7).map(|n| (id(n), u64::from(n) + 1)).collect();
            let mut topology = Topology::default();
            topology.apply(1, &Change::Form { nodes, meta, shards: 7, copies: 2 });
            let (observed, unreachable) = (BTreeMap::new(), BTreeSet::new());
            let view = View { observed, unreachable, ..View::new(id(0), topology.into()) };
            let followers = followers(&view, &masters(&view));
            let shown: BTreeSet<NodeId> = followers.iter().map(|(_, master)| *master).collect();
            assert_eq!((followers.len(), shown.len()), (7, 7));
        }
    }
}
