//! What nodes tell each other about themselves, and what follows from that for a node's clients.
//!
//! The topology says what should be, and needs the metadata group for it. A [`Bulletin`] says what is, and needs only the link to its
//! node. So a shard's leader is found while that group is down, and a node can tell a failure of its own from one that all have.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::version;

use crate::view::View;
use crate::{Leadership, Topology};

/// One node's account of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bulletin {
    /// The shards that it leads and may serve.
    pub leads: BTreeMap<GroupId, Lead>,
    /// What its clients get.
    pub offer: Offer,
}

/// A member that leads its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lead {
    /// Its node, and its term.
    pub leadership: Leadership,
    /// Terms compare only within one group, and a shard may get a new one. The member tells which it is.
    pub member: MemberId,
}

/// What a node's clients get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Offer {
    /// All shards but these, which have been missing for longer than a failover takes.
    AllBut(BTreeSet<GroupId>),
    /// Nothing, because it reaches no leaders. Perhaps no node does.
    Nothing,
    /// It sends them away for a fault of its own, or because it leaves.
    Elsewhere,
}

impl Default for Offer {
    fn default() -> Offer {
        Offer::AllBut(BTreeSet::new())
    }
}

/// The newest leader of each shard among those `known` and those in the bulletins.
pub fn newest_leads<'a>(
    topology: &Topology,
    known: &'a BTreeMap<GroupId, Lead>,
    bulletins: impl Iterator<Item = &'a Bulletin>,
) -> BTreeMap<GroupId, Lead> {
    let mut newest = BTreeMap::new();
    for (id, lead) in known.iter().chain(bulletins.flat_map(|bulletin| &bulletin.leads)) {
        let member = topology.shards.get(id).and_then(|shard| shard.member_on(lead.leadership.node));
        let is_newer = |other: &Lead| other.leadership.term < lead.leadership.term;
        if member == Some(lead.member) && newest.get(id).is_none_or(is_newer) {
            newest.insert(*id, *lead);
        }
    }
    newest
}

impl View {
    /// Whether a node says that it does not serve a shard as its leader. One of an earlier version says nothing.
    pub fn denies_leading(&self, node: NodeId, shard: GroupId) -> bool {
        match node == self.me {
            true => !self.serves(shard),
            false => self.bulletins.get(&node).is_some_and(|bulletin| !bulletin.leads.contains_key(&shard)),
        }
    }

    /// Whether a request for the shard would wait here at this moment, as it does in every failover.
    pub fn lacks(&self, shard: GroupId) -> bool {
        self.leader(shard).is_none_or(|leader| self.denies_leading(leader, shard))
    }

    /// Whether a node has given up its clients to the others.
    pub fn has_yielded(&self, node: NodeId) -> bool {
        self.bulletins.get(&node).is_some_and(|bulletin| bulletin.offer == Offer::Elsewhere)
    }

