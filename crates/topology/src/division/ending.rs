//! Which shards end when there are too many. The [pinned](Topology::pinned) one never does.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_wire::slot::SLOTS;

use crate::Topology;
use crate::division::Case;
use crate::migrations::{Ranges, State, count};

/// The shards that are tried in place of the usual one. Each costs a placement of all shards in every decision.
const ALTERNATIVES: usize = 6;
/// Another shard must save this percentage of a shard's slots, since leaders change for it.
const MARGIN_PERCENT: usize = 10;

impl Case<'_> {
    /// The shards that are too many, in the order in which they end.
    pub(super) fn ending(&self) -> Vec<GroupId> {
        let shards = &self.topology.shards;
        let drained = self.topology.drained(&self.owned).next();
        let mut ending = Vec::from_iter(drained);
        let mut homes: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (_, shard) in shards.iter().filter(|(group, _)| !ending.contains(group)) {
            *homes.entry(shard.home).or_default() += 1;
        }
        let mut left = Vec::from_iter(shards.iter().filter(|(group, _)| !ending.contains(group)).map(
            |(group, shard)| {
                (*group, shard.home, self.slots(*group), !self.topology.removed.contains(&shard.home))
            },
        ));
        let pinned = self.topology.pinned();
        // If the first shard's node leaves, another shard ends in its place. That should not be one that an operator has arranged.
        let stands_in = self.shape.shards == 0 && left.iter().any(|it| Some(it.0) == pinned && !it.3);
        while left.len() > self.wanted_shards {
            let next = (0..left.len()).min_by_key(|at| {
                let (group, home, slots, is_staying) = left[*at];
                let is_spared = stands_in && self.may_hold_tenant(group);
                // Rather than the only one of its home: each node is to lead something.
                (
                    Some(group) == pinned,
                    slots > 0,
                    is_staying,
                    is_spared,
                    homes.get(&home) == Some(&1),
                    slots,
                    Reverse(group),
                )
            });
            let Some(next) = next else { break };
            let (group, home, ..) = left.swap_remove(next);
            homes.entry(home).and_modify(|count| *count -= 1);
            ending.push(group);
        }
        // A node that leads nothing has been relieved by an operator, and would inherit the usual shard.
        let all_lead = self.topology.at_home().all(|id| shards.values().any(|shard| shard.home == id));
        match ending[..] {
            [usual] if self.shape.shards == 0 && all_lead && drained.is_none() && self.slots(usual) > 0 => {
                vec![self.cheapest(usual)]
            }
            _ => ending,
        }
    }

    /// The single ending shard that leaves the nodes most even, and then moves the fewest slots. If the `usual` one lies on nodes with
    /// few replicas, or on nodes that cannot take the leaving node's, further replicas would have to move.
    ///
    /// The choice is not recorded: each step towards an end state makes that one cheaper. If it changes all the same, a shard that
    /// has given slots is among the first to take some.
    fn cheapest(&self, usual: GroupId) -> GroupId {
        let margin = SLOTS / self.wanted_shards * MARGIN_PERCENT / 100;
        let cost = |group: &GroupId| {
            // A silent node may be back in a moment.
            let moves = self.end_state(&[*group], &BTreeSet::new());
            let unevenness: usize =
                self.at_the_end(&[*group], &moves).values().map(|held| held.len().pow(2)).sum();
            let mut sent = self.slots(*group) * self.wanted_voters.saturating_sub(1).max(1);
            for (moved, place) in &moves {
                let new = place.copies.iter().filter(|id| !self.capacity.holds(**id, *moved));
                sent += new.count() * self.slots(*moved);
                // A replica that goes from one staying node to another may find both full.
                let givers = self.topology.at_home().filter(|id| self.capacity.holds(*id, *moved));
                sent += 2 * margin * givers.filter(|id| !place.copies.contains(id)).count();
            }
            (unevenness, if *group == usual { sent } else { sent + margin })
        };
        let may_end = |group: &GroupId| *group != usual && Some(*group) != self.topology.pinned();
        let others = self.promising().into_iter().filter(may_end).take(ALTERNATIVES);
        [usual].into_iter().chain(others).min_by_key(cost).unwrap_or(usual)
    }

    /// The shards that need no repair, which an ending one would not get: first those on nodes that leave, or that have the most replicas of their zone.
    fn promising(&self) -> Vec<GroupId> {
        let load = self.load();
        let zone = |id: NodeId| self.topology.nodes.get(&id).map(|node| &node.zone);
        let mut most = BTreeMap::new();
        for id in self.topology.at_home() {
            let most = most.entry(zone(id)).or_default();
            *most = load.copies(id).max(*most);
        }
        let weight = |id: NodeId| match self.topology.removed.contains(&id) {
            true => 2,
            false => usize::from(most.get(&zone(id)) == Some(&load.copies(id))),
        };
        let mut shards = Vec::from_iter(&self.topology.shards);
        let is_awaited = |id: NodeId| self.silent.contains(&id) && !self.topology.removed.contains(&id);
        shards.retain(|(_, shard)| !shard.voting().any(is_awaited));
        shards.retain(|(group, _)| !self.may_hold_tenant(**group));
        shards.sort_by_cached_key(|(group, shard)| {
            (Reverse(shard.voting().map(weight).sum::<usize>()), self.slots(**group))
        });
        shards.into_iter().map(|(group, _)| *group).collect()
    }

    /// A shard that was left with few slots by hand may hold a large tenant.
    fn may_hold_tenant(&self, group: GroupId) -> bool {
        self.slots(group) < SLOTS / self.wanted_shards / 2 && !self.topology.was_giving(group)
    }
}

impl Topology {
    /// Whether the planner, if no shard were pinned, might end the first one in what it is doing now.
    pub(crate) fn may_end_first_shard(&self) -> bool {
        let (Some(shape), Some(first)) = (self.shape, self.shards.keys().next()) else { return false };
        self.shards.len() > self.wanted_shards(shape).max(1)
            || self.migrations.open.iter().any(|open| open.is_arranged && open.from == *first)
            || self.drained(&self.ranges_by_shard()).any(|group| group == *first)
    }

    /// The shards that were too many and have given away half or more of their slots. If one is none too many by now, it ends all the same
    /// and a new one takes its place: nothing else would give it slots again. One that somebody has emptied by hand stays as it is.
    fn drained(&self, owned: &BTreeMap<GroupId, Ranges>) -> impl Iterator<Item = GroupId> {
        let mut by_size = Vec::from_iter(owned.iter().map(|(group, slots)| (count(slots), *group)));
        by_size.sort_unstable();
        let second = by_size.get(1).map(|(slots, _)| *slots);
        let small = by_size.into_iter().take_while(move |(slots, _)| Some(2 * slots) <= second);
        small.map(|(_, group)| group).filter(|group| self.was_giving(*group) && Some(*group) != self.pinned())
    }

    /// Whether a shard's last migration was one by which the planner took slots from it.
    fn was_giving(&self, group: GroupId) -> bool {
        let last = self.migrations.over.iter().rfind(|over| over.from == group || over.to == group);
        last.is_some_and(|over| over.from == group && over.is_arranged && over.state == State::Done)
    }
}
