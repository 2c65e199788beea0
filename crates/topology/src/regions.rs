//! Regions: shards are led, and voted on, in one of them, which is *home*; in every other one a copy of each shard follows
//! without a vote, near to those who read there.
//!
//! So a write never waits for a distant node, and a region that is cut off loses its own reads and nothing else. Home is state
//! of the topology: the region of the nodes that the cluster was formed of, until somebody promotes another. Without any
//! `cluster-region` all nodes are at home, and none of this is there.
//!
//! Where shards are followed is decided here, everything else about places by [`planning`](crate::planning), which
//! asks this.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};

use crate::arrangement::Placement;
use crate::capacity::{Capacity, Need, Wait};
use crate::{Node, Topology};

impl Topology {
    /// Whether a node may lead and vote. One that names no region may, wherever home is.
    pub fn is_at_home(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.region.is_empty() || node.region == self.home)
    }

    /// The nodes that may, and that nobody wants to leave.
    pub fn at_home(&self) -> impl Iterator<Item = NodeId> {
        self.staying().filter(|id| self.is_at_home(*id))
    }

    /// The other regions, each with its nodes that nobody wants to leave.
    pub fn away(&self) -> BTreeMap<&str, BTreeSet<NodeId>> {
        let mut regions: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
        for id in self.staying().filter(|id| !self.is_at_home(*id)) {
            let region = self.nodes.get(&id).map(|node| node.region.as_str()).unwrap_or_default();
            regions.entry(region).or_default().insert(id);
        }
        regions
    }

    /// The first node of a cluster without regions that is given one names home: the others are given it one after the other.
    pub(super) fn name_home(&mut self, known: Option<&Node>, node: &Node) {
        if self.home.is_empty() && known.is_some_and(|known| known.region.is_empty()) {
            self.home.clone_from(&node.region);
        }
    }

    pub(super) fn promote(&mut self, region: &str) -> bool {
        let is_there = self.nodes.values().any(|node| node.region == region);
        let changes = is_there && self.home != region;
        if changes {
            region.clone_into(&mut self.home);
        }
        changes
    }
}

/// Where the shards are to be followed, given where they are to vote: in each region but home by one node, evenly. A copy
/// that is there stays, unless its node has been `silent` for long and another answers and has room.
pub(crate) fn follow(
    topology: &Topology,
    silent: &BTreeSet<NodeId>,
    places: &mut BTreeMap<GroupId, Placement>,
    capacity: &mut Capacity,
) {
    let mut following: BTreeMap<GroupId, BTreeSet<NodeId>> = BTreeMap::new();
    for (region, nodes) in &topology.away() {
        let answering: BTreeSet<NodeId> = nodes.difference(silent).copied().collect();
        // One that votes there for now, since too few can at home, is near enough.
        let is_voted_on = |place: &Placement| place.copies.iter().any(|id| nodes.contains(id));
        let here = places.iter().filter(|(_, place)| !is_voted_on(place));
        let able = if answering.is_empty() { nodes } else { &answering };
        let held = here.map(|(group, place)| (*group, place.following.intersection(able).next().copied()));
        let held: BTreeMap<GroupId, Option<NodeId>> = held.collect();
        if answering.is_empty() {
            // All may come back as they are.
            for (group, node) in held {
                following.entry(group).or_default().extend(node);
            }
            continue;
        }
        let placed = spread(&answering, &held, capacity);
        for group in held.into_keys() {
            let node = placed.get(&group).copied().or_else(|| {
                capacity.wait(Wait::Replica, group);
                // The region's silent or leaving node keeps its replica, unless it is both.
                let may_keep = |id: &NodeId| {
                    topology.nodes.get(id).is_some_and(|node| node.region == *region)
                        && (nodes.contains(id) || !silent.contains(id))
                };
                places.get(&group)?.following.iter().copied().find(may_keep)
            });
            following.entry(group).or_default().extend(node);
        }
    }
    for (group, place) in places {
        place.following = following.remove(group).unwrap_or_default();
    }
}

