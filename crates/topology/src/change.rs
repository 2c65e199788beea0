//! What can happen to the topology. Applying a change is deterministic and total: one that no longer fits (it was
//! overtaken) does nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId, TransferId};
use slotcast_base::time::Millis;
use slotcast_base::version::{self, FIRST};

use crate::accounts::AccountsChange;
use crate::arrangement::{Arrangement, Wish};
use crate::migrations::survey::Holdings;
use crate::migrations::{Ranges, Wanted};
use crate::skips::{self, Skip};
use crate::slot_map::SlotMap;
use crate::{Founder, Leadership, Node, Shard, Topology};

/// One change, as it goes through the metadata group's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The cluster begins: its nodes, one shard at home on each of the first `shards`, each with `copies` copies.
    Form {
        /// The first nodes.
        nodes: BTreeMap<NodeId, Node>,
        /// Their members in the metadata group.
        meta: BTreeMap<NodeId, MemberId>,
        /// Number of shards.
        shards: usize,
        /// Copies of each.
        copies: usize,
    },
    /// A node is here, perhaps anew: if its incarnation is new, it gets fresh member ids in the metadata group and
    /// in every group it holds a copy of.
    Join {
        /// Which.
        id: NodeId,
        /// Where, and which incarnation.
        node: Node,
    },
    /// A new node takes the place of one that is gone for good (its memory and its identity with it): the homes and
    /// copies of `old` become those of `id`, with fresh member ids.
    Replace {
        /// Which node is gone.
        old: NodeId,
        /// Which node comes in its place; one that is not known yet.
        id: NodeId,
        /// Where, and which incarnation.
        node: Node,
    },
    /// A node's member of one group has stopped for good; it gets a fresh one.
    Renew {
        /// Which group.
        group: GroupId,
        /// Which node.
        id: NodeId,
        /// The member that has stopped.
        member: MemberId,
    },
    /// A shard that has lost most of its copies goes on from one that is left (see [`revival`](crate::revival)).
    Revive {
        /// Which shard.
        shard: GroupId,
        /// The node with that copy.
        id: NodeId,
        /// Its member.
        member: MemberId,
    },
    /// Shards that have no replica left begin anew, empty (see [`abandonment`](crate::abandonment)).
    Abandon {
        /// They were found lost in the topology of this epoch; if there has been another since, nothing happens.
        since: u64,
        /// Each with the node where it begins.
        founders: BTreeMap<GroupId, NodeId>,
        /// Slots that the targets of their migrations have adopted, with the last transfer of each migration.
        #[serde(default)]
        adopted: Vec<(TransferId, Ranges)>,
        /// When somebody asked for it.
        now: Millis,
    },
    /// Such a shard is ready to serve.
    Reopen {
        /// Which.
        shard: GroupId,
        /// When it was abandoned.
        epoch: u64,
    },
    /// A shard gets another home among the nodes that hold copies of it; its leadership follows.
    Home {
        /// Which shard.
        shard: GroupId,
        /// Which node.
        id: NodeId,
    },
    /// Somebody wants another number of shards or copies, or nodes to leave.
    Reshape(Wish),
    /// Shards are to be led in another region.
    Promote {
        /// Which.
        region: String,
    },
    /// The cluster begins with what is left of another one (see [`alone`](crate::alone)).
    Inherit(Box<Topology>),
    /// Copies get other places, shards begin and end.
    Arrange(Arrangement),
    /// A group can do without these copies of it, which were to go.
    Spared {
        /// Which shard.
        shard: GroupId,
        /// Since when they were to go: of an earlier arrangement it says nothing any more.
        since: u64,
        /// Their nodes and members.
        copies: BTreeMap<NodeId, MemberId>,
    },
    /// A node that was to leave has nothing any more, and leaves.
    Forget {
        /// Which.
        id: NodeId,
    },
    /// Users are made, changed or deleted.
    Accounts(AccountsChange),
    /// Slots are to go to other shards.
    Migrate {
        /// All of them, or nothing happens.
        wanted: Vec<Wanted>,
        /// When somebody asked for it.
        now: Millis,
    },
    /// Slots have gone to another shard. The logs of both say so already.
    Migrated {
        /// The attempt by which they have.
        transfer: TransferId,
        /// Which.
        slots: Ranges,
        /// When.
        now: Millis,
        /// Nothing more comes of the migration, and why.
        failed: Option<String>,
    },
    /// Nobody wants these migrations any more.
    CancelMigrations {
        /// Their numbers.
        of: Vec<u64>,
        /// When somebody said so.
        now: Millis,
    },
    /// A shard's leader answers a [`survey`](crate::migrations::survey).
    Surveyed {
        /// Which shard.
        shard: GroupId,
        /// What its log says.
        holdings: Holdings,
    },
    /// No replica is to apply an entry.
    Skip(Skip),
    /// The Sentinels name another master.
    NameMaster {
        /// Which.
        node: NodeId,
        /// Nothing happens unless this is the recorded one.
        instead_of: Option<NodeId>,
    },
    /// Clients have set `notify-keyspace-events` for the cluster.
    KeyspaceEvents {
        /// The new value.
        events: String,
        /// Nothing happens unless this is the recorded one.
        instead_of: String,
    },
    /// A shard's leader says so itself.
    Lead {
        /// Which shard.
        shard: GroupId,
        /// Since which term, and who.
        leadership: Leadership,
    },
}

