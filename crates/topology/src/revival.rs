//! A shard that has lost most of its copies for good, in a cluster that has not: it goes on from the best copy that is left. Pure.
//!
//! That copy's *heir* becomes the only member of the group, under a fresh id, so the former members reach it no more. The planner
//! then adds copies as for any shard that has too few.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, MemberId, NodeId};

use crate::alone::Survivor;
use crate::health::quorum::shortfall;
use crate::health::report::Known;
use crate::{Founder, Shard, Topology};

/// What a node says of its copies; `None`: that one has had a leader lately, or is still being opened.
pub type Copies = BTreeMap<GroupId, Option<Survivor>>;

impl Shard {
    /// The member on a node that is still to be, or has been, given the state of another: that other one.
    pub fn bequeather_on(&self, node: NodeId) -> Option<MemberId> {
        self.founders.get(&self.member_on(node)?)?.heir_of
    }
}

impl Topology {
    /// The shards whose copies on the nodes that answer can never elect a leader, each with the newest of them, if there is any.
    /// `reports` tell who votes.
    pub fn stranded(
        &self,
        answers: &BTreeMap<NodeId, Copies>,
        reports: &BTreeMap<NodeId, Known>,
    ) -> BTreeMap<GroupId, Option<(NodeId, Survivor)>> {
        let stranded = |(group, shard): (&GroupId, &Shard)| {
            let is_reviving = shard.leadership.is_none() && shard.bequeather_on(shard.home).is_some();
            if is_reviving && answers.contains_key(&shard.home) {
                return None;
            }
            let holders = answers.iter().filter(|(id, _)| shard.member_on(**id).is_some());
            let said = holders.filter_map(|(id, copies)| Some(copies.get(group)?.map(|copy| (*id, copy))));
            let mut left: Vec<(NodeId, Survivor)> = said.collect::<Option<_>>()?;
            left.retain(|(_, copy)| copy.last > 0);
            shortfall((*group, shard), reports, |node| left.iter().any(|(id, _)| *id == node))?;
            let newest = left.into_iter().max_by_key(|(_, copy)| (copy.term, copy.last));
            Some((*group, newest))
        };
        self.shards.iter().filter_map(stranded).collect()
    }

    pub(super) fn revive(&mut self, epoch: u64, group: GroupId, id: NodeId, member: MemberId) -> bool {
        let is_there = self.shards.get(&group).is_some_and(|shard| shard.member_on(id) == Some(member));
        let Some(bus) = self.nodes.get(&id).map(|node| node.bus).filter(|_| is_there) else { return false };
        let heir = self.fresh_member();
        let shard = Shard {
            home: id,
            copies: BTreeMap::from([(id, heir)]),
            following: BTreeSet::new(),
            leaving: BTreeMap::new(),
            arranged: epoch,
            founders: BTreeMap::from([(heir, Founder { node: id, bus, heir_of: Some(member) })]),
            leadership: None,
        };
        self.shards.insert(group, shard);
        true
    }
}