/// Gives each shard that has none yet one of `nodes`, and moves some until all nodes have as many. No key is evicted for a replica
/// that does not vote.
fn spread(
    nodes: &BTreeSet<NodeId>,
    held: &BTreeMap<GroupId, Option<NodeId>>,
    capacity: &mut Capacity,
) -> BTreeMap<GroupId, NodeId> {
    let mut by_node: BTreeMap<NodeId, BTreeSet<GroupId>> =
        nodes.iter().map(|id| (*id, BTreeSet::new())).collect();
    for (group, node) in held {
        if let Some(groups) = node.and_then(|node| by_node.get_mut(&node)) {
            groups.insert(*group);
        }
    }
    for group in held.iter().filter(|(_, node)| node.is_none()).map(|(group, _)| *group) {
        let roomy = by_node.iter_mut().filter(|(id, _)| capacity.fits(**id, group, Need::Automatic));
        // Who has it already, as all have where home was until now, need not be brought up.
        let fit = roomy.min_by_key(|(id, groups)| (!capacity.holds(**id, group), groups.len(), **id));
        if let Some((id, groups)) = fit {
            capacity.assign(*id, group);
            groups.insert(group);
        }
    }
    while let Some((most, fewest)) = uneven(&by_node)
        && let Some(groups) = by_node.get_mut(&most)
        && let Some(group) =
            groups.iter().copied().rfind(|group| capacity.fits(fewest, *group, Need::Automatic))
    {
        groups.remove(&group);
        capacity.assign(fewest, group);
        by_node.entry(fewest).or_default().insert(group);
    }
    by_node
        .into_iter()
        .flat_map(|(node, groups)| groups.into_iter().map(move |group| (group, node)))
        .collect()
}

/// The nodes with most and with fewest, if one of them should give the other some.
fn uneven(by_node: &BTreeMap<NodeId, BTreeSet<GroupId>>) -> Option<(NodeId, NodeId)> {
    let key = |(id, groups): &(&NodeId, &BTreeSet<GroupId>)| (groups.len(), **id);
    let (most, fewest) = (by_node.iter().max_by_key(key)?, by_node.iter().min_by_key(key)?);
    (most.1.len() >= fewest.1.len() + 2).then_some((*most.0, *fewest.0))
}

#[cfg(test)]
mod tests {
    use slotcast_base::version;

    use super::*;
    use crate::Shard;
    use crate::arrangement::Wish;
    use crate::change::Change;
    use crate::planning::next;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    fn node(n: u8, region: &str) -> Node {
        Node {
            region: region.into(),
            version: version::REGIONS,
            ..Node::new("h", u16::from(n), ([127, 0, 0, 1], u16::from(n)).into())
        }
    }

    fn happens(topology: &mut Topology, change: &Change) {
        let epoch = topology.epoch + 1;
        topology.apply(epoch, change);
        assert_eq!(topology.epoch, epoch, "{change:?} does nothing");
    }

    fn joins(topology: &mut Topology, n: u8, region: &str) {
        happens(topology, &Change::Join { id: id(n), node: node(n, region) });
    }

    /// Does all there is to do; copies that are to go do so at once.
    fn arranged(topology: &mut Topology, silent: &[u8]) {
        let silent = silent.iter().copied().map(id).collect();
        for _ in 0..20 {
            let Some(change) = next(topology, &silent, 1) else { return };
            happens(topology, &change);
            for (shard, Shard { arranged, leaving, .. }) in topology.shards.clone() {
                let epoch = topology.epoch + 1;
                topology.apply(epoch, &Change::Spared { shard, since: arranged, copies: leaving });
            }
        }
        panic!("it does not come to an end: {topology:#?}");
    }

    /// Nodes 1 to 3 with six shards.
    fn formed(region: &str) -> Topology {
        let mut topology = Topology::default();
        let meta = (1..=3).map(|n| (id(n), n.into())).collect();
        let nodes = (1..=3).map(|n| (id(n), node(n, region))).collect();
        happens(&mut topology, &Change::Form { nodes, meta, shards: 6, copies: 3 });
        happens(
            &mut topology,
            &Change::Reshape(Wish { shards: Some(6), copies: Some(3), ..Wish::default() }),
        );
        topology
    }