impl Change {
    /// Whether a node of the cluster may ask for it. What concerns one node only that one asks for; how nodes come and go the
    /// metadata group's leader decides when it has seen for itself.
    pub fn may_be_asked_by(&self, node: NodeId) -> bool {
        match self {
            Change::Form { .. } | Change::Join { .. } | Change::Replace { .. } => false,
            Change::Inherit(_) => false,
            Change::Arrange(_) | Change::Forget { .. } => false,
            Change::Reshape(_) | Change::Promote { .. } | Change::Spared { .. } => true,
            Change::Revive { .. } | Change::Skip(_) => true,
            Change::Abandon { .. } | Change::Reopen { .. } => true,
            Change::NameMaster { .. } | Change::KeyspaceEvents { .. } => true,
            Change::Renew { id, .. } | Change::Home { id, .. } => *id == node,
            Change::Lead { leadership, .. } => leadership.node == node,
            Change::Accounts(_) | Change::Migrate { .. } | Change::CancelMigrations { .. } => true,
            // Whoever leads the giver; who that is may be known there first.
            Change::Migrated { .. } | Change::Surveyed { .. } => true,
        }
    }

    /// Since which version there is such a change (see [`slotcast_base::version`]).
    pub fn version(&self) -> u16 {
        match self {
            Change::Form { .. }
            | Change::Join { .. }
            | Change::Replace { .. }
            | Change::Renew { .. }
            | Change::Home { .. }
            | Change::Lead { .. } => FIRST,
            Change::Accounts(AccountsChange { filing: Some(_), .. }) => version::ACL_FILINGS,
            Change::Accounts(_) => version::SHARED_USERS,
            // Only the node that says so is there yet, and regions were known to all who come.
            Change::Inherit(_) => FIRST,
            Change::Promote { .. } => version::REGIONS,
            Change::Revive { .. } => version::SHARD_REVIVAL,
            Change::Abandon { .. } | Change::Reopen { .. } => version::ABANDONED_SHARDS,
            Change::Skip(_) => version::ENTRY_SKIPS,
            Change::NameMaster { .. } => version::SENTINEL_MASTER,
            Change::KeyspaceEvents { .. } => version::SHARED_KEYSPACE_EVENTS,
            Change::Surveyed { .. } => version::MIGRATION_SURVEYS,
            Change::Reshape(_) | Change::Arrange(_) | Change::Spared { .. } | Change::Forget { .. } => {
                version::ARRANGEMENTS
            }
            Change::Migrate { .. } | Change::Migrated { .. } | Change::CancelMigrations { .. } => {
                version::SLOT_MIGRATIONS
            }
        }
    }
}

