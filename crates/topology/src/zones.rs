//! Availability zones: sets of nodes that may fail together.
//!
//! A group survives the loss of a zone if a majority of its voters is elsewhere. So no zone gets more of a group's voters than the
//! sizes of the zones force on it. A node without a zone counts as a zone of its own, which makes a cluster without zones no special
//! case. Only the primary region has voters, so the zones of other regions do not matter.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::NodeId;

use crate::Topology;

/// What fails together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Zone<'a> {
    Named(&'a str),
    Node(NodeId),
}

/// What is left of a group when the zone is lost that it needs most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Survival {
    Nothing,
    /// Enough for a recovery.
    Replica,
    Majority,
}

impl Topology {
    pub(crate) fn zone(&self, id: NodeId) -> Zone<'_> {
        let named = self.nodes.get(&id).filter(|node| !node.zone.is_empty());
        named.map_or(Zone::Node(id), |node| Zone::Named(&node.zone))
    }

    pub(crate) fn has_zones(&self) -> bool {
        self.nodes.values().any(|node| !node.zone.is_empty())
    }

    /// How many of `nodes` are in the zone of `id`.
    pub(crate) fn in_zone_of<'n>(&self, id: NodeId, nodes: impl IntoIterator<Item = &'n NodeId>) -> usize {
        let zone = self.zone(id);
        nodes.into_iter().filter(|other| self.zone(**other) == zone).count()
    }

    /// How many of `nodes` each zone has.
    pub(crate) fn by_zone(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeMap<Zone<'_>, usize> {
        let mut counts = BTreeMap::new();
        nodes.into_iter().for_each(|id| *counts.entry(self.zone(id)).or_default() += 1);
        counts
    }

    /// The most voters that one zone has when a group of so many is spread as well as it can be.
    pub(crate) fn zone_quota(&self, voters: usize) -> usize {
        let zones = self.by_zone(self.at_home());
        let suffices = |quota: &usize| zones.values().map(|nodes| nodes.min(quota)).sum::<usize>() >= voters;
        (1..voters).find(suffices).unwrap_or(voters)
    }

    /// The named zones without which these voters are no majority.
    pub(crate) fn critical_zones(&self, voters: impl IntoIterator<Item = NodeId>) -> Vec<&str> {
        let zones = self.by_zone(voters);
        let all: usize = zones.values().sum();
        let critical = zones.into_iter().filter_map(|(zone, voters)| match zone {
            Zone::Named(name) if 2 * voters >= all => Some(name),
            _ => None,
        });
        critical.collect()
    }

    /// What these voters survive, beyond the `silent` ones among them.
    pub(crate) fn survival(&self, voters: &BTreeSet<NodeId>, silent: &BTreeSet<NodeId>) -> Survival {
        let zones = self.by_zone(voters.difference(silent).copied());
        match zones.values().sum::<usize>() - zones.values().max().unwrap_or(&0) {
            0 => Survival::Nothing,
            left if 2 * left > voters.len() => Survival::Majority,
            _ => Survival::Replica,
        }
    }

    /// Adds `candidates` to `chosen` until there are `wanted`: always the first one of a zone that has fewest so far.
    pub(crate) fn choose_across_zones(&self, chosen: &mut Vec<NodeId>, candidates: &[NodeId], wanted: usize) {
        while chosen.len() < wanted {
            let left = candidates.iter().copied().filter(|id| !chosen.contains(id));
            let Some(next) = left.min_by_key(|id| self.in_zone_of(*id, &*chosen)) else { return };
            chosen.push(next);
        }
    }

    /// The nodes of each shard of a new cluster, its preferred leader first. `ring` has all nodes, and at least one.
    ///
    /// This runs when the metadata group's log is applied, so its result must not change between releases.
    pub(crate) fn first_places(&self, ring: &[NodeId], shards: usize, copies: usize) -> Vec<Vec<NodeId>> {
        let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
        ring.iter().cycle().take(shards).for_each(|id| *load.entry(*id).or_default() += 1);
        let place = |at: usize| {
            let mut candidates = ring.to_vec();
            candidates.rotate_left(at % ring.len());
            let mut chosen = vec![candidates[0]];
            if self.has_zones() {
                candidates.sort_by_key(|id| load.get(id).copied());
            }
            self.choose_across_zones(&mut chosen, &candidates, copies);
            chosen[1..].iter().for_each(|id| *load.entry(*id).or_default() += 1);
            chosen
        };
        (0..shards).map(place).collect()
    }
}
