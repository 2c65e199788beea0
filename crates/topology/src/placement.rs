//! Which nodes hold the replicas of the existing shards. The goals, in this order:
//!
//! 1. No node gets a replica for which it lacks the [capacity](crate::capacity).
//! 2. Each shard has the wanted number of voters, on nodes that stay and answer. A silent or leaving node keeps its replica while no
//!    other can take it.
//! 3. No [zone](crate::zones) has more of a shard's voters than its quota.
//! 4. No node has two replicas more than another. A replica that moves may bring the leadership along.
//!
//! No move for one goal harms an earlier one, so the moves come to an end, however the sizes change meanwhile.
//!
//! A lack of room may delay a move, but never sends a replica where its shard would survive less. A cache evicts keys for what an
//! operator asks for, and to swap replicas between zones. It never shrinks to the size of a small zone unasked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};

use crate::arrangement::Placement;
use crate::capacity::{Capacity, Need, Wait};
use crate::migrations::{Ranges, count};
use crate::{Topology, regions};

/// What is to be placed.
#[derive(Clone, Copy)]
pub(crate) struct Goal<'a> {
    /// Voters of each shard.
    pub voters: usize,
    /// Whether replicas also move only so that nodes have equally many.
    pub evens_out: bool,
    /// The nodes that give a replica for that, before others with as many.
    pub givers: &'a [NodeId],
    /// The shards' slots, if those nodes are to give their largest shard.
    pub largest_of: Option<&'a BTreeMap<GroupId, Ranges>>,
    /// Shards that count as gone.
    pub ending: &'a [GroupId],
}

impl Goal<'_> {
    /// For all shards, with nodes that have equally many replicas.
    pub fn even(voters: usize) -> Self {
        Goal { voters, evens_out: true, givers: &[], largest_of: None, ending: &[] }
    }
}

/// The shards that are to be elsewhere.
pub(crate) fn changes(
    topology: &Topology,
    silent: &BTreeSet<NodeId>,
    goal: Goal<'_>,
    capacity: &mut Capacity,
) -> BTreeMap<GroupId, Placement> {
    let now = topology.placements(goal.ending);
    let able: BTreeSet<NodeId> = topology.at_home().filter(|id| !silent.contains(id)).collect();
    let quota = topology.zone_quota(goal.voters);
    let load = Load::of(topology, goal.ending);
    let paired = now.values().flat_map(|place| {
        place.copies.iter().copied().filter(|id| topology.in_zone_of(*id, &place.copies) > 1)
    });
    let paired = if quota > 1 { paired.collect() } else { BTreeSet::new() };
    let mut placer =
        Placer { topology, silent, able: &able, wanted: goal.voters, quota, paired, load, capacity };
    let mut places = now.clone();
    // A shard that most of the emptiest nodes hold already has the fewest of them to choose from, so it chooses first.
    let fewest = able.iter().map(|id| placer.load.copies(*id)).min();
    let mut in_order = Vec::from_iter(&mut places);
    in_order.sort_by_cached_key(|(_, place)| {
        Reverse(
            place.copies.intersection(&able).filter(|id| Some(placer.load.copies(**id)) == fewest).count(),
        )
    });
    for (group, place) in in_order {
        placer.replace(*group, place);
    }
    let share = placer.even_share(places.len());
    for (group, place) in &mut places {
        while placer.spread(*group, place, share) {}
    }
    let mut takers = if goal.evens_out { able.clone() } else { BTreeSet::new() };
    while let Some(to) = takers.iter().copied().min_by_key(|id| placer.load.copies(*id))
        && able.iter().any(|id| placer.load.copies(*id) >= placer.load.copies(to) + 2)
    {
        if !placer.even_out(&mut places, to, goal) {
            takers.remove(&to);
        }
    }
    regions::follow(topology, silent, &mut places, capacity);
    places.retain(|group, place| now.get(group) != Some(place));
    places
}

impl Topology {
    /// Where the shards are now, without the `ending` ones.
    pub(crate) fn placements(&self, ending: &[GroupId]) -> BTreeMap<GroupId, Placement> {
        let lasting = self.shards.iter().filter(|(group, _)| !ending.contains(group));
        BTreeMap::from_iter(lasting.map(|(id, shard)| {
            let copies = shard.voting().collect();
            (*id, Placement { home: shard.home, copies, following: shard.following.clone() })
        }))
    }
}

