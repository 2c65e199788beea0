//! Findings about the shards and the metadata group: whether each has a leader, and enough replicas that vote and keep up.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_wire::slot::SLOTS;

use crate::Shard;
use crate::copies::CopyState;
use crate::health::loss::holders;
use crate::health::quorum::{Shortfall, shortfall};
use crate::health::report::{Known, Report};
use crate::health::{Case, State};

/// The fewest voters that bear the loss of one.
const REDUNDANT: usize = 3;
/// A copy that votes lacks fewer entries than this, unless something holds it up. From version 6 its node tells of a lag by itself.
const LAGS: u64 = 10_000;

impl Case<'_> {
    pub(super) fn shards(&self) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let mut found = Vec::new();
        let mut fewer: BTreeMap<(usize, usize), Vec<String>> = BTreeMap::new();
        for (id, shard) in &topology.shards {
            let wanted = shard.voting().count();
            let living = shard.voting().filter(|node| self.lives(*node)).count();
            match self.leader(*id) {
                None => found.push((State::Down, self.leaderless(*id, shard))),
                Some(leader) if topology.is_closed(*id) => {
                    let what = format!("Shard {} begins anew on {}", id.0, self.name(leader));
                    found.push((
                        State::Down,
                        format!("{what}, and waits for another shard's functions and scripts."),
                    ));
                }
                Some(leader) => {
                    found.extend(self.lagging(*id, leader));
                    if living < wanted {
                        fewer.entry((living, wanted)).or_default().push(id.0.to_string());
                    }
                }
            }
        }
        for ((living, wanted), shards) in fewer {
            let more = living.saturating_sub(wanted / 2 + 1);
            let bears = match more {
                0 => "the loss of another node may stop them".to_owned(),
                more => format!("they bear the loss of {more} more"),
            };
            let shards = shards.join(", ");
            found.push((
                State::Degraded,
                format!("{living} of {wanted} replicas live of these shards: {shards}. They are served, but {bears}."),
            ));
        }
        let unassigned = SLOTS - topology.slots.assigned();
        if unassigned > 0 && !topology.shards.is_empty() {
            found.push((State::Down, format!("{unassigned} slots belong to no shard.")));
        }
        found
    }

    fn leaderless(&self, id: GroupId, shard: &Shard) -> String {
        let what = format!("Shard {} ({}) is not served", id.0, self.view.topology.contents(id));
        let leader = self.reports().find(|(node, report)| self.lives(*node) && report.led.contains_key(&id));
        if let Some((leader, _)) = leader
            && leader != self.view.me
        {
            return format!(
                "{what} through this node, which hears no leader. {} says that it leads the shard: ask there too.",
                self.name(leader)
            );
        }
        let has_log = |node| self.lives(node) && !self.has_lost(node, id);
        let Some(Shortfall { left, voters }) = shortfall((id, shard), self.nodes, has_log) else {
            return format!(
                "{what}: it has no leader. An election takes less than a second; if this stays so, the logs of {} say what \
                 they wait for.",
                self.names(&shard.voting().collect::<Vec<_>>())
            );
        };
        let needed = voters / 2 + 1;
        let mut sentences =
            vec![format!("{what}: {left} of its {voters} replicas live, and it takes {needed}.")];
        let silent = BTreeSet::from_iter(holders(shard).filter(|node| self.is_silent(*node)));
        if !silent.is_empty() {
            sentences.push(format!("Start {} again.", self.names(&silent)));
        }
        sentences.extend(self.last_resort(id, shard));
        sentences.join(" ")
    }

    /// Copies that the leader is still bringing up, or that cannot follow it.
    fn lagging(&self, id: GroupId, leader: NodeId) -> Vec<(State, String)> {
        let Some(Known::Says(report, _)) = self.nodes.get(&leader) else { return Vec::new() };
        let copies = report.led.get(&id).into_iter().flat_map(|led| &led.copies);
        let shard = self.view.topology.shards.get(&id);
        let is_to_vote = |node| shard.is_none_or(|shard| !shard.following.contains(&node));
        let is_brought_up = |copy: &&CopyState| !copy.votes && is_to_vote(copy.node);
        let lags = copies.filter(|copy| self.lives(copy.node) && (is_brought_up(copy) || copy.behind > LAGS));
        let sentence = |node, behind| {
            format!(
                "The replica of shard {} on {node} is being brought up: it lacks {behind} entries. Wait for it before \
                     another node is stopped.",
                id.0
            )
        };
        lags.map(|copy| (State::Degraded, sentence(self.name(copy.node), copy.behind))).collect()
    }

    /// Regions that lack copies to read.
    pub(super) fn regions(&self) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let mut found = Vec::new();
        for (region, nodes) in topology.away() {
            let has_copy =
                |shard: &Shard| nodes.iter().any(|id| shard.copies.contains_key(id) && self.lives(*id));
            let lacking = topology.shards.iter().filter(|(_, shard)| !has_copy(shard));
            let lacking: Vec<String> = lacking.map(|(id, _)| id.0.to_string()).collect();
            if !lacking.is_empty() {
                let what = format!(
                    "Region {region} has no replica that answers of these shards: {}",
                    lacking.join(", ")
                );
                let why = "Until its nodes answer, or others there have taken over, they are read elsewhere";
                found.push((State::Degraded, format!("{what}. {why}.")));
            }
        }
        found
    }

    /// Shards go on without the metadata group, until one of them needs it.
    pub(super) fn ungoverned(&self) -> Option<String> {
        let is_ungoverned =
            |report: &Report| report.standing.as_ref().is_some_and(|standing| !standing.is_governed);
        let nodes = self.reports().filter(|(id, report)| self.lives(*id) && is_ungoverned(report));
        let nodes: Vec<NodeId> = nodes.map(|(id, _)| id).collect();
        if nodes.is_empty() || self.view.topology.nodes.is_empty() {
            return None;
        }
        let names = self.names(&nodes);
        Some(match self.metadata_leader() {
            Some(leader) => format!(
                "{} leads the metadata group, but is not heard on {names}. If this stays so, look at the disk and the network \
                 there.",
                self.name(leader)
            ),
            None => format!(
                "No leader of the metadata group is heard on {names}: no node can join or be replaced without one.{}",
                self.last_resort_of_metadata().map(|advice| format!(" {advice}")).unwrap_or_default()
            ),
        })
    }

    /// The node that leads the metadata group, and has lately had a majority behind it.
    fn metadata_leader(&self) -> Option<NodeId> {
        self.reports().find_map(|(id, report)| {
            let standing = report.standing.as_ref()?;
            (standing.is_governed && standing.voters.contains_key(&GroupId::META)).then_some(id)
        })
    }

    /// The topology only says who is to vote. Until a group's own log says so too, the loss of one node may stop it for good.
    pub(super) fn unsettled(&self) -> Option<String> {
        let topology = &self.view.topology;
        let silent = self.nodes.keys().copied().filter(|id| !self.lives(*id)).collect();
        let wanted = |group: GroupId| match topology.shards.get(&group) {
            Some(shard) => shard.voting().filter(|id| self.lives(*id)).map(|id| shard.copies[&id]).collect(),
            None => {
                // A node with a bad disk loses its vote to a spare one, and waiting does not bring it back.
                let has_bad_disk =
                    |id| self.reports().any(|(node, report)| node == id && report.disk_trouble.is_some());
                let living = topology.meta.iter().filter(|(id, _)| self.lives(**id) && !has_bad_disk(**id));
                &topology.meta_voters(&silent) & &living.map(|(_, member)| *member).collect()
            }
        };
        let led =
            self.reports().flat_map(|(_, report)| &report.standing).flat_map(|standing| &standing.voters);
        let known = led.filter(|(group, _)| **group == GroupId::META || topology.shards.contains_key(group));
        // A member that was replaced is gone, but still counts against the majority.
        let is_replaced = |group: &GroupId, member: &MemberId| match topology.shards.get(group) {
            Some(shard) => !shard.copies.values().chain(shard.leaving.values()).any(|held| held == member),
            None => !topology.meta.values().any(|held| held == member),
        };
        let lacking = known.filter(|(group, voters)| {
            !voters.is_superset(&wanted(**group)) || voters.iter().any(|member| is_replaced(group, member))
        });
        let mut groups: BTreeSet<GroupId> = lacking.map(|(group, _)| *group).collect();
        // Between two leaders nobody speaks for a group. A shard's lack of a leader has its own sentence.
        let standings = Vec::from_iter(self.reports().flat_map(|(_, report)| &report.standing));
        if standings.len() == self.nodes.len() && standings.iter().all(|standing| standing.is_governed) {
            let served = topology.shards.keys().copied().filter(|id| self.leader(*id).is_some());
            let is_unheard =
                |group: &GroupId| !standings.iter().any(|standing| standing.voters.contains_key(group));
            groups.extend(served.chain([GroupId::META]).filter(is_unheard));
        }
        let groups: Vec<String> = groups.iter().map(GroupId::to_string).collect();
        (!groups.is_empty()).then(|| {
            format!(
                "New replicas do not vote yet in these groups: {}. Wait for them before a node is stopped.",
                groups.join(", ")
            )
        })
    }

    /// Not wrong if somebody has chosen so few nodes or copies.
    pub(super) fn fragile(&self) -> Option<(State, String)> {
        let topology = &self.view.topology;
        let possible = topology.shape.map_or(0, |shape| shape.copies).min(topology.at_home().count());
        let state = if possible < REDUNDANT { State::Good } else { State::Degraded };
        let fragile = topology.shards.iter().filter(|(_, shard)| shard.voting().count() < REDUNDANT);
        let fragile: Vec<String> = fragile.map(|(id, _)| id.0.to_string()).collect();
        (!fragile.is_empty()).then(|| {
            let shards = fragile.join(", ");
            (
                state,
                format!(
                    "These shards bear no loss of a node, which takes three replicas on three nodes: {shards}."
                ),
            )
        })
    }

    pub(super) fn migrating(&self) -> Option<String> {
        let topology = &self.view.topology;
        let slots = topology.migrations.left(&topology.slots);
        (slots > 0).then(|| format!("{slots} slots are on their way to other shards."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::examine;
    use crate::health::report::Standing;
    use crate::health::tests::{assert_says, id, leading, view, well};

    #[test]
    fn a_shard_is_not_served_by_a_node_that_only_led_it_before_its_restart() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Says(leading(&[]), 0));
        assert_says(&examine(&view(&[], 3), &nodes), State::Down, &["Shard 2"]);
        nodes.insert(id(3), Known::Says(leading(&[2, 3]), 0));
        assert_says(&examine(&view(&[], 3), &nodes), State::Good, &[]);
    }

    #[test]
    fn a_cluster_is_not_good_before_its_groups_have_the_voters_that_the_topology_names() {
        let view = view(&[], 3);
        let first: BTreeSet<MemberId> = view.topology.shards[&GroupId(1)].copies.values().copied().collect();
        let with = |meta: &[MemberId], shard: &BTreeSet<MemberId>| {
            let voters =
                [(GroupId::META, meta.iter().copied().collect()), (GroupId(1), shard.clone())].into();
            let standing = Some(Standing { is_governed: true, voters, ..Standing::default() });
            let mut nodes = well();
            nodes.insert(id(1), Known::Says(Report { standing, ..leading(&[1]) }, 0));
            examine(&view, &nodes)
        };
        assert_says(&with(&[1, 2, 3], &first), State::Good, &[]);
        assert_says(&with(&[1, 2, 3, 99], &first), State::Degraded, &["in these groups: meta."]);
        assert_says(&with(&[1, 2], &first), State::Degraded, &["in these groups: meta."]);
        assert_says(&with(&[1, 2, 3], &BTreeSet::new()), State::Degraded, &["in these groups: shard-1."]);
    }

    #[test]
    fn a_forced_recovery_is_not_suggested_while_the_metadata_groups_nodes_answer() {
        let with_majority = |is_governed| {
            let voters = [(GroupId::META, [1, 2, 3].into())].into();
            let standing = Some(Standing { is_governed, voters, ..Standing::default() });
            let mut nodes = well();
            nodes.insert(id(1), Known::Says(Report { standing, ..leading(&[1]) }, 0));
            nodes.insert(
                id(3),
                Known::Says(Report { standing: Some(Standing::default()), ..leading(&[3]) }, 0),
            );
            examine(&view(&[], 3), &nodes)
        };
        let unheard = "h:7001 leads the metadata group, but is not heard on h:7003.";
        assert_says(&with_majority(true), State::Degraded, &[unheard]);
        let ungoverned = with_majority(false);
        assert_says(&ungoverned, State::Degraded, &["No leader of the metadata group"]);
        assert!(!ungoverned.sentences[0].contains("FORCE"), "{ungoverned:?}");
    }

    #[test]
    fn a_node_that_knows_no_leader_names_the_one_that_says_it_leads() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Silent(Default::default()));
        nodes.insert(id(3), Known::Says(leading(&[2, 3]), 0));
        let expected = ["h:7003 says that it leads the shard", "2 of 3 replicas", "has not answered"];
        assert_says(&examine(&view(&[2], 3), &nodes), State::Down, &expected);
    }

    #[test]
    fn nobody_is_told_to_wait_for_the_vote_of_a_failed_disk() {
        let voters = [(GroupId::META, [1, 2].into())].into();
        let standing = Some(Standing { is_governed: true, voters, ..Standing::default() });
        let mut nodes = well();
        nodes.insert(id(1), Known::Says(Report { standing, ..leading(&[1]) }, 0));
        nodes.insert(
            id(3),
            Known::Says(Report { disk_trouble: Some("it has failed".into()), ..leading(&[3]) }, 0),
        );
        assert_says(&examine(&view(&[], 3), &nodes), State::Degraded, &["The disk of h:7003"]);
    }

    #[test]
    fn too_few_replicas_are_good_only_if_no_more_are_wanted() {
        for (copies, state) in [(2, State::Good), (3, State::Degraded)] {
            let mut view = view(&[], 2);
            std::sync::Arc::make_mut(&mut view.topology).shape = Some(crate::Shape { shards: 3, copies });
            assert_says(&examine(&view, &well()), state, &["bear no loss of a node"]);
        }
    }
}
