//! Each node keeps a shard to lead.
//!
//! The shard that ends, or the replica that moves, is chosen for its traffic, and may be the only one that some node leads. That node
//! then takes over another of its shards, whose leader does the same, up to a node that has one to spare. No key moves for that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use slotcast_base::id::{GroupId, NodeId};

use crate::Topology;
use crate::arrangement::{Arrangement, Placement};

/// Adds the changes of preferred leaders that the arrangement needs. A node that led nothing before it stays so: an operator may want that.
pub(super) fn keep_one_each(topology: &Topology, silent: &BTreeSet<NodeId>, arrangement: &mut Arrangement) {
    let mut places = topology.placements(&Vec::from_iter(arrangement.ended.iter().copied()));
    places.extend(arrangement.shards.clone());
    let able = BTreeSet::from_iter(topology.at_home().filter(|id| !silent.contains(id)));
    let touched = arrangement.shards.keys().chain(&arrangement.ended);
    let former = BTreeSet::from_iter(touched.filter_map(|group| Some(topology.shards.get(group)?.home)));
    for id in former.intersection(&able) {
        for (group, home) in handovers(topology, &places, &able, *id).unwrap_or_default() {
            if let Some(place) = places.get_mut(&group) {
                place.home = home;
                arrangement.shards.insert(group, place.clone());
            }
        }
    }
}

/// The shortest chain of shards and their new leaders that gives `idle` one to lead. `None`: it has one, or there is no such chain.
fn handovers(
    topology: &Topology,
    places: &BTreeMap<GroupId, Placement>,
    able: &BTreeSet<NodeId>,
    idle: NodeId,
) -> Option<Vec<(GroupId, NodeId)>> {
    let led = |id: NodeId| places.values().filter(|place| place.home == id).count();
    if led(idle) > 0 {
        return None;
    }
    let mut seen = BTreeSet::from([idle]);
    let mut chains = VecDeque::from([(idle, Vec::new())]);
    while let Some((id, chain)) = chains.pop_front() {
        for (group, place) in places.iter().filter(|(_, place)| place.copies.contains(&id)) {
            if !seen.insert(place.home) {
                continue;
            }
            let mut chain = chain.clone();
            chain.push((*group, id));
            if led(place.home) > 1 || topology.removed.contains(&place.home) {
                return Some(chain);
            }
            if able.contains(&place.home) {
                chains.push_back((place.home, chain));
            }
        }
    }
    None
}