/// How much each node has.
#[derive(Default)]
pub(crate) struct Load {
    copies: BTreeMap<NodeId, usize>,
    homes: BTreeMap<NodeId, usize>,
}

impl Load {
    /// Without the `ending` shards.
    pub fn of(topology: &Topology, ending: &[GroupId]) -> Load {
        let mut load = Load::default();
        for (_, shard) in topology.shards.iter().filter(|(group, _)| !ending.contains(group)) {
            shard.voting().for_each(|id| *load.copies.entry(id).or_default() += 1);
            *load.homes.entry(shard.home).or_default() += 1;
        }
        load
    }

    pub fn copies(&self, id: NodeId) -> usize {
        self.copies.get(&id).copied().unwrap_or(0)
    }

    pub fn homes(&self, id: NodeId) -> usize {
        self.homes.get(&id).copied().unwrap_or(0)
    }

    /// A shard goes from one place to another.
    fn change(&mut self, from: &Placement, to: &Placement) {
        from.copies.iter().for_each(|id| *self.copies.entry(*id).or_default() -= 1);
        *self.homes.entry(from.home).or_default() -= 1;
        to.copies.iter().for_each(|id| *self.copies.entry(*id).or_default() += 1);
        *self.homes.entry(to.home).or_default() += 1;
    }
}

struct Placer<'a> {
    topology: &'a Topology,
    silent: &'a BTreeSet<NodeId>,
    /// Nodes that may get a voter.
    able: &'a BTreeSet<NodeId>,
    /// Voters of a shard.
    wanted: usize,
    /// The most of them that a zone should have.
    quota: usize,
    /// Nodes that share a shard with another of their zone. Only they can hand a replica on to another zone.
    paired: BTreeSet<NodeId>,
    load: Load,
    capacity: &'a mut Capacity,
}

