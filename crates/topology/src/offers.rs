//! What follows from the nodes' [bulletins](crate::bulletin): which shards a node lacks, and whether another node does better.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::bulletin::{Bulletin, Offer};
use crate::view::View;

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

    /// The shards with slots that this node [lacks](Self::lacks).
    pub fn lacking(&self) -> BTreeSet<GroupId> {
        let has_slots = |shard: &GroupId| !self.topology.slots.ranges_of(*shard).is_empty();
        self.topology.shards.keys().copied().filter(|shard| self.lacks(*shard) && has_slots(shard)).collect()
    }

    /// A node in reach that says it has a shard which this one [lacks](Self::lacks), and so can pass on a question for it.
    pub fn intermediary(&self, shard: GroupId) -> Option<NodeId> {
        if self.topology.version < version::INTERMEDIARIES || !self.lacks(shard) {
            return None;
        }
        // A shard without slots is in no offer, so there its last known leader stands for it.
        let leader = self.master(shard).filter(|_| self.topology.slots.ranges_of(shard).is_empty());
        let has_it = |(id, bulletin): &(&NodeId, &Arc<Bulletin>)| {
            matches!(&bulletin.offer, Offer::AllBut(missing) if !missing.contains(&shard))
                && !leader.is_some_and(|leader| bulletin.missed.contains(&leader))
                && **id != self.me
                && self.is_available(**id)
        };
        self.bulletins.iter().find(has_it).map(|(id, _)| *id)
    }

    /// Whether most nodes of the primary region say that they miss this one, as they do behind a firewall that lets only its own calls
    /// through. Those that are cut off themselves say nothing about it.
    pub fn is_unreached(&self) -> bool {
        let topology = &self.topology;
        let missing = self.bulletins.iter().filter(|(id, bulletin)| {
            bulletin.missed.contains(&self.me)
                && bulletin.offer != Offer::Nothing
                && topology.is_at_home(**id)
        });
        let at_home = topology.nodes.keys().filter(|id| topology.is_at_home(**id));
        topology.version >= version::BULLETINS && 2 * missing.count() > at_home.count()
    }

    /// Whether a node has given up its clients to the others. After an outage of all nodes none has, as none knows its offer at once.
    pub fn has_yielded(&self, node: NodeId) -> bool {
        let serves =
            |id: &NodeId| matches!(self.offer_of(*id), Some(Offer::AllBut(_))) && self.is_available(*id);
        match self.offer_of(node) {
            Some(Offer::Elsewhere) => true,
            Some(Offer::Nothing) => self.bulletins.keys().any(serves),
            _ => false,
        }
    }

    /// The nodes that say that they are cut off. One that still reaches a majority of a shard could lead it, but for hardly anybody.
    ///
    /// If this node is one of them, so are those that it does not hear. They may do no better, and would hand its leaderships back.
    pub fn cut_off_nodes(&self) -> BTreeSet<NodeId> {
        let offer = |id: NodeId| self.offer_of(id).or(self.offer_of(self.me));
        self.topology.nodes.keys().copied().filter(|id| offer(*id) == Some(&Offer::Nothing)).collect()
    }

    /// Offers count once all nodes hear them: Sentinels have to agree, and so have a shard's leaders.
    fn offer_of(&self, node: NodeId) -> Option<&Offer> {
        let bulletin = self.bulletins.get(&node).filter(|_| self.topology.version >= version::BULLETINS)?;
        Some(&bulletin.offer)
    }

    /// The shards that this node lacks, and that its clients would get at some node in reach without losing any other.
    pub fn served_better_elsewhere(&self) -> BTreeSet<GroupId> {
        let lacking = self.lacking();
        let has_port = |id| self.topology.nodes.get(&id).is_some_and(|node| !node.standalone.are_none());
        let mut better = BTreeSet::new();
        for id in self.bulletins.keys().filter(|id| **id != self.me) {
            if let Some(Offer::AllBut(theirs)) = self.offer_of(*id)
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
    use std::collections::BTreeMap;

    use slotcast_base::id::MemberId;

    use super::*;
    use crate::bulletin::{Lead, newest_leads};
    use crate::change::Change;
    use crate::view::SeenLeadership;
    use crate::{Leadership, Node, Topology};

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
            view.bulletins.insert(
                home,
                Arc::new(Bulletin { leads, offer: Offer::AllBut([].into()), missed: [].into() }),
            );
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
        for worse in [Offer::Unknown, Offer::Nothing, Offer::Elsewhere, Offer::AllBut([missed, other].into())]
        {
            offer(&mut view, 5, worse);
            assert_eq!(view.served_better_elsewhere(), [].into());
        }
        offer(&mut view, 5, Offer::AllBut([].into()));
        assert_eq!(view.served_better_elsewhere(), [missed].into());
        view.stopping.insert(id(5));
        assert_eq!(view.served_better_elsewhere(), [].into());
    }

    #[test]
    fn an_intermediary_is_in_reach_and_has_the_shard_that_this_node_lacks() {
        let mut view = view();
        Arc::make_mut(&mut view.topology).version = version::INTERMEDIARIES;
        let shard = shard_of(&view, 2);
        assert_eq!(view.intermediary(shard), None);
        view.unreachable.insert(id(2));
        assert_eq!(view.intermediary(shard), Some(id(3)));
        offer(&mut view, 3, Offer::AllBut([shard].into()));
        assert_eq!(view.intermediary(shard), Some(id(4)));
        Arc::make_mut(view.bulletins.get_mut(&id(4)).unwrap()).missed.insert(id(2));
        assert_eq!(view.intermediary(shard), Some(id(4)), "the shard may have a newer leader");
        let other = shard_of(&view, 3);
        for slot in 0..slotcast_wire::slot::SLOTS as u16 {
            Arc::make_mut(&mut view.topology).slots.assign(slot, other);
        }
        assert_eq!(view.intermediary(shard), Some(id(5)));
        let mut earlier = view.clone();
        Arc::make_mut(&mut earlier.topology).version = version::INTERMEDIARIES - 1;
        assert_eq!(earlier.intermediary(shard), None);
        offer(&mut view, 5, Offer::Nothing);
        assert_eq!(view.intermediary(shard), None);
    }

    #[test]
    fn a_node_that_offers_nothing_has_yielded_only_to_one_that_serves() {
        let mut view = view();
        offer(&mut view, 2, Offer::Nothing);
        assert!(view.has_yielded(id(2)));
        offer(&mut view, 1, Offer::Elsewhere);
        assert!(view.has_yielded(id(2)), "this node sends its clients to a third one");
        for node in [1, 3, 4, 5] {
            offer(&mut view, node, Offer::Unknown);
        }
        assert!(!view.has_yielded(id(2)));
    }

    #[test]
    fn a_node_that_is_cut_off_expects_no_more_of_those_that_it_does_not_hear() {
        let mut view = view();
        view.bulletins.remove(&id(2));
        assert_eq!(view.cut_off_nodes(), [].into());
        offer(&mut view, 1, Offer::Nothing);
        assert_eq!(view.cut_off_nodes(), [id(1), id(2)].into());
    }

    #[test]
    fn a_node_is_unreached_by_the_word_of_most_primary_nodes_that_serve() {
        let mut view = view();
        for node in [2, 3, 4] {
            assert!(!view.is_unreached());
            Arc::make_mut(view.bulletins.get_mut(&id(node)).unwrap()).missed.insert(id(1));
        }
        assert!(view.is_unreached());
        let mut with_standby = view.clone();
        Arc::make_mut(&mut with_standby.topology).nodes.get_mut(&id(4)).unwrap().region = "far".into();
        assert!(!with_standby.is_unreached());
        offer(&mut view, 4, Offer::Nothing);
        assert!(!view.is_unreached());
    }

    #[test]
    fn a_shard_without_slots_is_no_reason_to_go_elsewhere() {
        let mut view = view();
        let (missed, other) = (shard_of(&view, 2), shard_of(&view, 3));
        view.unreachable.insert(id(2));
        assert_eq!(view.served_better_elsewhere(), [missed].into());
        let slots = &mut Arc::make_mut(&mut view.topology).slots;
        for slot in 0..slotcast_wire::slot::SLOTS as u16 {
            slots.assign(slot, other);
        }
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
        let says = |lead| Bulletin { leads: [(*shard, lead)].into(), ..Bulletin::default() };
        let stranger = Lead { member: MemberId::MAX, ..lead(&topology, *shard, held.home, 9) };
        let bulletins =
            [lead(&topology, *shard, successor, 3), lead(&topology, *shard, held.home, 2), stranger]
                .map(says);
        let known = newest_leads(&topology, &BTreeMap::new(), bulletins.iter());
        view.leads = newest_leads(&topology, &known, bulletins[1..].iter());
        assert_eq!(view.leader(*shard), Some(successor));

        let mut filling = view.clone();
        filling.observed.insert(*shard, SeenLeadership { term: 0, leader: None, serving: false });
        assert_eq!(filling.master(*shard), Some(successor));

        view.observed.insert(*shard, SeenLeadership { term: 2, leader: None, serving: false });
        assert_eq!(
            view.leader(*shard),
            None,
            "a replica that hears no leader cannot apply its clients' writes"
        );
    }
}
