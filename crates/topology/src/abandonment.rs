//! A shard that has no replica left begins anew, empty, under its old number and with its old slots (`CLUSTER ABANDON`). Pure.
//!
//! The new Raft group has one founder, under a fresh member id, and the planner adds replicas as for any shard that has too few. It
//! draws a new lineage, which caches take for a flush. A lost node may return after all, so the topology remembers which members
//! and terms belong to the former group.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, MemberId, NodeId, TransferId};
use slotcast_base::time::Millis;

use crate::arrangement::MAX_SHARDS;
use crate::migrations::Ranges;
use crate::{Abandonment, Founder, Shard, Topology};

/// The new group's terms begin so far above the last published one: 1,024 recovery generations, which the former group never reaches.
const TERM_GAP: u64 = 1 << 42;
/// Abandoned shards that are remembered. Beyond it, the one that was abandoned first is forgotten, among those that have ended since.
const MAX_REMEMBERED: usize = 2 * MAX_SHARDS;
/// Why a migration from or to such a shard has failed.
const INTERRUPTED: &str = "one of its shards was abandoned";

/// By shard.
pub type Abandonments = BTreeMap<GroupId, Abandonment>;

/// Whether a member belongs to a group that was given up.
pub fn is_abandoned(abandonments: &Abandonments, shard: GroupId, member: MemberId) -> bool {
    abandonments.get(&shard).is_some_and(|abandonment| member < abandonment.first_member)
}

impl Shard {
    /// Whether a node's replica may be the only voter: it is to be, or it hands over to the one that is.
    pub fn may_rest_on(&self, node: NodeId) -> bool {
        let hands_over = self.leaving.contains_key(&node) && self.counts_on(node);
        self.voting().count() == 1 && (self.votes(node) || hands_over)
    }
}

impl Topology {
    /// See [`Abandonment::is_closed`].
    pub fn is_closed(&self, shard: GroupId) -> bool {
        self.abandoned.get(&shard).is_some_and(|abandonment| abandonment.is_closed)
    }

    /// Whether a shard was abandoned after this epoch.
    pub fn is_abandoned_since(&self, shard: GroupId, epoch: u64) -> bool {
        self.abandoned.get(&shard).is_some_and(|abandonment| abandonment.epoch > epoch)
    }

    /// The lowest term of a shard's present group; 0 unless it was abandoned.
    pub fn first_term(&self, shard: GroupId) -> u64 {
        self.abandoned.get(&shard).map_or(0, |abandonment| abandonment.first_term)
    }