impl Topology {
    /// Applies the change at this index of the metadata group's log.
    pub fn apply(&mut self, index: u64, change: &Change) {
        let epoch = self.epoch_at(index);
        let changed = match change {
            Change::Form { nodes, meta, shards, copies } => self.form(nodes, meta, *shards, *copies),
            Change::Join { id, node } => self.join(*id, node),
            Change::Replace { old, id, node } => self.replace(*old, *id, node),
            Change::Renew { group, id, member } => self.renew(*group, *id, *member),
            Change::Revive { shard, id, member } => self.revive(epoch, *shard, *id, *member),
            Change::Abandon { since, founders, adopted, now } => {
                *since == self.epoch && self.abandon((epoch, *now), founders, adopted)
            }
            Change::Reopen { shard, epoch } => self.reopen(*shard, *epoch),
            Change::Home { shard, id } => self.rehome(*shard, *id),
            Change::Reshape(wish) => self.note_choice(wish) | self.reshape(wish),
            Change::Promote { region } => self.promote(region),
            Change::Inherit(heritage) => self.inherit(heritage),
            Change::Arrange(arrangement) => self.arrange(epoch, arrangement),
            Change::Spared { shard, since, copies } => self.spare(*shard, *since, copies),
            Change::Skip(skip) => skips::add(&mut self.skips, *skip),
            Change::Forget { id } => self.forget(*id),
            Change::NameMaster { node, instead_of } => {
                self.sentinel_master == *instead_of && self.name_master(*node)
            }
            Change::KeyspaceEvents { events, instead_of } => {
                self.keyspace_events == *instead_of
                    && std::mem::replace(&mut self.keyspace_events, events.clone()) != *events
            }
            Change::Accounts(change) => self.accounts.apply(change).is_ok(),
            Change::Lead { shard, leadership } => self.lead(*shard, *leadership),
            Change::Migrate { wanted, now } => {
                let is_shard = |shard| self.shards.contains_key(&shard);
                self.migrations.begin(wanted, &self.slots, is_shard, (*now, false))
            }
            Change::Migrated { transfer, slots, now, failed } => {
                self.migrations.go_over((epoch, *now), *transfer, slots, &mut self.slots, failed.as_deref())
            }
            Change::Surveyed { shard, holdings } => {
                let shards = Vec::from_iter(self.shards.keys().copied());
                self.migrations.report(epoch, (*shard, holdings), &shards, &mut self.slots)
            }
            Change::CancelMigrations { of, now } => self.migrations.cancel(of, *now),
        };
        if changed {
            self.epoch = self.epoch_at(index);
            let understood = self.nodes.values().map(|node| node.version).min();
            let earlier = self.version;
            self.version = earlier.max(understood.unwrap_or(FIRST));
            self.follow_older_merge(earlier);
        }
    }

    fn form(
        &mut self,
        nodes: &BTreeMap<NodeId, Node>,
        meta: &BTreeMap<NodeId, MemberId>,
        shards: usize,
        copies: usize,
    ) -> bool {
        if !self.nodes.is_empty() || nodes.is_empty() {
            return false;
        }
        self.nodes = nodes.clone();
        self.home = nodes.values().next().map(|node| node.region.clone()).unwrap_or_default();
        self.meta = meta.clone();
        self.next_member = meta.values().max().copied().unwrap_or(0) + 1;
        // Homes follow the nodes' addresses, so that an operator finds shard 1 on the first of the seeds.
        let mut order: Vec<(&Node, NodeId)> = nodes.iter().map(|(id, node)| (node, *id)).collect();
        order.sort_by_key(|(node, _)| (node.bus, node.port));
        let groups: Vec<GroupId> = (1..=shards as u32).map(GroupId).collect();
        let ring: Vec<NodeId> = order.iter().map(|(_, id)| *id).collect();
        for (group, place) in groups.iter().zip(self.first_places(&ring, shards, copies)) {
            let mut shard = Shard {
                home: place[0],
                copies: BTreeMap::new(),
                following: BTreeSet::new(),
                leaving: BTreeMap::new(),
                arranged: 0,
                founders: BTreeMap::new(),
                leadership: None,
            };
            for id in place {
                let member = self.fresh_member();
                shard.copies.insert(id, member);
                shard.founders.insert(member, Founder { node: id, bus: nodes[&id].bus, heir_of: None });
            }
            self.shards.insert(*group, shard);
        }
        self.slots = SlotMap::even(&groups);
        true
    }

    fn join(&mut self, id: NodeId, node: &Node) -> bool {
        let known = self.nodes.insert(id, node.clone());
        if known.as_ref() == Some(node) {
            return false;
        }
        self.name_home(known.as_ref(), node);
        if known.is_none_or(|known| known.incarnation != node.incarnation) {
            let member = self.fresh_member();
            self.meta.insert(id, member);
            let held: Vec<GroupId> = self
                .shards
                .iter()
                .filter(|(_, shard)| shard.copies.contains_key(&id))
                .map(|(group, _)| *group)
                .collect();
            for group in held {
                let member = self.fresh_member();
                if let Some(shard) = self.shards.get_mut(&group) {
                    shard.copies.insert(id, member);
                }
            }
            for shard in self.shards.values_mut() {
                shard.leaving.remove(&id);
            }
        }
        true
    }

