//! How many shards and copies there are to be, on which nodes: what somebody wishes, and the arrangements that follow from it.
//!
//! A node that is to leave keeps its copies until others have them ([`Shard::leaving`]), and goes when it has nothing any more. What
//! follows from a wish says [`planning`](crate::planning).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::time::Millis;
use slotcast_base::version;

use crate::migrations::Wanted;
use crate::{Founder, Shape, Shard, Topology};

/// Shards of a cluster, at most; a wish for more is refused.
pub const MAX_SHARDS: usize = 1024;
/// Copies of a shard, likewise.
pub const MAX_COPIES: usize = 7;
/// Nodes that have left and are remembered; of more the oldest may come back.
const MAX_REMOVED: usize = 256;
/// Members of the metadata group that vote, at most: more would only slow each change down.
const MAX_META_VOTERS: usize = 5;

/// What somebody wants to be otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    /// See [`Shape`].
    pub shards: Option<usize>,
    /// See [`Shape`].
    pub copies: Option<usize>,
    /// Nodes that are to leave.
    pub without: Vec<NodeId>,
    /// Nodes that are to stay after all, or may come back.
    pub with: Vec<NodeId>,
}

/// Where a shard is to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Who leads it when all is well; one of the nodes with a copy.
    pub home: NodeId,
    /// The nodes that are to have a copy that votes.
    pub copies: BTreeSet<NodeId>,
    /// The nodes in other regions that are to have one that only follows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub following: BTreeSet<NodeId>,
}

/// Another arrangement, all of it or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrangement {
    /// It follows from the topology of this epoch; if there has been another since, nothing happens.
    pub since: u64,
    /// Shards with another place, and new ones.
    pub shards: BTreeMap<GroupId, Placement>,
    /// Shards that end; they have no slots, and none is [pinned](Topology::pinned).
    pub ended: BTreeSet<GroupId>,
    /// Slots that are to go to other shards.
    pub slots: Vec<Wanted>,
    /// Whether their migrations [share leaders](crate::migrations::Migration::shares_leader). Since [`version::SHARED_MIGRATION_LEADERS`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_leaders: bool,
    /// When this was decided.
    pub now: Millis,
}

impl Topology {
    pub(super) fn reshape(&mut self, wish: &Wish) -> bool {
        let before = (self.shape, self.removed.clone());
        let now = Shape { shards: self.shards.len(), copies: self.most_copies() };
        if wish.shards.or(wish.copies).is_some() {
            let shape = self.shape.unwrap_or(now);
            let (shards, copies) = (wish.shards.unwrap_or(shape.shards), wish.copies.unwrap_or(shape.copies));
            self.shape = Some(Shape { shards: shards.min(MAX_SHARDS), copies: copies.clamp(1, MAX_COPIES) });
        }
        self.removed.retain(|id| !wish.with.contains(id));
        for id in wish.without.iter().filter(|id| self.nodes.contains_key(id)) {
            if !self.removed.contains(id) && self.at_home().any(|other| other != *id) {
                self.removed.push(*id);
            }
        }
        let surplus = self.removed.len().saturating_sub(MAX_REMOVED);
        self.removed.drain(..surplus);
        before != (self.shape, self.removed.clone())
    }

    fn most_copies(&self) -> usize {
        self.shards.values().map(|shard| shard.voting().count()).max().unwrap_or(1)
    }

    /// Nodes that nobody wants to leave.
    pub fn staying(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(|id| !self.removed.contains(id))
    }

