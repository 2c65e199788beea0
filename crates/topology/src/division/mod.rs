//! How many shards there are: the [planner](crate::planning)'s steps that add or end one, and the slots that move for it.
//!
//! A resize moves both slots and replicas. To send each key as seldom as possible, a replica moves while it is smallest: after its
//! shard has given slots to a new one (`growth`), and before it takes those of an ending one (`shrinkage`). Where that order would
//! evict keys, the other one is used.

mod ending;
mod growth;
mod leaders;
mod shares;
mod shrinkage;

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::arrangement::{Arrangement, MAX_SHARDS, Placement};
use crate::capacity::{Capacity, Need, Sizes};
use crate::division::shares::Candidate;
use crate::migrations::{Ranges, State, Wanted, count, each, joined};
use crate::placement::{Goal, Load};
use crate::{Shape, Shard, Topology, placement};

/// For fewer bytes of moving slots it does not pay to move leaders together.
const SHARED_LEADER_BYTES: u64 = 1 << 20;
/// To make room or save traffic, a shard may have as little as this percentage of the equal part: four such take less than three others.
const LIGHTEST_PERCENT: usize = 70;

/// What a resize needs next, ahead of the ordinary placement of replicas.
pub(crate) enum Resize {
    Step(Arrangement),
    /// Its last step is under way.
    Pending,
}

/// What one decision knows.
pub(crate) struct Case<'a> {
    topology: &'a Topology,
    silent: &'a BTreeSet<NodeId>,
    sizes: &'a Sizes,
    capacity: &'a mut Capacity,
    shape: Shape,
    wanted_shards: usize,
    wanted_voters: usize,
    /// The slots of each shard.
    owned: BTreeMap<GroupId, Ranges>,
}

impl<'a> Case<'a> {
    /// `None`: there is nothing to plan with. If all nodes have another region now, somebody has to promote one.
    pub fn new(
        topology: &'a Topology,
        silent: &'a BTreeSet<NodeId>,
        sizes: &'a Sizes,
        capacity: &'a mut Capacity,
    ) -> Option<Self> {
        let shape = topology.shape?;
        let staying = topology.at_home().count();
        if topology.version < version::ARRANGEMENTS || topology.shards.is_empty() || staying == 0 {
            return None;
        }
        let wanted_shards = topology.wanted_shards(shape);
        let wanted_voters = shape.copies.min(staying);
        let owned = topology.ranges_by_shard();
        Some(Case { topology, silent, sizes, capacity, shape, wanted_shards, wanted_voters, owned })
    }

    /// The next change of replicas or slots.
    pub fn arrangement(&mut self) -> Option<Arrangement> {
        let mut arrangement = self.step()?;
        if self.shape.shards == 0 {
            leaders::keep_one_each(self.topology, self.silent, &mut arrangement);
        }
        Some(arrangement)
    }

    fn step(&mut self) -> Option<Arrangement> {
        let ending = self.ending();
        match self.shrink(&ending).or_else(|| ending.is_empty().then(|| self.grow())?) {
            Some(Resize::Step(arrangement)) => return Some(arrangement),
            Some(Resize::Pending) => return None,
            None => {}
        }
        let evens_out = !self.topology.migrations.open.iter().any(|open| open.is_arranged);
        // A new node in one of the larger zones gets fewer replicas than others hold, so it gets the largest ones.
        let by_size = self.shape.shards == 0
            && self.topology.has_zones()
            && self.topology.zone_quota(self.wanted_voters) == 1;
        let goal =
            Goal { evens_out, largest_of: by_size.then_some(&self.owned), ..Goal::even(self.wanted_voters) };
        let shards = placement::changes(self.topology, self.silent, goal, self.capacity);
        if !shards.is_empty() {
            return Some(placing(shards));
        }
        if !self.may_move_slots() {
            return None;
        }
        if !ending.is_empty() {
            return self.one_less(&ending, &BTreeMap::new());
        }
        if self.topology.shards.len() < self.wanted_shards {
            return self.one_more();
        }
        let again = self.failed()?;
        self.if_room(vec![again])
    }

    fn may_move_slots(&self) -> bool {
        self.topology.migrations.open.is_empty() && !self.sizes.is_importing
    }

    /// Whether no replica is on its way, and all nodes that matter have told their limits. Otherwise there may be room in a moment.
    fn is_settled(&self) -> bool {
        // A replica that is on its way to a node that is away may never arrive.
        let is_moving =
            |shard: &Shard| !shard.leaving.is_empty() && !shard.voting().any(|id| self.is_away(id));
        self.knows_limits() && !self.topology.shards.values().any(is_moving)
    }