    fn replace(&mut self, old: NodeId, id: NodeId, node: &Node) -> bool {
        if self.nodes.contains_key(&id) {
            return false;
        }
        let Some(gone) = self.nodes.remove(&old) else { return false };
        self.leave_behind(old, gone.bus);
        self.nodes.insert(id, node.clone());
        self.meta.remove(&old);
        let member = self.fresh_member();
        self.meta.insert(id, member);
        for group in self.shards.keys().copied().collect::<Vec<_>>() {
            let fresh = self.next_member;
            let Some(shard) = self.shards.get_mut(&group) else { continue };
            shard.leaving.remove(&old);
            if shard.home == old {
                shard.home = id;
            }
            if shard.leadership.is_some_and(|leadership| leadership.node == old) {
                shard.leadership = None;
            }
            if shard.copies.remove(&old).is_some() {
                if shard.following.remove(&old) {
                    shard.following.insert(id);
                }
                shard.copies.insert(id, fresh);
                self.next_member = fresh + 1;
            }
        }
        true
    }

    fn renew(&mut self, group: GroupId, id: NodeId, member: MemberId) -> bool {
        let fresh = self.next_member;
        let held = match group {
            GroupId::META => self.meta.get_mut(&id),
            _ => self.shards.get_mut(&group).and_then(|shard| shard.copies.get_mut(&id)),
        };
        let Some(held) = held.filter(|held| **held == member) else { return false };
        *held = fresh;
        self.next_member = fresh + 1;
        true
    }