    /// The node where each of these shards is to begin anew: one that stays, by preference its preferred leader, or else the one that
    /// leads the fewest. `None`: no node of the primary region is available.
    pub fn new_founders(
        &self,
        shards: &BTreeSet<GroupId>,
        is_available: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeMap<GroupId, NodeId>> {
        let candidates = self.nodes.keys().filter(|id| self.is_at_home(**id) && is_available(**id));
        let mut led: BTreeMap<NodeId, usize> = candidates.map(|id| (*id, 0)).collect();
        for shard in self.shards.values() {
            led.entry(shard.home).and_modify(|count| *count += 1);
        }
        let mut founders = BTreeMap::new();
        for group in shards {
            let home = self.shards.get(group)?.home;
            let founder = *led.keys().min_by_key(|id| (self.removed.contains(id), **id != home, led[id]))?;
            if founder != home {
                led.entry(founder).and_modify(|count| *count += 1);
            }
            founders.insert(*group, founder);
        }
        Some(founders)
    }

    /// Has all of these shards begin anew on their nodes, or none. Slots that other shards have `adopted` from them are theirs.
    pub(super) fn abandon(
        &mut self,
        (epoch, now): (u64, Millis),
        founders: &BTreeMap<GroupId, NodeId>,
        adopted: &[(TransferId, Ranges)],
    ) -> bool {
        let is_known = founders.keys().all(|group| self.shards.contains_key(group))
            && founders.values().all(|id| self.nodes.contains_key(id));
        if !is_known || founders.is_empty() {
            return false;
        }
        for (transfer, slots) in adopted {
            self.migrations.go_over((epoch, now), *transfer, slots, &mut self.slots, None);
        }
        for (group, founder) in founders {
            self.interrupt_migrations(*group, epoch, now);
            self.found_anew(*group, *founder, epoch);
        }
        while self.abandoned.len() > MAX_REMEMBERED {
            let ended = self.abandoned.keys().filter(|group| !self.shards.contains_key(group));
            let Some(oldest) = ended.min_by_key(|group| self.abandoned[group].epoch).copied() else { break };
            self.abandoned.remove(&oldest);
        }
        true
    }

    /// The slot map stays as it is, and the other shard of each migration reconciles its log with it.
    fn interrupt_migrations(&mut self, group: GroupId, epoch: u64, now: Millis) {
        let open = self.migrations.open.iter().filter(|open| open.from == group || open.to == group);
        for end in Vec::from_iter(open.map(|open| TransferId::end_of(open.id))) {
            self.migrations.go_over((epoch, now), end, &[], &mut self.slots, Some(INTERRUPTED));
        }
        self.migrations.begin_anew(std::iter::once(group), epoch);
        if let Some(survey) = &mut self.migrations.survey {
            survey.remove(&group);
        }
    }

    fn found_anew(&mut self, group: GroupId, id: NodeId, epoch: u64) {
        let Some(bus) = self.nodes.get(&id).map(|node| node.bus) else { return };
        let member = self.fresh_member();
        let shard = Shard {
            home: id,
            copies: BTreeMap::from([(id, member)]),
            following: BTreeSet::new(),
            leaving: BTreeMap::new(),
            arranged: epoch,
            founders: BTreeMap::from([(member, Founder { node: id, bus, heir_of: None })]),
            leadership: None,
        };
        let published = self.shards.insert(group, shard).and_then(|former| former.leadership);
        let last_term = published.map_or(0, |leadership| leadership.term).max(self.first_term(group));
        let abandonment = Abandonment {
            epoch,
            first_member: member,
            first_term: last_term.saturating_add(TERM_GAP),
            // A shard that serves nothing gets the functions and scripts with its first migration.
            is_closed: self.pinned() == Some(group)
                || self.slots.ranges().iter().any(|range| range.shard == group),
        };
        self.abandoned.insert(group, abandonment);
    }

    pub(super) fn reopen(&mut self, shard: GroupId, epoch: u64) -> bool {
        let abandonment = self.abandoned.get_mut(&shard).filter(|abandonment| abandonment.epoch == epoch);
        abandonment.is_some_and(|abandonment| std::mem::take(&mut abandonment.is_closed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;
    use crate::migrations::{State, Wanted};
    use crate::{Leadership, Node};

    const LOST: GroupId = GroupId(3);

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Four nodes, each with the only replica of one shard.
    fn formed() -> Topology {
        let node = |n: u8| (id(n), Node::new("h", n.into(), ([127, 0, 0, 1], u16::from(n)).into()));
        let nodes = (1..=4).map(node).collect();
        let meta = (1..=4).map(|n| (id(n), n.into())).collect();
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 4, copies: 1 });
        topology
    }

    fn takes(topology: &mut Topology, change: &Change) -> bool {
        let index = topology.epoch + 1;
        topology.apply(index, change);
        topology.epoch == index
    }

    fn abandon(topology: &Topology) -> Change {
        Change::Abandon {
            since: topology.epoch,
            founders: [(LOST, id(1))].into(),
            adopted: Vec::new(),
            now: 9,
        }
    }

    fn lead(term: u64, n: u8) -> Change {
        Change::Lead { shard: LOST, leadership: Leadership { term, node: id(n) } }
    }

    #[test]
    fn the_former_group_never_leads_again() {
        let mut topology = formed();
        assert!(takes(&mut topology, &lead(7, 3)));
        let former = topology.shards[&LOST].copies[&id(3)];
        let change = abandon(&topology);
        assert!(takes(&mut topology, &change));
        assert!(!takes(&mut topology, &change), "it comes twice");
        assert!(is_abandoned(&topology.abandoned, LOST, former));
        assert!(!is_abandoned(&topology.abandoned, LOST, topology.shards[&LOST].copies[&id(1)]));
        assert!(!takes(&mut topology, &lead(8 + (1 << 32), 3)), "it has returned after a power loss");
        let first = topology.first_term(LOST);
        assert!(takes(&mut topology, &lead(first + 1, 1)));
    }

    #[test]
    fn a_shard_whose_leader_has_come_back_meanwhile_is_not_abandoned() {
        let mut topology = formed();
        let change = abandon(&topology);
        assert!(takes(&mut topology, &lead(7, 3)));
        assert!(!takes(&mut topology, &change));
    }

    #[test]
    fn only_its_own_migrations_end_and_no_slot_changes_hands() {
        let mut topology = formed();
        let wanted =
            |slot, from, to| Wanted { slots: vec![(slot, slot)], from: GroupId(from), to: GroupId(to) };
        let wanted = vec![wanted(0, 1, 3), wanted(9000, 3, 2), wanted(16000, 4, 1)];
        assert!(takes(&mut topology, &Change::Migrate { wanted, now: 1 }));
        let slots = topology.slots.clone();
        let change = abandon(&topology);
        assert!(takes(&mut topology, &change));
        assert_eq!(Vec::from_iter(topology.migrations.open.iter().map(|open| open.id)), [3]);
        assert!(topology.migrations.over.iter().all(|over| over.state == State::Failed(INTERRUPTED.into())));
        assert_eq!(topology.slots, slots);
    }

    #[test]
    fn slots_that_a_target_has_adopted_stay_with_it() {
        let mut topology = formed();
        let wanted = vec![Wanted { slots: vec![(9000, 9001)], from: LOST, to: GroupId(2) }];
        assert!(takes(&mut topology, &Change::Migrate { wanted, now: 1 }));
        let transfer = TransferId { migration: 1, term: 1, turn: 1 };
        let (founders, adopted) = ([(LOST, id(1))].into(), vec![(transfer, vec![(9000, 9000)])]);
        let change = Change::Abandon { since: topology.epoch, founders, adopted, now: 9 };
        assert!(takes(&mut topology, &change));
        assert_eq!([9000, 9001].map(|slot| topology.slots.owner(slot)), [Some(GroupId(2)), Some(LOST)]);
        assert_eq!(topology.migrations.taken_by(GroupId(2)), transfer);
        assert!(topology.migrations.open.is_empty());
    }

    #[test]
    fn an_only_voter_stays_one_until_its_successor_leads() {
        let mut topology = formed();
        assert!(takes(&mut topology, &lead(7, 3)));
        let mut shard = topology.shards[&LOST].clone();
        assert!(shard.may_rest_on(id(3)) && !shard.may_rest_on(id(1)));
        shard.leaving = std::mem::replace(&mut shard.copies, [(id(1), 97)].into());
        assert!(shard.may_rest_on(id(3)));
        let mut ordinary = shard.clone();
        ordinary.copies.extend([(id(2), 98), (id(4), 99)]);
        assert!(!ordinary.may_rest_on(id(3)), "it leads a shard of three replicas");
        shard.leadership = Some(Leadership { term: 8, node: id(1) });
        assert!(!shard.may_rest_on(id(3)));
    }

    #[test]
    fn several_lost_shards_spread_over_the_nodes_that_answer() {
        let lost = [GroupId(3), GroupId(4)].into();
        let founders = formed().new_founders(&lost, |node| node <= id(2)).unwrap();
        assert_eq!(Vec::from_iter(founders.into_values()), [id(1), id(2)]);
        assert_eq!(formed().new_founders(&lost, |_| true).unwrap()[&LOST], id(3), "it is back, and empty");
        assert_eq!(formed().new_founders(&lost, |_| false), None);
    }
}
