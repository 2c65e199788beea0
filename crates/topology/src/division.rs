//! How many shards there are: the [planner](crate::planning)'s steps that add or end one, and the slots that move for it.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_wire::slot::SLOTS;

use crate::arrangement::{Arrangement, MAX_SHARDS, Placement};
use crate::capacity::{Capacity, Need, Sizes, Wait};
use crate::migrations::{Ranges, State, Wanted, each};
use crate::placement::Load;
use crate::{Shape, Topology, regions};

/// What one decision knows.
pub(crate) struct Case<'a> {
    pub topology: &'a Topology,
    pub silent: &'a BTreeSet<NodeId>,
    pub sizes: &'a Sizes,
    pub capacity: &'a mut Capacity,
    pub shape: Shape,
    /// Nodes at home that nobody wants to leave.
    pub staying: usize,
}

impl Case<'_> {
    /// One shard more, or one less, if another number is wanted; if not, what has failed of that is tried again.
    pub fn divided(&mut self) -> Option<Arrangement> {
        if let Some(emptied) = self.emptied() {
            return Some(Arrangement { ended: BTreeSet::from([emptied]), ..Arrangement::default() });
        }
        let shards = &self.topology.shards;
        let wanted = match self.shape.shards {
            0 if self.topology.is_one_redis() => 1,
            0 => self.staying,
            shards => shards,
        };
        let wanted = wanted.clamp(1, MAX_SHARDS);
        let arrangement = match shards.len() {
            now if now < wanted => return self.one_more(wanted),
            now if now > wanted => self.one_less(wanted)?,
            _ => Arrangement { slots: vec![self.failed()?], ..Arrangement::default() },
        };
        let need = if wanted == 1 { Need::Merge } else { Need::Requested };
        let fits = self.topology.nodes.keys().all(|id| {
            let arrives = |slots: &&Wanted| self.capacity.holds(*id, slots.to);
            // A node that is away, and may never return, does not hold up the others.
            self.silent.contains(id) || self.takes(*id, arrangement.slots.iter().filter(arrives), need)
        });
        if !fits {
            arrangement.slots.iter().for_each(|slots| self.capacity.wait(Wait::Slots, slots.from));
        }
        fits.then_some(arrangement)
    }

    /// Whether a node has room for these slots. Those of a shard that it holds already cost it nothing.
    fn takes<'m>(&self, id: NodeId, moves: impl IntoIterator<Item = &'m Wanted>, need: Need) -> bool {
        let new = moves
            .into_iter()
            .filter(|slots| !self.capacity.holds(id, slots.from) && self.sizes.of(slots.from) > 0);
        let bytes =
            new.map(|slots| self.sizes.of_slots(self.topology, slots.from, each(&slots.slots).count()));
        self.capacity.may_grow(id, bytes.fold(0, u64::saturating_add), need)
    }

    /// A shard that was one too many and has given all its slots away. If it is none too many by now a new one takes its place:
    /// nothing else would give it slots again. One that somebody has emptied by hand stays as it is.
    fn emptied(&self) -> Option<GroupId> {
        let Topology { shards, slots, migrations, .. } = self.topology;
        let owners: BTreeSet<GroupId> = slots.ranges().into_iter().map(|range| range.shard).collect();
        let gave_all = |group: &&GroupId| {
            let last = migrations.over.iter().rev().find(|over| [over.from, over.to].contains(group));
            last.is_some_and(|over| over.from == **group && over.is_arranged && over.state == State::Done)
        };
        shards.keys().filter(|group| !owners.contains(group)).find(gave_all).copied()
    }

    /// Slots that were to go from a shard to another by an arrangement, and have not.
    fn failed(&self) -> Option<Wanted> {
        let Topology { shards, slots, migrations, .. } = self.topology;
        let mut last = BTreeSet::new();
        let newest =
            migrations.over.iter().rev().filter(|over| over.is_arranged && last.insert((over.from, over.to)));
        let mut failed =
            newest.filter(|over| matches!(over.state, State::Failed(_)) && shards.contains_key(&over.to));
        let again = failed.find(|over| over.left(slots) > 0)?;
        let left: Vec<u16> =
            each(&again.slots).filter(|slot| slots.owner(*slot) == Some(again.from)).collect();
        Some(Wanted { slots: ranges(&left), from: again.from, to: again.to })
    }

    fn slots(&self) -> BTreeMap<GroupId, Vec<u16>> {
        let mut slots: BTreeMap<GroupId, Vec<u16>> =
            self.topology.shards.keys().map(|shard| (*shard, Vec::new())).collect();
        for range in self.topology.slots.ranges() {
            slots.entry(range.shard).or_default().extend(range.first..=range.last);
        }
        slots
    }

    /// A shard with an equal part of the slots.
    fn one_more(&mut self, wanted: usize) -> Option<Arrangement> {
        let group = self.topology.free_group();
        let (part, mut slots, mut moves) = (SLOTS / wanted, self.slots(), Vec::new());
        let mut lacks = part;
        while lacks > 0
            && let Some((from, richest)) = slots.iter_mut().max_by_key(|(_, slots)| slots.len())
            && richest.len() > part
        {
            let given = richest.split_off(richest.len() - lacks.min(richest.len() - part));
            lacks -= given.len();
            moves.push(Wanted { slots: ranges(&given), from: *from, to: group });
        }
        let best = self.new_place(|_| true)?;
        let crowding =
            |place: &Placement| self.topology.by_zone(place.copies.iter().copied()).into_values().max();
        let within = |need| {
            self.new_place(|id| self.takes(id, &moves, need))
                .filter(|place| place.copies.len() == best.copies.len() && crowding(place) <= crowding(&best))
        };
        let roomy = within(Need::Automatic);
        // The best nodes may have room in a moment.
        let is_settled = self.sizes.unknown_nodes.is_subset(self.silent)
            && self.topology.shards.values().all(|shard| shard.leaving.is_empty());
        let place = match is_settled {
            true => roomy.or_else(|| within(Need::Requested)),
            false => roomy.filter(|place| *place == best),
        };
        let Some(place) = place else {
            moves.iter().for_each(|slots| self.capacity.wait(Wait::Slots, slots.from));
            return None;
        };
        let mut shards = BTreeMap::from([(group, place)]);
        regions::follow(self.topology, self.silent, &mut shards, self.capacity);
        for place in shards.values_mut() {
            place.following.retain(|id| self.takes(*id, &moves, Need::Automatic));
        }
        Some(Arrangement { shards, slots: moves, ..Arrangement::default() })
    }

    /// For a new shard: at home where fewest are.
    fn new_place(&self, has_room: impl Fn(NodeId) -> bool) -> Option<Placement> {
        let load = Load::of(self.topology);
        let able = self.topology.at_home().filter(|id| !self.silent.contains(id) && has_room(*id));
        let mut able: Vec<NodeId> = able.collect();
        able.sort_by_key(|id| (load.copies(*id), *id));
        let home = able.iter().copied().min_by_key(|id| load.homes(*id))?;
        let mut copies = vec![home];
        self.topology.choose_across_zones(&mut copies, &able, self.shape.copies);
        Some(Placement { home, copies: copies.into_iter().collect(), following: BTreeSet::new() })
    }

    /// A shard that has no slots ends; if all have some, one gives its away.
    fn one_less(&self, wanted: usize) -> Option<Arrangement> {
        let mut slots = self.slots();
        let is_staying = |shard: &GroupId| {
            self.topology.shards.get(shard).is_some_and(|shard| !self.topology.removed.contains(&shard.home))
        };
        // Rather than the only one of its home: each node is to lead something.
        let load = Load::of(self.topology);
        let is_only =
            |shard: &GroupId| self.topology.shards.get(shard).is_some_and(|shard| load.homes(shard.home) < 2);
        let key = |(shard, slots): &(&GroupId, &Vec<u16>)| {
            let has_slots = !slots.is_empty();
            (has_slots, is_staying(shard), is_only(shard), slots.len(), std::cmp::Reverse(**shard))
        };
        let ending = *slots.iter().min_by_key(key)?.0;
        let mut given = slots.remove(&ending)?;
        if given.is_empty() {
            return Some(Arrangement { ended: BTreeSet::from([ending]), ..Arrangement::default() });
        }
        let (part, mut moves) = (SLOTS.div_ceil(wanted), Vec::new());
        while !given.is_empty()
            && let Some((to, poorest)) = slots.iter_mut().min_by_key(|(_, slots)| slots.len())
        {
            let taken =
                given.split_off(given.len() - part.saturating_sub(poorest.len()).clamp(1, given.len()));
            moves.push(Wanted { slots: ranges(&taken), from: ending, to: *to });
            poorest.extend(taken);
        }
        Some(Arrangement { slots: moves, ..Arrangement::default() })
    }
}

/// Ascending slots as ranges.
fn ranges(slots: &[u16]) -> Ranges {
    let mut ranges = Ranges::new();
    for slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *slot => *last = *slot,
            _ => ranges.push((*slot, *slot)),
        }
    }
    ranges
}

impl Topology {
    /// A number that no shard has, nor had one that gave or took slots.
    fn free_group(&self) -> GroupId {
        let shards = self.shards.keys().next_back().copied();
        GroupId(shards.max(self.migrations.last_shard()).map_or(0, |group| group.0) + 1)
    }
}
