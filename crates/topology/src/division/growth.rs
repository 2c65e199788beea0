//! A new shard: its nodes, and the slots that it gets.
//!
//! It goes to the nodes with the fewest replicas. For a single new node that leaves a choice of the others: the fullest ones, so that
//! their shards give the slots. Each of them then has a replica too many, and hands one to the new node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_wire::slot::SLOTS;

use crate::arrangement::{Arrangement, Placement};
use crate::capacity::Need;
use crate::division::shares::{self, Candidate};
use crate::division::{Case, LIGHTEST_PERCENT, Resize, placing, split_off};
use crate::migrations::{Wanted, count};
use crate::placement::Goal;
use crate::{Topology, placement, regions};

impl Case<'_> {
    /// Adds a missing shard on its best nodes. If they have no room for it yet, they hand their replicas over first.
    pub(super) fn grow(&mut self) -> Option<Resize> {
        if self.topology.shards.len() >= self.wanted_shards || !self.may_move_slots() {
            return None;
        }
        // What the existing shards survive comes first.
        let goal = Goal { evens_out: false, ..Goal::even(self.wanted_voters) };
        let repairs = placement::changes(self.topology, self.silent, goal, &mut self.capacity.clone());
        if !repairs.is_empty() {
            return Some(Resize::Step(placing(repairs)));
        }
        let best = self.new_place(|_| true)?;
        let moves = self.cheap_gifts(&best);
        if best.copies.iter().all(|id| self.takes_freely(*id, &moves)) {
            return Some(Resize::Step(self.founding(best, moves)));
        }
        let goal = Goal { givers: &Vec::from_iter(best.copies), ..Goal::even(self.wanted_voters) };
        let handed = placement::changes(self.topology, self.silent, goal, &mut self.capacity.clone());
        (!handed.is_empty()).then(|| Resize::Step(placing(handed)))
    }

    /// Adds a missing shard wherever it survives as much as on its best nodes. Keys are evicted only if there is no other way.
    pub(super) fn one_more(&mut self) -> Option<Arrangement> {
        let best = self.new_place(|_| true)?;
        let moves = self.gifts(self.candidates(&best.copies));
        let crowding =
            |place: &Placement| self.topology.by_zone(place.copies.iter().copied()).into_values().max();
        let is_as_safe =
            |place: &Placement| place.copies.len() == best.copies.len() && crowding(place) <= crowding(&best);
        let with_moves = |place: Option<Placement>| Some((place.filter(is_as_safe)?, moves.clone()));
        let roomy = self.new_place(|id| self.takes_freely(id, &moves)).filter(is_as_safe).map(|place| {
            // Other nodes have other neighbours.
            let own = self.gifts(self.candidates(&place.copies));
            let fits = place.copies.iter().all(|id| self.takes_freely(*id, &own));
            (place, if fits { own } else { moves.clone() })
        });
        let found = match self.is_settled() {
            true => roomy
                .or_else(|| self.split(best.home).filter(|(place, _)| is_as_safe(place)))
                .or_else(|| with_moves(self.new_place(|id| self.takes(id, &moves, Need::Requested)))),
            false => roomy.filter(|(place, _)| *place == best),
        };
        if found.is_none() {
            self.capacity.wait_for_slots(&moves);
        }
        found.map(|(place, moves)| self.founding(place, moves))
    }

    /// A shard for a new node that makes no other node grow: it lies on nodes of the largest shard, and gets only slots that they
    /// hold. Full nodes of other zones need that, as they can hand the new node no replica.
    fn split(&self, home: NodeId) -> Option<(Placement, Vec<Wanted>)> {
        let (_, largest) = self.topology.shards.iter().max_by_key(|(group, _)| self.slots(**group))?;
        let place = self.new_place(|id| id == home || largest.votes(id))?;
        let mut candidates = self.candidates(&place.copies);
        candidates
            .retain(|it| place.copies.iter().all(|id| *id == home || self.capacity.holds(*id, it.shard)));
        let moves = self.gifts(candidates);
        let is_for_a_node = self.shape.shards == 0 && place.home == home && !moves.is_empty();
        (is_for_a_node && self.takes_freely(home, &moves)).then_some((place, moves))
    }

    /// Whether a node takes these slots without evicting a key, and keeps room for writes.
    fn takes_freely(&self, id: NodeId, moves: &[Wanted]) -> bool {
        self.takes(id, moves, Need::Automatic) && self.takes(id, moves, Need::Lossless)
    }

    /// The slots of a new shard on these nodes. Only its neighbours give them if that keeps a single new node's traffic within 1.5 times
    /// what the node gets, and they have enough.
    fn cheap_gifts(&self, place: &Placement) -> Vec<Wanted> {
        let mut candidates = self.candidates(&place.copies);
        let usual = self.gifts(candidates.clone());
        let is_for_one_node = self.shape.shards == 0
            && self.topology.shards.len() + 1 == self.wanted_shards
            && self.load().copies(place.home) == 0;
        if !is_for_one_node {
            return usual;
        }
        candidates.retain(|it| it.is_neighbour);
        let slots = |moves: &[Wanted]| moves.iter().map(|it| count(&it.slots)).sum::<usize>();
        let all = slots(&usual);
        let far = usual.iter().filter(|gift| candidates.iter().all(|it| it.shard != gift.from));
        let far: usize = far.map(|gift| count(&gift.slots)).sum();
        // A node of one of the larger zones gets fewer replicas, for the same new shard.
        let peers = self.topology.in_zone_of(place.home, &Vec::from_iter(self.topology.at_home()));
        let in_zone = self.wanted_shards * self.topology.zone_quota(self.wanted_voters);
        let replicas = (in_zone / peers.max(1)).clamp(1, self.wanted_voters.max(1));
        // The slots go to the followers, the far ones also to the leader, and then the other replicas to the new node.
        let sent = self.wanted_voters.saturating_sub(1) * all + far + (replicas - 1) * all;
        if far == 0 || 2 * sent <= 3 * replicas * all {
            return usual;
        }
        let near = self.gifts(candidates);
        if 100 * slots(&near) >= LIGHTEST_PERCENT * all { near } else { usual }
    }

    /// The slots of the new shard.
    fn gifts(&self, candidates: Vec<Candidate>) -> Vec<Wanted> {
        let to = self.topology.free_group();
        let is_last = self.topology.shards.len() + 1 == self.wanted_shards;
        let gifts = shares::given(candidates, SLOTS / self.wanted_shards, is_last).into_iter().map(
            |(from, slots)| {
                let mut owned = self.owned.get(&from).cloned().unwrap_or_default();
                Wanted { slots: split_off(&mut owned, slots), from, to }
            },
        );
        gifts.collect()
    }

    fn founding(&mut self, place: Placement, moves: Vec<Wanted>) -> Arrangement {
        let mut shards = BTreeMap::from([(self.topology.free_group(), place)]);
        regions::follow(self.topology, self.silent, &mut shards, self.capacity);
        for place in shards.values_mut() {
            place.following.retain(|id| self.takes(*id, &moves, Need::Automatic));
        }
        Arrangement { shards, ..self.moving(moves) }
    }

    /// The nodes of a new shard, among those that are `allowed`.
    fn new_place(&self, allowed: impl Fn(NodeId) -> bool) -> Option<Placement> {
        let load = self.load();
        let able = self.topology.at_home().filter(|id| !self.silent.contains(id) && allowed(*id));
        let mut able: Vec<NodeId> = able.collect();
        let home = able.iter().copied().min_by_key(|id| (load.homes(*id), load.copies(*id), *id))?;
        let twins = Twins::of(self);
        let mut copies = vec![home];
        for count in 2..=self.shape.copies {
            // The slots that each node would add to those of the new shard's neighbours.
            let mut further: BTreeMap<NodeId, usize> = BTreeMap::new();
            for (group, shard) in &self.topology.shards {
                if !copies.iter().any(|id| shard.votes(*id)) {
                    for id in shard.voting() {
                        *further.entry(id).or_default() += self.slots(*group);
                    }
                }
            }
            able.sort_by_cached_key(|id| {
                // A node that leads nothing yet keeps a place for its own shard.
                let replicas = load.copies(*id) + usize::from(self.shape.shards == 0 && load.homes(*id) == 0);
                (twins.rank(*id, &copies), replicas, Reverse(further.get(id).copied()), *id)
            });
            self.topology.choose_across_zones(&mut copies, &able, count);
        }
        Some(Placement { home, copies: copies.into_iter().collect(), following: BTreeSet::new() })
    }
}

