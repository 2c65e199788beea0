//! How many slots each shard gives to a new shard, or takes from one that ends.
//!
//! Exactly equal shards would take a piece of every shard in each resize, and the slot map would grow with the square of the nodes.
//! So only a few shards take part, and a large cluster's shards differ somewhat.

use std::cmp::Reverse;

use slotcast_base::id::GroupId;
use slotcast_wire::slot::SLOTS;

/// The shards that take the slots of an ending one. Where there are no more than these, all shards stay equal.
const TAKERS: usize = 6;
/// The shards that give slots to a new one, where there are more. Each adds at most one range to the slot map.
const GIVERS: usize = 5;
/// A neighbour takes part, unless another shard is further from the equal part by more than this percentage of it.
const BONUS: usize = 30;
/// The same while more shards are to come. The neighbours are new shards then, and should not give away what they have just got.
const SMALL_BONUS: usize = 12;
/// Where not all shards take slots, a neighbour is filled further than the others by this percentage of the equal part.
const LEAD: usize = 4;

/// A shard that may take part.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub shard: GroupId,
    pub slots: usize,
    /// It shares a node with the new or ending shard, so their keys cross the bus once less.
    pub is_neighbour: bool,
}

impl Candidate {
    fn bonus(&self, part: usize, percent: usize) -> usize {
        if self.is_neighbour { part * percent / 100 } else { 0 }
    }
}

/// What the largest shards give to a new one: `part` in all, or less if one of them would end up smaller than the new shard.
pub(super) fn given(mut candidates: Vec<Candidate>, part: usize, is_last: bool) -> Vec<(GroupId, usize)> {
    let bonus = if is_last { BONUS } else { SMALL_BONUS };
    candidates
        .sort_by_key(|candidate| Reverse((candidate.slots + candidate.bonus(part, bonus), candidate.shard)));
    // The candidates may be just a few of a large cluster's shards.
    if candidates.len() > TAKERS || is_last && part < SLOTS / (TAKERS + 1) {
        candidates.truncate(GIVERS);
    }
    let surplus = |level: usize| candidates.iter().map(move |it| (it.shard, it.slots.saturating_sub(level)));
    let level = (0..=part).rfind(|level| total(surplus(*level)) >= *level).unwrap_or(0);
    up_to(level, surplus(level))
}

/// What the smallest shards take of an ending one's `slots`: each up to `part`, or equally far beyond it.
pub(super) fn taken(mut candidates: Vec<Candidate>, part: usize, slots: usize) -> Vec<(GroupId, usize)> {
    candidates
        .sort_by_key(|candidate| (candidate.slots + part - candidate.bonus(part, BONUS), candidate.shard));
    let lead = if candidates.len() > TAKERS { LEAD } else { 0 };
    candidates.truncate(TAKERS);
    let room = |level: usize| {
        candidates.iter().map(move |it| (it.shard, (level + it.bonus(part, lead)).saturating_sub(it.slots)))
    };
    let enough = slots + candidates.first().map_or(0, |first| first.slots);
    let level = (part..enough).find(|level| total(room(*level)) >= slots).unwrap_or(enough.max(part));
    up_to(slots, room(level))
}

fn total(offers: impl Iterator<Item = (GroupId, usize)>) -> usize {
    offers.map(|(_, count)| count).sum()
}

/// The first offers that add up to `wanted`.
fn up_to(mut wanted: usize, offers: impl Iterator<Item = (GroupId, usize)>) -> Vec<(GroupId, usize)> {
    let mut accepted = Vec::new();
    for (shard, offered) in offers {
        let count = offered.min(wanted);
        if count > 0 {
            wanted -= count;
            accepted.push((shard, count));
        }
    }
    accepted
}
