//! Shards that end: where their slots go, and when the replicas of the others move.
//!
//! The replicas of an ending shard stay where they are, also on a node that leaves. The other shards are placed as if it were gone
//! already. That is the end state, and each step towards it is taken as soon as it costs no key.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_wire::slot::SLOTS;

use crate::arrangement::{Arrangement, Placement};
use crate::capacity::{Capacity, Need, Sizes};
use crate::division::{Case, LIGHTEST_PERCENT, Resize, placing, shares, split_off};
use crate::migrations::Wanted;
use crate::placement::Goal;
use crate::{Shard, Topology, placement};

/// Where room is short, an ending shard's slots are dealt out in so many portions. Each may become a migration.
const PORTIONS: usize = 128;

/// The shards that are elsewhere in the end state.
pub(super) type Moves = BTreeMap<GroupId, Placement>;

impl Case<'_> {
    /// The next step towards the end state. `None`: there is none that the ordinary placement of replicas should wait for.
    pub(super) fn shrink(&mut self, ending: &[GroupId]) -> Option<Resize> {
        let mut shards = self.topology.shards.values();
        let is_leaving = |shard: &Shard| shard.voting().any(|id| self.topology.removed.contains(&id));
        if ending.is_empty() && !shards.clone().any(is_leaving)
            || !shards.all(|shard| self.is_sound(shard, |id| self.is_away(id)))
        {
            return None;
        }
        let repairs = self.repairs(ending);
        if !repairs.is_empty() {
            return Some(Resize::Step(placing(repairs)));
        }
        // A node that has missed a question will answer the next, or fall silent.
        let is_unheard = |id| self.is_away(id) || self.sizes.unknown_nodes.contains(&id);
        if !self.topology.shards.values().all(|shard| self.is_sound(shard, is_unheard)) {
            return Some(Resize::Pending);
        }
        let moves = self.end_state(ending, self.silent);
        let is_reachable = self
            .at_the_end(ending, &moves)
            .iter()
            .all(|(id, held)| self.is_away(*id) || self.capacity.lossless_excess(*id, held).is_none());
        // A move that only makes room is of use once a single shard is left to end, and if all else fits then.
        let early = self.lossless(&moves, ending.len() <= 1 && is_reachable);
        if !early.is_empty() && (is_reachable || !ending.is_empty()) {
            return Some(Resize::Step(placing(early)));
        }
        if ending.is_empty() {
            if self.topology.migrations.open.iter().any(|open| open.is_arranged) {
                return Some(Resize::Pending);
            }
            if is_reachable {
                return (!moves.is_empty() && !self.is_settled()).then_some(Resize::Pending);
            }
            if !self.knows_limits() {
                return Some(Resize::Pending);
            }
            return self
                .lighten(&moves)
                .map(|step| if self.is_settled() { Resize::Step(step) } else { Resize::Pending });
        }
        if self.sizes.is_importing {
            return None;
        }
        if !self.may_move_slots() || !self.is_settled() {
            return Some(Resize::Pending);
        }
        self.one_less(ending, &moves).map(Resize::Step)
    }

    /// Replaces silent voters wherever there is room now, since the end state may be far off. The first `ending` shard is gone sooner
    /// than it is repaired, and a removed node's replica of a lasting shard goes straight to its place in the end state.
    fn repairs(&self, ending: &[GroupId]) -> Moves {
        if self.silent.is_empty() {
            return Moves::new();
        }
        let goal = Goal {
            evens_out: false,
            ending: &ending[..ending.len().min(1)],
            ..Goal::even(self.wanted_voters)
        };
        let mut moves = placement::changes(self.topology, self.silent, goal, &mut self.capacity.clone());
        moves.retain(|group, place| {
            let mut dropped = self
                .silent
                .difference(&place.copies)
                .filter(|id| ending.contains(group) || !self.topology.removed.contains(id));
            self.topology.shards.get(group).is_some_and(|shard| dropped.any(|id| shard.votes(*id)))
        });
        let mut capacity = self.capacity.clone();
        let mut repairs = self.lossless(&moves, true);
        repairs.retain(|group, place| {
            let is_harmless = !ending.contains(group)
                || place
                    .copies
                    .iter()
                    .all(|id| capacity.holds(*id, *group) || self.can_spare(&capacity, *id, *group, ending));
            if is_harmless {
                place.copies.iter().for_each(|id| capacity.assign(*id, *group));
            }
            is_harmless
        });
        repairs
    }

    /// Whether a node has room for one more `ending` shard on top of its share of the end state, which may arrive before that shard ends.
    fn can_spare(&self, capacity: &Capacity, id: NodeId, shard: GroupId, ending: &[GroupId]) -> bool {
        let all = self.topology.shards.keys().copied().collect();
        let total = self.sizes.shards.values().copied().fold(0, u64::saturating_add);
        let share =
            (total / self.topology.at_home().count().max(1) as u64).saturating_mul(self.wanted_voters as u64);
        let held = ending.iter().copied().filter(|it| *it == shard || capacity.holds(id, *it)).collect();
        capacity.lossless_excess(id, &all).is_none()
            || capacity.lossless_room(id, &held).is_none_or(|room| room >= share)
    }

    /// Moves slots out of a shard of a node that lacks room for the end state, such as one with a replica more than others. They go
    /// only to shards whose nodes have room and that have given none, so none comes back. A shard that has yet to move gives first: it travels lighter then.
    fn lighten(&mut self, moves: &Moves) -> Option<Arrangement> {
        if self.shape.shards != 0 || !self.may_move_slots() {
            return None;
        }
        let held = self.at_the_end(&[], moves);
        let lightest = SLOTS / self.wanted_shards * LIGHTEST_PERCENT / 100;
        let (excess, from) = held.iter().filter(|(id, _)| !self.is_away(**id)).find_map(|(id, shards)| {
            let excess = self.capacity.lossless_excess(*id, shards)?;
            let able = shards
                .iter()
                .copied()
                .filter(|shard| self.slots(*shard) > lightest && self.bytes(*shard, self.slots(*shard)) > 0);
            Some((excess, able.max_by_key(|shard| (moves.contains_key(shard), self.slots(*shard)))?))
        })?;
        let spare = self.slots(from) - lightest;
        let slots = (1..=spare).find(|slots| *slots == spare || self.bytes(from, *slots) > excess)?;
        let Topology { shards, migrations, .. } = self.topology;
        let since_last_ended =
            migrations.over.iter().rev().take_while(|over| shards.contains_key(&over.from));
        let givers =
            BTreeSet::from_iter(since_last_ended.filter(|over| over.is_arranged).map(|over| over.from));
        let targets =
            Vec::from_iter(shards.keys().copied().filter(|shard| *shard != from && !givers.contains(shard)));
        let taken = self.by_room(from, slots, &targets, Rooms::new(self, from, &held))?;
        self.dealt(from, taken)
    }

    /// The moves to the end state, which has no regard for room.
    pub(super) fn end_state(&self, ending: &[GroupId], silent: &BTreeSet<NodeId>) -> Moves {
        let goal = Goal { ending, ..Goal::even(self.wanted_voters) };
        let unlimited = &mut Capacity::new(self.topology, &Sizes::default());
        placement::changes(self.topology, silent, goal, unlimited)
    }

    /// The shards of each node in the end state.
    pub(super) fn at_the_end(
        &self,
        ending: &[GroupId],
        moves: &Moves,
    ) -> BTreeMap<NodeId, BTreeSet<GroupId>> {
        let mut held: BTreeMap<NodeId, BTreeSet<GroupId>> = BTreeMap::new();
        for (group, shard) in self.topology.shards.iter().filter(|(group, _)| !ending.contains(group)) {
            let nodes = match moves.get(group) {
                Some(place) => &place.copies | &place.following,
                None => shard.copies.keys().copied().collect(),
            };
            for id in nodes {
                held.entry(id).or_default().insert(*group);
            }
        }
        held
    }

    /// Whether a shard works, and lacks nothing but a replacement for some voters.
    fn is_sound(&self, shard: &Shard, is_down: impl Fn(NodeId) -> bool) -> bool {
        let voters = shard.voting().count();
        voters >= self.wanted_voters
            && 2 * shard.voting().filter(|id| !is_down(*id)).count() > voters
            && shard.voting().all(|id| self.topology.is_at_home(id))
    }

    /// The moves for which there is room now: `all` of them, or those that relieve a leaving or silent node.
    fn lossless(&self, moves: &Moves, all: bool) -> Moves {
        let is_to_go = |id: &NodeId| self.silent.contains(id) || self.topology.removed.contains(id);
        let mut capacity = self.capacity.clone();
        let mut possible = Moves::new();
        for (group, place) in moves {
            let before =
                self.topology.shards.get(group).map_or(0, |shard| shard.voting().filter(is_to_go).count());
            let nodes = || place.copies.iter().chain(&place.following);
            if (all || place.copies.iter().copied().filter(is_to_go).count() < before)
                && nodes().all(|id| capacity.fits(*id, *group, Need::Lossless))
            {
                for id in nodes() {
                    capacity.assign(*id, *group);
                }
                possible.insert(*group, place.clone());
            }
        }
        possible
    }

    /// The first of the `ending` shards gives slots away, or ends if it has none.
    pub(super) fn one_less(&mut self, ending: &[GroupId], moves: &Moves) -> Option<Arrangement> {
        let from = *ending.first()?;
        let slots = self.slots(from);
        if slots == 0 {
            return Some(Arrangement { ended: BTreeSet::from([from]), ..Arrangement::default() });
        }
        let mut candidates = self.candidates(&self.topology.shards.get(&from)?.voting().collect());
        candidates.retain(|candidate| !ending.contains(&candidate.shard));
        let even = shares::taken(candidates.clone(), SLOTS.div_ceil(candidates.len().max(1)), slots);
        let rooms = Rooms::new(self, from, &self.at_the_end(ending, moves));
        let targets = Vec::from_iter(candidates.iter().map(|candidate| candidate.shard));
        let lossless =
            match rooms.clone().hold(even.iter().map(|(to, slots)| (*to, self.bytes(from, *slots)))) {
                true => Some(even.clone()),
                false => self.by_room(from, slots, &targets, rooms),
            };
        let taken = lossless.map_or(even, |taken| first_stage(taken, moves));
        self.dealt(from, taken)
    }

    /// Moves so many of a shard's slots to each of some others.
    fn dealt(&mut self, from: GroupId, taken: Vec<(GroupId, usize)>) -> Option<Arrangement> {
        let mut owned = self.owned.get(&from)?.clone();
        let wanted =
            taken.into_iter().map(|(to, slots)| Wanted { slots: split_off(&mut owned, slots), from, to });
        self.if_room(wanted.collect())
    }

    /// Deals so many of a shard's slots out to the `targets`: to its neighbours while they have room, unless the rest would not fit
    /// then. `None`: they do not fit.
    fn by_room(
        &self,
        from: GroupId,
        slots: usize,
        targets: &[GroupId],
        rooms: Rooms,
    ) -> Option<Vec<(GroupId, usize)>> {
        let candidates = self.candidates(&self.topology.shards.get(&from)?.voting().collect());
        let neighbours = candidates.iter().filter(|it| it.is_neighbour).map(|it| it.shard).collect();
        self.in_portions(from, slots, targets, &neighbours, rooms.clone())
            .or_else(|| self.in_portions(from, slots, targets, &BTreeSet::new(), rooms))
    }

    /// Gives each portion to the target whose nodes have most room, among the `preferred` ones while it fits there.
    fn in_portions(
        &self,
        from: GroupId,
        mut left: usize,
        targets: &[GroupId],
        preferred: &BTreeSet<GroupId>,
        mut rooms: Rooms,
    ) -> Option<Vec<(GroupId, usize)>> {
        let mut taken = Vec::from_iter(targets.iter().map(|shard| (*shard, 0)));
        let portion = left.div_ceil(PORTIONS);
        while left > 0 {
            let slots = portion.min(left);
            let bytes = self.bytes(from, slots);
            let (to, count) = taken.iter_mut().max_by_key(|(to, count)| {
                let room = rooms.of(*to);
                (room >= bytes && preferred.contains(to), room, Reverse(*count))
            })?;
            if !rooms.hold([(*to, bytes)]) {
                return None;
            }
            *count += slots;
            left -= slots;
        }
        taken.retain(|(_, count)| *count > 0);
        Some(taken)
    }
}