    pub(super) fn arrange(&mut self, index: u64, arrangement: &Arrangement) -> bool {
        let Arrangement { since, shards, ended, slots, shares_leaders, now } = arrangement;
        let is_known = |place: &Placement| {
            let mut all = place.copies.iter().chain(&place.following);
            place.copies.contains(&place.home)
                && place.copies.is_disjoint(&place.following)
                && all.all(|id| self.nodes.contains_key(id))
        };
        let must_stay = |shard: &GroupId| {
            self.pinned() == Some(*shard) || self.slots.ranges().iter().any(|range| range.shard == *shard)
        };
        if *since != self.epoch || !shards.values().all(is_known) || ended.iter().any(must_stay) {
            return false;
        }
        shards.iter().for_each(|(group, place)| self.place(index, *group, place));
        ended.iter().for_each(|group| drop(self.shards.remove(group)));
        let is_shard = |shard| self.shards.contains_key(&shard);
        let earlier = self.migrations.open.len();
        let moves = self.migrations.begin(slots, &self.slots, is_shard, (*now, true));
        for begun in self.migrations.open.iter_mut().skip(earlier) {
            begun.shares_leader = *shares_leaders;
        }
        moves || !shards.is_empty() || !ended.is_empty()
    }

    fn place(&mut self, index: u64, group: GroupId, place: &Placement) {
        let is_new = !self.shards.contains_key(&group);
        let mut shard = self.shards.remove(&group).unwrap_or_else(|| Shard {
            home: place.home,
            copies: BTreeMap::new(),
            following: BTreeSet::new(),
            leaving: BTreeMap::new(),
            arranged: index,
            founders: BTreeMap::new(),
            leadership: None,
        });
        (shard.home, shard.arranged, shard.following) = (place.home, index, place.following.clone());
        let mut held = std::mem::take(&mut shard.copies);
        held.append(&mut shard.leaving);
        for id in place.copies.iter().chain(&place.following) {
            let member = held.remove(id).unwrap_or_else(|| self.fresh_member());
            shard.copies.insert(*id, member);
            if let Some(node) = self.nodes.get(id).filter(|_| is_new && place.copies.contains(id)) {
                shard.founders.insert(member, Founder { node: *id, bus: node.bus, heir_of: None });
            }
        }
        shard.leaving = held;
        self.shards.insert(group, shard);
    }

    pub(super) fn spare(&mut self, shard: GroupId, since: u64, copies: &BTreeMap<NodeId, MemberId>) -> bool {
        let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.arranged == since) else {
            return false;
        };
        let before = shard.leaving.len();
        shard.leaving.retain(|id, member| copies.get(id) != Some(member));
        shard.leaving.len() != before
    }

    pub(super) fn forget(&mut self, id: NodeId) -> bool {
        let is_needed = |shard: &Shard| shard.home == id || shard.member_on(id).is_some();
        if !self.removed.contains(&id) || self.shards.values().any(is_needed) {
            return false;
        }
        self.meta.remove(&id);
        let gone = self.nodes.remove(&id);
        gone.map(|gone| self.leave_behind(id, gone.bus)).is_some()
    }

    /// Those of the metadata group's members that vote: few, an odd number, and all at home. Who is to leave doesn't, nor who has been
    /// `silent` for long, if there is another; of the others the oldest do, so that one that had to begin anew gives its vote to one
    /// that has everything. They spread over the zones, and are three if only so they survive the loss of any zone.
    pub fn meta_voters(&self, silent: &BTreeSet<NodeId>) -> BTreeSet<MemberId> {
        if self.version < version::ARRANGEMENTS {
            return self.meta.values().copied().collect();
        }
        let staying = self.meta.iter().filter(|(id, _)| !self.removed.contains(id) && self.is_at_home(**id));
        let mut members: Vec<NodeId> = staying.map(|(id, _)| *id).collect();
        members.sort_by_key(|id| self.meta[id]);
        let voters = match members.len() {
            few @ ..=2 => few,
            many => (many.min(MAX_META_VOTERS) - 1) | 1,
        };
        let answering: Vec<NodeId> = members.iter().copied().filter(|id| !silent.contains(id)).collect();
        let mut chosen = Vec::new();
        self.choose_across_zones(&mut chosen, &answering, voters);
        self.choose_across_zones(&mut chosen, &members, voters);
        let survive = |count| self.critical_zones(chosen.iter().copied().take(count)).is_empty();
        let voters = if !survive(voters) && survive(3) { 3 } else { voters };
        chosen.iter().take(voters).map(|id| self.meta[id]).collect()
    }
}