impl Placer<'_> {
    /// Whether a node is to have no votes.
    fn is_to_go(&self, id: NodeId) -> bool {
        self.topology.removed.contains(&id) || !self.topology.is_at_home(id)
    }

    /// Whether a node that an operator has left with nothing to lead should not inherit this shard. Only the first shard outlasts its
    /// leaving node while there are more shards than nodes.
    fn stays_relieved(&self, group: GroupId, id: NodeId) -> bool {
        let topology = self.topology;
        topology.pinned() == Some(group)
            && topology.shards.len() > topology.at_home().count()
            && topology.shards.values().all(|shard| shard.home != id)
    }

    /// Gives a shard as many voters as are wanted, on nodes that may have them.
    fn replace(&mut self, group: GroupId, place: &mut Placement) {
        // Of a thousand shards nearly all are as they should be, and this is asked after each change.
        if place.copies.len() == self.wanted && place.copies.is_subset(self.able) {
            return;
        }
        let survival = |place: &Placement| self.topology.survival(&place.copies, self.silent);
        // What was asked for may itself survive less, such as fewer voters or the removal of a zone.
        let (unlimited, _) = self.choose(group, place, |_, _| true);
        // A dead node that is removed has lowered the survival already. That excuses no lasting choice where room is about to be made.
        let (coming, _) = self.choose(group, place, |id, need| match need {
            Need::Requested => self.capacity.will_have_room(id, group),
            _ => self.capacity.fits(id, group, need),
        });
        let awaited = self.silent.iter().copied().filter(|id| !self.is_to_go(*id)).collect();
        let regained = self.topology.survival(&place.copies, &awaited).min(survival(&coming));
        let least = survival(place).max(regained).min(survival(&unlimited));
        let (mut changed, mut wait) =
            self.choose(group, place, |id, need| self.capacity.fits(id, group, need));
        if survival(&changed) < least {
            changed = place.clone();
            wait = Some(Wait::ReplicaInZone);
        }
        if matches!(wait, Some(Wait::Replica | Wait::ReplicaInZone)) {
            let (later, _) = self.choose(group, place, |id, need| match need {
                Need::Requested => self.capacity.can_make_room(id, group),
                _ => self.capacity.fits(id, group, need),
            });
            if survival(&later) >= least {
                for id in later.copies {
                    self.capacity.reserve(id, group);
                }
            }
        }
        if let Some(wait) = wait {
            self.capacity.wait(wait, group);
        }
        self.change(group, place, changed);
    }

    /// A shard's best voters among the nodes that have room, and what is left waiting.
    fn choose(
        &self,
        group: GroupId,
        place: &Placement,
        has_room: impl Fn(NodeId, Need) -> bool,
    ) -> (Placement, Option<Wait>) {
        let Placer { topology, wanted, .. } = *self;
        let mut copies = Vec::new();
        let mut kept = Vec::from_iter(&place.copies & self.able);
        // One too many goes from where most are, but never from home.
        kept.sort_by_key(|id| (*id != place.home, self.load.copies(*id), *id));
        topology.choose_across_zones(&mut copies, &kept, wanted);
        // A silent node may be back in a moment, so less is spent on replacing it.
        let staying = place.copies.iter().filter(|id| !self.is_to_go(**id)).count();
        let requested = copies.len() + wanted.saturating_sub(staying);
        // A shard that gives up voters must not be left with only those of its crowded zones.
        while place.copies.len() > wanted
            && copies.last().is_some_and(|id| topology.in_zone_of(*id, &copies) > self.quota)
        {
            copies.pop();
        }
        let mut others = Vec::from_iter(self.able.iter().copied().filter(|id| !copies.contains(id)));
        // One that was to go, or only followed, has all of it already.
        others.sort_by_cached_key(|id| {
            let is_tight =
                [Need::Automatic, Need::Requested].map(|need| !self.capacity.fits(*id, group, need));
            let load = (self.load.copies(*id), !self.paired.contains(id), self.load.homes(*id));
            (!self.capacity.holds(*id, group), is_tight, load, *id)
        });
        let mut waits = None;
        for (count, need, wait) in
            [(requested, Need::Requested, Wait::Replica), (wanted, Need::Automatic, Wait::Takeover)]
        {
            others.retain(|id| has_room(*id, need));
            topology.choose_across_zones(&mut copies, &others, count);
            if copies.len() < count.min(self.able.len()) {
                waits = Some(wait);
                break;
            }
        }
        // Where there are too few others, those stay that were to go; who neither stays nor answers is of no use.
        let has_left = |id: &NodeId| self.is_to_go(*id);
        let (silent, answering): (Vec<NodeId>, Vec<NodeId>) = place
            .copies
            .iter()
            .copied()
            .filter(|id| !copies.contains(id))
            .partition(|id| self.silent.contains(id));
        let silent = silent.into_iter().filter(|id| !has_left(id));
        let lacking = wanted - copies.len();
        copies.extend(answering.into_iter().chain(silent).take(lacking));
        let key = |id: &NodeId| {
            let is_relieved = self.stays_relieved(group, *id);
            (
                self.silent.contains(id),
                has_left(id),
                is_relieved,
                !place.copies.contains(id),
                self.load.homes(*id),
                *id,
            )
        };
        let Some(heir) = copies.iter().copied().min_by_key(key) else { return (place.clone(), waits) };
        // If it is to leave, and there is a better one.
        let stays = copies.contains(&place.home) && (!has_left(&place.home) || has_left(&heir));
        let home = if stays { place.home } else { heir };
        (Placement { home, copies: copies.into_iter().collect(), ..place.clone() }, waits)
    }

    /// How many replicas each node has in the end, if all nodes answer and the zones let them have equally many.
    fn even_share(&self, shards: usize) -> Option<usize> {
        let share = (shards * self.wanted).div_ceil(self.able.len().max(1));
        let zones = self.topology.by_zone(self.able.iter().copied());
        let places: usize = zones.values().map(|nodes| (nodes * share).min(shards * self.quota)).sum();
        (places >= shards * self.wanted && self.able.len() == self.topology.at_home().count())
            .then_some(share)
    }

    /// Moves one voter out of a zone that exceeds the quota.
    ///
    /// Full caches can only swap replicas, and one of them has to evict keys for the first half of a swap. But none does so beyond its
    /// `share`: the first node of a new zone would shrink the whole cache to its own size.
    fn spread(&mut self, group: GroupId, place: &mut Placement, share: Option<usize>) -> bool {
        let voters = |id: NodeId| self.topology.in_zone_of(id, &place.copies);
        let crowded = place.copies.intersection(self.able).copied().filter(|id| voters(*id) > self.quota);
        let Some(from) = crowded.max_by_key(|id| (voters(*id), *id != place.home, self.load.copies(*id)))
        else {
            return false;
        };
        let others = self.able.difference(&place.copies).copied();
        let others: Vec<NodeId> = others.filter(|id| voters(*id) + 2 <= voters(from)).collect();
        let is_swap = |id: &NodeId| share.is_some_and(|share| self.load.copies(*id) <= share);
        let fits = |id: &NodeId| {
            self.capacity.fits(*id, group, if is_swap(id) { Need::Requested } else { Need::Automatic })
        };
        let key = |id: &NodeId| {
            let is_new = !self.capacity.holds(*id, group);
            (voters(*id), is_new, !self.should_lead(place, *id), self.load.copies(*id))
        };
        let to = others.iter().copied().filter(fits).min_by_key(key);
        match to {
            Some(to) => self.shift(group, place, from, to),
            None if others.is_empty() => {}
            None => {
                let evicts = |id: &NodeId| is_swap(id) && self.capacity.can_make_room(*id, group);
                if let Some(id) = others.into_iter().filter(evicts).min_by_key(key) {
                    self.capacity.reserve(id, group);
                }
                self.capacity.wait(Wait::Zone, group);
            }
        }
        to.is_some()
    }

    /// Moves one voter to a node from another that has at least two more, if there is any that may move.
    fn even_out(&mut self, places: &mut BTreeMap<GroupId, Placement>, to: NodeId, goal: Goal<'_>) -> bool {
        let has_more = |id: &NodeId| self.load.copies(*id) >= self.load.copies(to) + 2;
        let givers: BTreeSet<NodeId> = self.able.iter().copied().filter(has_more).collect();
        if givers.is_empty() {
            return false;
        }
        // When a node leaves, the other nodes of its ending shard take its replicas, and they cannot take what they hold already. So
        // two shards should not lie on the same nodes, nor two nodes hold the same shards.
        let own =
            Vec::from_iter(places.values().map(|place| &place.copies).filter(|nodes| nodes.contains(&to)));
        let mut shared: BTreeMap<NodeId, usize> = BTreeMap::new();
        for id in own.iter().copied().flatten() {
            *shared.entry(*id).or_default() += 1;
        }
        let mut moves = Vec::new();
        for (group, place) in places.iter().filter(|(_, place)| !place.copies.contains(&to)) {
            let voters = |id: NodeId| self.topology.in_zone_of(id, &place.copies);
            let slots = goal.largest_of.and_then(|owned| owned.get(group)).map(|ranges| count(ranges));
            for from in place.copies.intersection(&givers).copied() {
                let is_within_zone = self.topology.zone(from) == self.topology.zone(to);
                // The quota is for a shard that has all its voters.
                let quota = if place.copies.len() < self.wanted { 0 } else { self.quota };
                if is_within_zone || voters(to) < quota.max(voters(from)) {
                    let leadership = (!self.should_lead(place, to), place.home == from);
                    let giver = (self.load.copies(from), goal.givers.contains(&from), slots, from);
                    let others = place.copies.iter().filter(|id| **id != from);
                    let is_repeated = own.iter().any(|nodes| others.clone().all(|id| nodes.contains(id)));
                    let overlap = (is_repeated, others.filter_map(|id| shared.get(id)).max());
                    moves.push((Reverse(giver), (leadership, overlap), *group));
                }
            }
        }
        moves.sort_unstable();
        let best = moves.into_iter().find(|(.., group)| self.capacity.fits(to, *group, Need::Automatic));
        let Some((Reverse((.., from)), _, group)) = best else { return false };
        places.entry(group).and_modify(|place| self.shift(group, place, from, to));
        true
    }

    /// Whether leaderships would be more even if this node had the shard's.
    fn should_lead(&self, place: &Placement, id: NodeId) -> bool {
        self.load.homes(place.home) >= self.load.homes(id) + 2
    }

    fn shift(&mut self, group: GroupId, place: &mut Placement, from: NodeId, to: NodeId) {
        let mut changed = place.clone();
        changed.copies.remove(&from);
        changed.copies.insert(to);
        if place.home == from || self.should_lead(place, to) {
            changed.home = to;
        }
        self.change(group, place, changed);
    }

    fn change(&mut self, group: GroupId, place: &mut Placement, changed: Placement) {
        changed.copies.iter().for_each(|id| self.capacity.assign(*id, group));
        self.load.change(place, &changed);
        *place = changed;
    }
}