/// Shards whose replicas have yet to move get their slots last, and one by one: what goes before may make room for those replicas.
fn first_stage(taken: Vec<(GroupId, usize)>, moves: &Moves) -> Vec<(GroupId, usize)> {
    let (mut moving, placed): (Vec<_>, Vec<_>) =
        taken.into_iter().partition(|(to, _)| moves.contains_key(to));
    moving.truncate(1);
    if placed.is_empty() { moving } else { placed }
}

/// The bytes that nodes can take without losing a key: each node once as it is now, and once as it is in the end state.
#[derive(Clone, Default)]
struct Rooms {
    free: Vec<u64>,
    /// Which of those a shard's growth takes from.
    used_by: BTreeMap<GroupId, Vec<usize>>,
}

impl Rooms {
    /// For slots that come `from` a shard.
    fn new(case: &Case<'_>, from: GroupId, at_the_end: &BTreeMap<NodeId, BTreeSet<GroupId>>) -> Rooms {
        // A node of that shard has them already.
        let now = case.capacity.holdings().iter().filter(|(_, held)| !held.contains(&from));
        let mut rooms = Rooms::default();
        for (id, held) in now.chain(at_the_end).filter(|(id, _)| !case.is_away(**id)) {
            let Some(free) = case.capacity.lossless_room(*id, held) else { continue };
            for shard in held {
                rooms.used_by.entry(*shard).or_default().push(rooms.free.len());
            }
            rooms.free.push(free);
        }
        rooms
    }

    /// How far a shard can grow.
    fn of(&self, shard: GroupId) -> u64 {
        self.used_by.get(&shard).into_iter().flatten().map(|at| self.free[*at]).min().unwrap_or(u64::MAX)
    }

    /// Lets shards grow by so many bytes; whether all could.
    fn hold(&mut self, growth: impl IntoIterator<Item = (GroupId, u64)>) -> bool {
        for (shard, bytes) in growth {
            if self.of(shard) < bytes {
                return false;
            }
            for at in self.used_by.get(&shard).into_iter().flatten() {
                self.free[*at] -= bytes;
            }
        }
        true
    }
}