    /// The shards that this node lacks, and that its clients would get at some node in reach without losing any other.
    pub fn served_better_elsewhere(&self) -> BTreeSet<GroupId> {
        // Until every leader has a bulletin, a node may take a shard for served that is down.
        if self.topology.version < version::BULLETINS {
            return BTreeSet::new();
        }
        let lacking: BTreeSet<GroupId> =
            self.topology.shards.keys().copied().filter(|shard| self.lacks(*shard)).collect();
        let has_port = |id| self.topology.nodes.get(&id).is_some_and(|node| !node.standalone.are_none());
        let mut better = BTreeSet::new();
        for (id, bulletin) in self.bulletins.iter().filter(|(id, _)| **id != self.me) {
            if let Offer::AllBut(theirs) = &bulletin.offer
                && theirs.len() < lacking.len()
                && theirs.is_subset(&lacking)
                && self.is_available(*id)
                && (has_port(*id) || !has_port(self.me))
            {
                better.extend(lacking.difference(theirs));
            }
        }
        better
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Node;
    use crate::change::Change;
    use crate::view::SeenLeadership;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// What node 1 of five sees. Each node leads one shard, and says so.
    fn view() -> View {
        let node = |n: u8| (id(n), Node::new("h", u16::from(n), ([127, 0, 0, 1], u16::from(n)).into()));
        let (nodes, meta) = ((1..=5).map(node).collect(), (1..=5).map(|n| (id(n), u64::from(n))).collect());
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 5, copies: 3 });
        topology.version = version::BULLETINS;
        let mut view = View::new(id(1), topology.clone().into());
        for (shard, home) in topology.shards.iter().map(|(id, shard)| (*id, shard.home)) {
            let leads = [(shard, lead(&topology, shard, home, 1))].into();
            view.bulletins.insert(home, Arc::new(Bulletin { leads, offer: Offer::default() }));
            if home == view.me {
                view.observed.insert(shard, SeenLeadership { term: 1, leader: Some(home), serving: true });
            }
        }
        view
    }

    fn lead(topology: &Topology, shard: GroupId, node: NodeId, term: u64) -> Lead {
        let member = topology.shards[&shard].member_on(node).unwrap_or(MemberId::MAX);
        Lead { leadership: Leadership { term, node }, member }
    }

    fn shard_of(view: &View, node: u8) -> GroupId {
        *view.bulletins[&id(node)].leads.keys().next().unwrap()
    }

    fn offer(view: &mut View, node: u8, offer: Offer) {
        Arc::make_mut(view.bulletins.get_mut(&id(node)).unwrap()).offer = offer;
    }

    #[test]
    fn another_node_is_better_only_if_it_serves_all_that_this_one_does_and_more() {
        let mut view = view();
        assert_eq!(view.served_better_elsewhere(), [].into());
        let (missed, other) = (shard_of(&view, 2), shard_of(&view, 3));
        view.unreachable.insert(id(2));
        offer(&mut view, 3, Offer::AllBut([missed].into()));
        offer(&mut view, 4, Offer::AllBut([other].into()));
        for worse in [Offer::Nothing, Offer::Elsewhere, Offer::AllBut([missed, other].into())] {
            offer(&mut view, 5, worse);
            assert_eq!(view.served_better_elsewhere(), [].into());
        }
        offer(&mut view, 5, Offer::default());
        assert_eq!(view.served_better_elsewhere(), [missed].into());
        view.stopping.insert(id(5));
        assert_eq!(view.served_better_elsewhere(), [].into());
    }

    #[test]
    fn a_leader_that_answers_but_does_not_serve_is_lacking_too() {
        let mut view = view();
        let shard = shard_of(&view, 2);
        view.bulletins.insert(id(2), Arc::default());
        assert!(view.lacks(shard));
        view.bulletins.remove(&id(2));
        assert!(!view.lacks(shard), "a node of an earlier version is taken to serve");
    }

    #[test]
    fn the_newest_lead_of_a_present_member_counts_and_is_remembered() {
        let mut view = view();
        let topology = view.topology.clone();
        let (shard, held) = topology.shards.iter().find(|(_, shard)| !shard.votes(id(1))).unwrap();
        let successor = held.voting().find(|node| *node != held.home).unwrap();
        let says = |lead| Bulletin { leads: [(*shard, lead)].into(), offer: Offer::default() };
        let stranger = Lead { member: MemberId::MAX, ..lead(&topology, *shard, held.home, 9) };
        let bulletins =
            [lead(&topology, *shard, successor, 3), lead(&topology, *shard, held.home, 2), stranger]
                .map(says);
        let known = newest_leads(&topology, &BTreeMap::new(), bulletins.iter());
        view.leads = newest_leads(&topology, &known, bulletins[1..].iter());
        assert_eq!(view.leader(*shard), Some(successor));

        view.observed.insert(*shard, SeenLeadership { term: 2, leader: None, serving: false });
        assert_eq!(
            view.leader(*shard),
            None,
            "a replica that hears no leader cannot apply its clients' writes"
        );
    }
}