    /// How many copies of each node vote, and how many only follow.
    fn copies(topology: &Topology) -> Vec<(usize, usize)> {
        let count =
            |holds: &dyn Fn(&Shard) -> bool| topology.shards.values().filter(|shard| holds(shard)).count();
        let of =
            |id: &NodeId| (count(&|shard| shard.votes(*id)), count(&|shard| shard.following.contains(id)));
        topology.nodes.keys().map(of).collect()
    }

    #[test]
    fn another_region_follows_with_one_copy_of_each_shard_and_has_no_votes() {
        let mut topology = formed("eu");
        joins(&mut topology, 4, "us");
        joins(&mut topology, 5, "us");
        joins(&mut topology, 6, "asia");
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology), [(6, 0), (6, 0), (6, 0), (0, 3), (0, 3), (0, 6)]);
        assert!(topology.shards.values().all(|shard| topology.is_at_home(shard.home)));
        assert_eq!(topology.meta_voters(&BTreeSet::new()).len(), 3);
        arranged(&mut topology, &[4]);
        assert_eq!(copies(&topology)[3..], [(0, 0), (0, 6), (0, 6)]);
        arranged(&mut topology, &[4, 5]);
        assert_eq!(copies(&topology)[3..], [(0, 0), (0, 6), (0, 6)], "nobody else is there");
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology)[3..], [(0, 3), (0, 3), (0, 6)]);
        let epoch = topology.epoch;
        topology.apply(99, &Change::Home { shard: GroupId(1), id: id(4) });
        assert_eq!(topology.epoch, epoch, "who only follows is nobody's home");
        happens(&mut topology, &Change::Reshape(Wish { without: vec![id(5), id(6)], ..Wish::default() }));
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology), [(6, 0), (6, 0), (6, 0), (0, 6)]);
    }

    #[test]
    fn a_cluster_is_given_regions_without_anything_being_moved() {
        let mut topology = formed("");
        let before = copies(&topology);
        for n in 1..=3 {
            joins(&mut topology, n, "eu");
            arranged(&mut topology, &[]);
            assert_eq!((&*topology.home, copies(&topology)), ("eu", before.clone()));
        }
        joins(&mut topology, 4, "us");
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology)[3], (0, 6));
    }

    #[test]
    fn what_has_no_regions_is_written_as_it_ever_was() {
        let text = serde_json::to_string(&formed("")).unwrap();
        assert!(["region", "home\":\"\"", "following"].iter().all(|new| !text.contains(new)), "{text}");
    }

    #[test]
    fn a_promoted_region_gets_all_votes_and_the_former_home_follows() {
        let mut topology = formed("eu");
        (4..=6).for_each(|n| joins(&mut topology, n, "us"));
        arranged(&mut topology, &[]);
        let promote = |region: &str| Change::Promote { region: region.into() };
        topology.apply(99, &promote("asia"));
        assert_eq!(topology.home, "eu", "nobody is there");
        happens(&mut topology, &promote("us"));
        let before = topology.clone();
        happens(&mut topology, &next(&before, &BTreeSet::new(), 1).unwrap());
        for (group, shard) in &topology.shards {
            let known = &before.shards[group];
            assert!(shard.voting().all(|id| !topology.is_at_home(id) || shard.votes(id)), "all at once");
            let stays = |id: &NodeId| known.copies.get(id).is_none_or(|member| *member == shard.copies[id]);
            assert!(shard.copies.keys().all(stays), "whoever had a copy goes on with it");
        }
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology), [(0, 2), (0, 2), (0, 2), (6, 0), (6, 0), (6, 0)]);
        let homes = |n: u8| topology.shards.values().filter(|shard| shard.home == id(n)).count();
        assert_eq!([4, 5, 6].map(homes), [2; 3]);
        let voters = topology.meta_voters(&BTreeSet::new());
        assert!((4..=6).all(|n| voters.contains(&topology.meta[&id(n)])) && voters.len() == 3);
        happens(&mut topology, &promote("eu"));
        arranged(&mut topology, &[2, 3]);
        assert_eq!(copies(&topology)[0], (6, 0));
        arranged(&mut topology, &[]);
        assert_eq!(copies(&topology), [(6, 0), (6, 0), (6, 0), (0, 2), (0, 2), (0, 2)]);
    }
}