    fn knows_limits(&self) -> bool {
        self.sizes.unknown_nodes.iter().all(|id| self.is_away(*id))
    }

    /// Whether a node may never return, so that nothing should wait for it.
    fn is_away(&self, id: NodeId) -> bool {
        self.silent.contains(&id)
            || self.sizes.unknown_nodes.contains(&id) && self.topology.removed.contains(&id)
    }

    fn slots(&self, shard: GroupId) -> usize {
        self.owned.get(&shard).map_or(0, |ranges| count(ranges))
    }

    /// An estimate for so many of a shard's slots.
    fn bytes(&self, shard: GroupId, slots: usize) -> u64 {
        self.sizes.of_part(shard, slots, self.slots(shard))
    }

    fn bytes_of<'m>(&self, moves: impl IntoIterator<Item = &'m Wanted>) -> u64 {
        moves.into_iter().map(|it| self.bytes(it.from, count(&it.slots))).fold(0, u64::saturating_add)
    }

    /// Whether a node has room for these slots. Those of a shard that it holds already cost it nothing.
    fn takes<'m>(&self, id: NodeId, moves: impl IntoIterator<Item = &'m Wanted>, need: Need) -> bool {
        let new = moves.into_iter().filter(|slots| !self.capacity.holds(id, slots.from));
        self.capacity.may_grow(id, self.bytes_of(new), need)
    }

    /// Moves slots between existing shards if all their nodes have room, and notes that they wait if not.
    fn if_room(&mut self, moves: Vec<Wanted>) -> Option<Arrangement> {
        let need = if self.wanted_shards == 1 { Need::Merge } else { Need::Requested };
        let fits = self.topology.nodes.keys().all(|id| {
            let arriving = moves.iter().filter(|slots| self.capacity.holds(*id, slots.to));
            self.is_away(*id) || self.takes(*id, arriving, need)
        });
        if !fits {
            self.capacity.wait_for_slots(&moves);
        }
        fits.then(|| self.moving(moves))
    }

    fn moving(&self, slots: Vec<Wanted>) -> Arrangement {
        let shares_leaders = self.topology.version >= version::SHARED_MIGRATION_LEADERS
            && self.shape.shards == 0
            && self.bytes_of(&slots) >= SHARED_LEADER_BYTES;
        Arrangement { slots, shares_leaders, ..Arrangement::default() }
    }

    /// All shards, as partners of one on these nodes.
    fn candidates(&self, nodes: &BTreeSet<NodeId>) -> Vec<Candidate> {
        let candidates = self.topology.shards.iter().map(|(group, shard)| Candidate {
            shard: *group,
            slots: self.slots(*group),
            is_neighbour: nodes.iter().any(|id| shard.votes(*id) && !self.is_away(*id)),
        });
        candidates.collect()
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
        let left = each(&again.slots).filter(|slot| slots.owner(*slot) == Some(again.from));
        Some(Wanted { slots: joined(left.map(|slot| (slot, slot))), from: again.from, to: again.to })
    }

    fn load(&self) -> Load {
        Load::of(self.topology, &[])
    }
}

fn placing(shards: BTreeMap<GroupId, Placement>) -> Arrangement {
    Arrangement { shards, ..Arrangement::default() }
}

/// Takes the last so many slots out of ascending ranges. That cuts at most one range.
fn split_off(ranges: &mut Ranges, mut slots: usize) -> Ranges {
    let mut taken = Ranges::new();
    while slots > 0
        && let Some((first, last)) = ranges.pop()
    {
        let length = slots.min(usize::from(last - first) + 1);
        let cut = last - (length - 1) as u16;
        if cut > first {
            ranges.push((first, cut - 1));
        }
        taken.push((cut, last));
        slots -= length;
    }
    taken.reverse();
    taken
}

impl Topology {
    fn wanted_shards(&self, shape: Shape) -> usize {
        match shape.shards {
            0 if self.is_one_redis() => 1,
            0 => self.at_home().count().min(MAX_SHARDS),
            shards => shards.min(MAX_SHARDS),
        }
    }

    /// The ascending slots of each shard, also of those that have none.
    pub(crate) fn ranges_by_shard(&self) -> BTreeMap<GroupId, Ranges> {
        let mut owned = BTreeMap::from_iter(self.shards.keys().map(|shard| (*shard, Ranges::new())));
        for range in self.slots.ranges().iter() {
            owned.entry(range.shard).or_default().push((range.first, range.last));
        }
        owned
    }
}