/// Two nodes that hold the same shards make a later removal of either twice as costly, as the other can take none of its replicas.
/// With zones that does not matter: replicas stay in their zone.
#[derive(Default)]
struct Twins {
    /// The shards that each node has in common with others.
    shared: BTreeMap<NodeId, BTreeMap<NodeId, usize>>,
    /// The nodes of each shard.
    sets: BTreeSet<BTreeSet<NodeId>>,
    /// The shards that a node holds in the end.
    share: usize,
}

impl Twins {
    fn of(case: &Case<'_>) -> Twins {
        if case.shape.shards != 0 || case.topology.has_zones() {
            return Twins::default();
        }
        let mut shared: BTreeMap<NodeId, BTreeMap<NodeId, usize>> = BTreeMap::new();
        for shard in case.topology.shards.values() {
            for one in shard.voting() {
                for other in shard.voting().filter(|other| *other != one) {
                    *shared.entry(one).or_default().entry(other).or_default() += 1;
                }
            }
        }
        let sets = case.topology.shards.values().map(|shard| shard.voting().collect()).collect();
        Twins { shared, sets, share: case.wanted_voters }
    }

    /// Orders the nodes that might join the `chosen` ones in a new shard: last those that would get a twin, and first those that have
    /// one and no further replica to hand over yet.
    fn rank(&self, id: NodeId, chosen: &[NodeId]) -> (bool, bool) {
        let Some(shared) = self.shared.get(&id) else { return (false, true) };
        let gets_one =
            chosen.iter().any(|other| shared.get(other).is_some_and(|count| count + 1 >= self.share));
        let is_single = |id: &NodeId| {
            let replicas = self.shared.get(id).map_or(0, |shared| shared.values().sum());
            replicas <= self.share * (self.share - 1)
        };
        let has_one =
            shared.iter().any(|(other, count)| *count >= self.share && is_single(&id) && is_single(other));
        let repeats_a_set = self.sets.contains(&chosen.iter().copied().chain([id]).collect());
        (gets_one || repeats_a_set, !has_one)
    }
}

impl Topology {
    /// Whether a shard has been and is no more. One that is newer than this topology has not ended.
    pub fn has_ended(&self, shard: GroupId) -> bool {
        !self.shards.contains_key(&shard) && shard < self.free_group()
    }

    /// A number that no shard has, nor had one that gave or took slots.
    fn free_group(&self) -> GroupId {
        let shards = self.shards.keys().next_back().copied();
        GroupId(shards.max(self.migrations.last_shard()).map_or(0, |group| group.0) + 1)
    }
}