    fn rehome(&mut self, shard: GroupId, id: NodeId) -> bool {
        let is_first = self.shards.keys().next() == Some(&shard);
        let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.votes(id)) else { return false };
        let has_moved = std::mem::replace(&mut shard.home, id) != id;
        // CLUSTER FAILOVER is also how an operator moves the Sentinels' master.
        let is_named = is_first && self.sentinel_master.is_some() && self.name_master(id);
        has_moved || is_named
    }

    fn lead(&mut self, shard: GroupId, leadership: Leadership) -> bool {
        if leadership.term < self.first_term(shard) {
            return false;
        }
        let Some(shard) = self.shards.get_mut(&shard) else { return false };
        if shard.leadership.is_some_and(|known| known.term >= leadership.term) {
            return false;
        }
        shard.leadership = Some(leadership);
        true
    }

    pub(super) fn fresh_member(&mut self) -> MemberId {
        let member = self.next_member;
        self.next_member += 1;
        member
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn node(port: u16, incarnation: u64) -> Node {
        Node {
            incarnation,
            version: FIRST,
            ..Node::new("127.0.0.1", port, ([127, 0, 0, 1], port + 10_000).into())
        }
    }

    fn formed() -> (Topology, Vec<NodeId>) {
        // Ids in the opposite order of the ports, so that homes can only come from the addresses.
        let ids: Vec<NodeId> = (0..3).map(|n| NodeId::from_bytes([9 - n; 20])).collect();
        let nodes = ids.iter().zip(7001..).map(|(id, port)| (*id, node(port, 1))).collect();
        let meta = ids.iter().copied().zip(1..).collect();
        let mut topology = Topology::default();
        topology.apply(5, &Change::Form { nodes, meta, shards: 3, copies: 3 });
        (topology, ids)
    }

    #[test]
    fn a_shard_that_is_being_revived_is_not_stranded_again() {
        let ((mut topology, ids), shard) = (formed(), GroupId(1));
        let copy = crate::alone::Survivor { last: 7, term: 1, lacks: 0, age_millis: None };
        let answers = BTreeMap::from([(ids[1], BTreeMap::from([(shard, Some(copy))]))]);
        assert_eq!(topology.stranded(&answers, &BTreeMap::new()).get(&shard), Some(&Some((ids[1], copy))));
        let member = topology.shards[&shard].member_on(ids[1]).unwrap();
        assert!(topology.revive(6, shard, ids[1], member));
        assert_eq!(topology.stranded(&answers, &BTreeMap::new()).get(&shard), None);
    }

    #[test]
    fn forming_gives_each_node_a_shard_and_each_member_an_id_of_its_own() {
        let (topology, ids) = formed();
        assert_eq!(topology.epoch, 5);
        assert_eq!(topology.shards[&GroupId(1)].home, ids[0]);
        assert_eq!(topology.shards[&GroupId(3)].home, ids[2]);
        let mut members: Vec<_> =
            topology.shards.values().flat_map(|shard| shard.founders.keys().copied()).collect();
        members.extend(topology.meta.values());
        members.sort();
        members.dedup();
        assert_eq!(members.len(), 12);
    }

    #[test]
    fn what_all_nodes_understand_is_known_and_never_goes_back() {
        let (mut topology, ids) = formed();
        let upgraded = |at: usize, version| Change::Join {
            id: ids[at],
            node: Node { version, ..node(7001 + at as u16, 1) },
        };
        topology.apply(6, &upgraded(0, 3));
        topology.apply(7, &upgraded(1, 2));
        assert_eq!(topology.version, FIRST);
        topology.apply(8, &upgraded(2, 3));
        assert_eq!(topology.version, 2);
        topology.apply(9, &upgraded(2, 1));
        assert_eq!((topology.epoch, topology.version), (9, 2));
        let old = serde_json::to_string(&topology).unwrap().replace(",\"version\":", ",\"else\":");
        assert_eq!(serde_json::from_str::<Topology>(&old).unwrap().version, FIRST);
    }

    #[test]
    fn a_second_cluster_is_never_formed() {
        let (mut topology, ids) = formed();
        let before = topology.clone();
        let nodes = BTreeMap::from([(ids[0], node(9, 9))]);
        topology.apply(6, &Change::Form { nodes, meta: BTreeMap::new(), shards: 1, copies: 1 });
        assert_eq!(topology, before);
    }

    #[test]
    fn a_new_incarnation_gets_new_member_ids_everywhere_and_an_old_one_keeps_its_own() {
        let (mut topology, ids) = formed();
        let before = topology.clone();
        topology.apply(6, &Change::Join { id: ids[1], node: node(7002, 1) });
        assert_eq!(topology, before);
        topology.apply(7, &Change::Join { id: ids[1], node: node(7002, 2) });
        assert_eq!(topology.epoch, 7);
        assert!(topology.meta[&ids[1]] > before.meta[&ids[1]]);
        for (group, shard) in &topology.shards {
            assert!(shard.copies[&ids[1]] >= before.next_member);
            assert_eq!(shard.copies[&ids[0]], before.shards[group].copies[&ids[0]]);
        }
    }

    #[test]
    fn a_home_moves_to_a_node_with_a_copy_and_to_no_other() {
        let (mut topology, ids) = formed();
        topology.apply(6, &Change::Home { shard: GroupId(1), id: ids[2] });
        assert_eq!((topology.epoch, topology.shards[&GroupId(1)].home), (6, ids[2]));
        topology.apply(7, &Change::Home { shard: GroupId(1), id: ids[2] });
        topology.apply(8, &Change::Home { shard: GroupId(1), id: NodeId::from_bytes([77; 20]) });
        assert_eq!((topology.epoch, topology.shards[&GroupId(1)].home), (6, ids[2]));
    }

    #[test]
    fn a_replacement_takes_over_homes_and_copies_under_fresh_ids() {
        let (mut topology, ids) = formed();
        let before = topology.clone();
        let new = NodeId::from_bytes([77; 20]);
        let leadership = Leadership { term: 4, node: ids[1] };
        topology.apply(6, &Change::Lead { shard: GroupId(2), leadership });
        topology.apply(7, &Change::Replace { old: ids[1], id: new, node: node(7002, 2) });
        assert!(!topology.nodes.contains_key(&ids[1]) && !topology.meta.contains_key(&ids[1]));
        assert_eq!(topology.shards[&GroupId(2)].home, new);
        assert_eq!(topology.shards[&GroupId(2)].leadership, None);
        let mut fresh: Vec<_> = topology.shards.values().map(|shard| shard.copies[&new]).collect();
        fresh.push(topology.meta[&new]);
        fresh.sort();
        assert_eq!(fresh, (before.next_member..before.next_member + 4).collect::<Vec<_>>());
        assert_eq!(topology.next_member, before.next_member + 4);
        let after = topology.clone();
        topology.apply(8, &Change::Replace { old: ids[0], id: new, node: node(7002, 2) });
        assert_eq!(topology, after, "a known node replaces nobody");
    }

    #[test]
    fn a_stopped_member_is_renewed_once() {
        let (mut topology, ids) = formed();
        let (old, fresh) = (topology.shards[&GroupId(1)].copies[&ids[0]], topology.next_member);
        let renew = Change::Renew { group: GroupId(1), id: ids[0], member: old };
        topology.apply(6, &renew);
        topology.apply(7, &renew);
        assert_eq!(topology.shards[&GroupId(1)].copies[&ids[0]], fresh);
        assert_eq!((topology.epoch, topology.next_member), (6, fresh + 1));
    }

    #[test]
    fn an_older_leader_does_not_overwrite_a_newer_one() {
        let (mut topology, ids) = formed();
        let lead = |term, node| Change::Lead { shard: GroupId(1), leadership: Leadership { term, node } };
        topology.apply(6, &lead(4, ids[0]));
        topology.apply(7, &lead(3, ids[1]));
        assert_eq!(topology.shards[&GroupId(1)].leadership, Some(Leadership { term: 4, node: ids[0] }));
        assert_eq!(topology.epoch, 6);
    }
}
