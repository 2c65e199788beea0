//! What is wrong with a cluster, in sentences that say what to do. Pure: what one node sees and what all nodes say of
//! themselves in, sentences out.

pub mod impact;
pub mod import;
pub mod placement;
pub mod report;
pub mod settings;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::version::{self, FIRST};
use slotcast_wire::slot::SLOTS;

use crate::Shard;
use crate::copies::CopyState;
use crate::health::impact::{Impact, Impacts};
use crate::health::report::{Known, Report, Standing, import_of};
use crate::view::View;

/// The fewest voters that bear the loss of one.
const REDUNDANT: usize = 3;
/// A copy that votes lacks fewer entries than this, unless something holds it up. From version 6 its node tells of a lag by itself.
const LAGS: u64 = 10_000;
/// Clocks further apart than this are told of.
const CLOCKS_MILLIS: u64 = 1_000;
/// Part of `maxmemory` from which on a node that evicts nothing is nearly full.
const NEARLY_FULL_PERCENT: u64 = 95;

/// The way back from the loss of a majority.
const RECOVER: &str = "CLUSTER RECOVER FORCE goes on with what is left, and says what may be missing";

/// How a cluster is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// Clients are served now, and any one node may die, unless the cluster was given too few for that.
    #[default]
    Good,
    /// All slots are served; something is to be done.
    Degraded,
    /// Some slots are not served, or their writes cannot be stored.
    Down,
}

impl State {
    /// As a reply names it.
    pub fn word(self) -> &'static str {
        match self {
            State::Good => "good",
            State::Degraded => "degraded",
            State::Down => "down",
        }
    }
}

/// What CLUSTER HEALTH says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The worst of what was found.
    pub state: State,
    /// The worst first.
    pub sentences: Vec<String>,
    /// The import that is open or broken.
    pub import: Option<import::Progress>,
    /// What the sentences mean for clients.
    pub impacts: Impacts,
}

/// [`Health`] without its sentences: what the metrics export. Nodes of other releases read it too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The worst of what was found.
    pub state: State,
    /// The outages and the warnings.
    pub impacts: Impacts,
}

impl Health {
    /// Leaves the sentences out.
    pub fn summary(&self) -> Summary {
        Summary { state: self.state, impacts: self.impacts.clone() }
    }
}

/// Whether a node that evicts nothing should warn of its `maxmemory`.
pub fn is_nearly_full(used: u64, limit: u64) -> bool {
    used.saturating_mul(100) >= limit.saturating_mul(NEARLY_FULL_PERCENT)
}

/// What is found of a cluster as one node sees it; `nodes`: all that it knows, itself among them.
pub fn examine(view: &View, nodes: &BTreeMap<NodeId, Known>) -> Health {
    let mut found: Vec<(State, String)> = Vec::new();
    if view.topology.shards.is_empty() {
        let why = view.waits.as_deref().unwrap_or("it has just been started");
        found.push((State::Down, format!("This node belongs to no cluster yet: {why}.")));
    }
    // The view may have come to know a node after the others were asked.
    let unasked = view.topology.nodes.keys().map(|id| (*id, Known::Reticent));
    let nodes = &unasked.chain(nodes.clone()).collect();
    let case = Case { view, nodes };
    found.extend(case.shards());
    let import = import_of(nodes);
    if let Some(import) = &import {
        found.push((if import.needs_operator() { State::Degraded } else { State::Good }, import.sentence()));
    }
    found.extend(case.regions());
    found.extend(case.placement());
    found.extend(case.cut_off());
    found.extend(case.reports().flat_map(|(id, report)| case.gaps(id, report)));
    found.extend(case.fragile());
    found.extend(nodes.iter().flat_map(|(id, known)| case.node(*id, known)));
    let weaknesses = [case.ungoverned(), case.unsettled()];
    found.extend(weaknesses.into_iter().flatten().map(|sentence| (State::Degraded, sentence)));
    let moves = case.leaving().into_iter().chain(case.migrating()).chain(case.versions());
    let moves = moves.chain(case.remarks());
    let reported = case.reports().filter_map(|(id, report)| Some((case.name(id), report.settings.as_ref()?)));
    let moves = moves.chain(case.durabilities()).chain(settings::drift(&Vec::from_iter(reported)));
    found.extend(moves.map(|sentence| (State::Good, sentence)));
    let mut impacts = case.reported_impacts();
    if found.iter().any(|(state, _)| *state == State::Down) {
        impacts.insert(Impact::NoRequests);
    }
    if import.as_ref().is_some_and(import::Progress::needs_operator) {
        impacts.insert(Impact::NoWrites);
    }
    if let Some(sentence) = case.unwritable() {
        found.push((State::Down, sentence));
        impacts.insert(Impact::NoWrites);
    }
    found.sort_by_key(|(state, _)| std::cmp::Reverse(*state));
    let state = found.first().map(|(state, _)| *state).unwrap_or_default();
    Health { state, sentences: found.into_iter().map(|(_, sentence)| sentence).collect(), import, impacts }
}

struct Case<'a> {
    view: &'a View,
    nodes: &'a BTreeMap<NodeId, Known>,
}

impl Case<'_> {
    /// Where an operator finds a node.
    fn name(&self, id: NodeId) -> String {
        let node = self.view.topology.nodes.get(&id);
        node.map_or_else(|| id.short(), |node| format!("{}:{}", node.host, node.client_port()))
    }

    fn names<'n>(&self, ids: impl IntoIterator<Item = &'n NodeId>) -> String {
        ids.into_iter().map(|id| self.name(*id)).collect::<Vec<_>>().join(", ")
    }

    fn lives(&self, id: NodeId) -> bool {
        !self.view.unreachable.contains(&id) && !matches!(self.nodes.get(&id), Some(Known::Silent(_)))
    }

    /// Who serves a shard. The topology still names a node that was just started again, so what nodes say themselves comes first.
    fn leader(&self, shard: GroupId) -> Option<NodeId> {
        let says_so = |node: &NodeId| match self.nodes.get(node) {
            Some(Known::Says(report, _)) => Some(report.led.contains_key(&shard)),
            Some(_) => None,
            None => Some(false),
        };
        let named = self.view.leader(shard)?;
        match says_so(&named) {
            Some(false) => self.nodes.keys().copied().find(|node| says_so(node) == Some(true)),
            _ => Some(named),
        }
    }

    fn shards(&self) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let mut found = Vec::new();
        let mut fewer: BTreeMap<(usize, usize), Vec<String>> = BTreeMap::new();
        for (id, shard) in &topology.shards {
            let lost: BTreeSet<NodeId> = shard.voting().filter(|node| !self.lives(*node)).collect();
            let wanted = shard.voting().count();
            let living = wanted - lost.len();
            match self.leader(*id) {
                None => found.push((State::Down, self.leaderless(*id, shard, &lost))),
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
                format!("{living} of {wanted} copies live of these shards: {shards}. They are served, but {bears}."),
            ));
        }
        let unassigned = SLOTS - topology.slots.assigned();
        if unassigned > 0 && !topology.shards.is_empty() {
            found.push((State::Down, format!("{unassigned} slots belong to no shard.")));
        }
        found
    }

    fn leaderless(&self, id: GroupId, shard: &Shard, lost: &BTreeSet<NodeId>) -> String {
        let ranges = self.view.topology.slots.ranges().into_iter().filter(|range| range.shard == id);
        let slots: Vec<String> = ranges.map(|range| format!("{}-{}", range.first, range.last)).collect();
        let wanted = shard.voting().count();
        let living = wanted - lost.len();
        let what = format!("Shard {id} (slots {}) is not served", slots.join(", "), id = id.0);
        let needed = wanted / 2 + 1;
        if living < needed {
            let lost = self.names(lost);
            let away = self.view.topology.away();
            let instead = away.keys().next().map(|region| {
                format!(" If home is gone for good, CLUSTER PROMOTE {region} FORCE, said to a node there, goes on without it.")
            });
            return format!(
                "{what}: {living} of its {wanted} copies live, and it takes {needed}. Start {lost} again.{}",
                instead.unwrap_or_else(|| format!(" If they are gone for good, {RECOVER}."))
            );
        }
        format!(
            "{what}: it has no leader. An election takes less than a second; if this stays so, the logs of {} say what \
             they wait for. If most of its copies are lost for good, {RECOVER}.",
            self.names(&shard.voting().collect::<Vec<_>>())
        )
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
                "The copy of shard {} on {node} is being brought up: it lacks {behind} entries. Wait for it before \
                     another node is stopped.",
                id.0
            )
        };
        lags.map(|copy| (State::Degraded, sentence(self.name(copy.node), copy.behind))).collect()
    }

    /// Regions that lack copies to read.
    fn regions(&self) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let mut found = Vec::new();
        for (region, nodes) in topology.away() {
            let has_copy =
                |shard: &Shard| nodes.iter().any(|id| shard.copies.contains_key(id) && self.lives(*id));
            let lacking = topology.shards.iter().filter(|(_, shard)| !has_copy(shard));
            let lacking: Vec<String> = lacking.map(|(id, _)| id.0.to_string()).collect();
            if !lacking.is_empty() {
                let what = format!(
                    "Region {region} has no copy that answers of these shards: {}",
                    lacking.join(", ")
                );
                let why = "Until its nodes answer, or others there have taken over, they are read elsewhere";
                found.push((State::Degraded, format!("{what}. {why}.")));
            }
        }
        found
    }

    fn silent(&self) -> usize {
        self.nodes.keys().filter(|id| !self.lives(**id)).count()
    }

    /// Without a majority nobody is let in.
    fn has_majority(&self) -> bool {
        self.silent() * 2 < self.nodes.len() || self.standing().is_some_and(|standing| standing.is_governed)
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.nodes.iter().filter_map(|(id, known)| match known {
            Known::Says(report, _) => Some((*id, report)),
            _ => None,
        })
    }

    /// That of the node which is asked.
    fn standing(&self) -> Option<&Standing> {
        self.reports().find(|(id, _)| *id == self.view.me)?.1.standing.as_ref()
    }

    /// Shards go on without the metadata group, until one of them needs it.
    fn ungoverned(&self) -> Option<String> {
        let is_ungoverned =
            |report: &Report| report.standing.as_ref().is_some_and(|standing| !standing.is_governed);
        let nodes = self.reports().filter(|(id, report)| self.lives(*id) && is_ungoverned(report));
        let nodes: Vec<NodeId> = nodes.map(|(id, _)| id).collect();
        (!nodes.is_empty() && !self.view.topology.nodes.is_empty()).then(|| {
            format!(
                "No leader of the metadata group is heard on {}: no node can join or be replaced without one. If most nodes are \
                 gone for good, {RECOVER}.",
                self.names(&nodes)
            )
        })
    }

    /// The topology only says who is to vote. Until a group's own log says so too, the loss of one node may stop it for good.
    fn unsettled(&self) -> Option<String> {
        let topology = &self.view.topology;
        let silent = self.nodes.keys().copied().filter(|id| !self.lives(*id)).collect();
        let wanted = |group: GroupId| match topology.shards.get(&group) {
            Some(shard) => shard.voting().filter(|id| self.lives(*id)).map(|id| shard.copies[&id]).collect(),
            None => {
                let living = topology.meta.iter().filter(|(id, _)| self.lives(**id));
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
                "New copies do not vote yet in these groups: {}. Wait for them before a node is stopped.",
                groups.join(", ")
            )
        })
    }

    /// A follower acknowledges by its own setting.
    fn durabilities(&self) -> Option<String> {
        let mut by_setting: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for (id, report) in self.reports().filter(|(id, _)| self.view.topology.is_at_home(*id)) {
            report.durability.iter().for_each(|setting| by_setting.entry(setting).or_default().push(id));
        }
        let all: Vec<String> =
            by_setting.iter().map(|(setting, nodes)| format!("{} ({setting})", self.names(nodes))).collect();
        (all.len() > 1)
            .then(|| format!("Nodes differ in durability: {}. Only the weakest holds.", all.join("; ")))
    }

    /// What clients of one node miss, or would miss after a failover, although all is well as seen from here.
    fn gaps(&self, id: NodeId, report: &Report) -> Vec<(State, String)> {
        let name = self.name(id);
        let refuses = |(GroupId(shard), count): (&GroupId, &usize)| {
            (
                State::Down,
                format!(
                    "Shard {shard} refuses {count} of its slots. If this stays so, see the log of {name}."
                ),
            )
        };
        let unreached =
            report.unreached.iter().filter(|other| self.nodes.contains_key(other) && self.lives(**other));
        let unreached = Some(self.names(unreached)).filter(|names| !names.is_empty() && self.lives(id));
        let cut = unreached.map(|names| {
            (State::Degraded, format!("{name} does not reach {names}. Look at the network between them."))
        });
        report.refused_slots.iter().map(refuses).chain(cut).collect()
    }

    /// Not wrong if somebody has chosen so few nodes or copies.
    fn fragile(&self) -> Option<(State, String)> {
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
                    "These shards bear no loss of a node, which takes three copies on three nodes: {shards}."
                ),
            )
        })
    }

    fn remarks(&self) -> Vec<String> {
        let remarks = self.reports().flat_map(|(id, report)| {
            report.standing.iter().flat_map(|standing| &standing.remarks).map(move |remark| (id, remark))
        });
        remarks.map(|(id, remark)| format!("{} {remark}", self.name(id))).collect()
    }

    /// Where half of the nodes are silent it may be this one that cannot be reached.
    fn cut_off(&self) -> Option<(State, String)> {
        let (all, silent) = (self.nodes.len(), self.silent());
        let sentence = || {
            format!(
                "{silent} of {all} nodes do not answer {}: it may be this node that is cut off. Ask another one too.",
                self.name(self.view.me)
            )
        };
        (!self.has_majority()).then(|| (State::Degraded, sentence()))
    }

    fn node(&self, id: NodeId, known: &Known) -> Vec<(State, String)> {
        let name = self.name(id);
        let sentences = match known {
            Known::Silent(time) => {
                let replace = "; if it is gone for good, start an empty node anywhere with the same configuration, and it takes \
                               this one's place";
                let replace = if self.has_majority() { replace } else { "" };
                vec![format!("{name} has not answered for {}. Start it again{replace}.", seconds(*time))]
            }
            _ if self.view.unreachable.contains(&id) => {
                vec![format!("{name} has been started again and is on its way back. Wait for it.")]
            }
            Known::Reticent
                if self
                    .view
                    .topology
                    .nodes
                    .get(&id)
                    .is_some_and(|node| node.version >= version::HEALTH_REPORTS) =>
            {
                vec![format!("{name} does not say how it is. If this stays so, see its log.")]
            }
            Known::Reticent => Vec::new(),
            Known::Says(report, ahead) => self.troubles(&name, report, *ahead),
        };
        sentences.into_iter().map(|sentence| (State::Degraded, sentence)).collect()
    }

    fn troubles(&self, name: &str, report: &Report, ahead: i64) -> Vec<String> {
        let troubles = report.standing.iter().flat_map(|standing| &standing.troubles);
        let mut found: Vec<String> = troubles.map(|trouble| format!("{name} {trouble}")).collect();
        if let Some(why) = &report.disk_trouble {
            found.push(format!(
                "The disk of {name} takes nothing: {why}. The node acknowledges nothing until it does."
            ));
        } else if let Some((free, needed)) = report.disk.filter(|(free, needed)| free < needed) {
            found.push(format!(
                "The disk of {name} is nearly full: {} free, and logs and snapshots may soon need {}. Make room below dir.",
                megabytes(free),
                megabytes(needed)
            ));
        }
        if let Some((used, limit)) = report.memory
            && is_nearly_full(used, limit)
        {
            let instead = if report.imports.is_empty() { ", or choose a maxmemory-policy" } else { "" };
            found.push(format!(
                "The keys on {name} take {} of the {} that they may, and no key is evicted: writes will be refused. Raise \
                 maxmemory{instead}.",
                megabytes(used),
                megabytes(limit)
            ));
        }
        if ahead.unsigned_abs() > CLOCKS_MILLIS {
            let (time, side) = (
                seconds(Duration::from_millis(ahead.unsigned_abs())),
                if ahead > 0 { "ahead of" } else { "behind" },
            );
            found.push(format!(
                "The clock of {name} is {time} {side} the one of {}: keys expire by the clocks of a majority, which \
                 another wrong one may make. Let both follow a time server.",
                self.name(self.view.me)
            ));
        }
        found
    }

    /// Nodes that somebody wants to leave.
    fn leaving(&self) -> Vec<String> {
        let topology = &self.view.topology;
        let leaving = topology.removed.iter().filter(|id| topology.nodes.contains_key(id));
        let sentence = |id: &NodeId| {
            let left = topology.shards.values().filter(|shard| shard.member_on(*id).is_some()).count();
            format!(
                "{} leaves the cluster: {left} copies are still there. Don't stop it before they are elsewhere.",
                self.name(*id)
            )
        };
        leaving.map(sentence).collect()
    }

    fn migrating(&self) -> Option<String> {
        let topology = &self.view.topology;
        let slots = topology.migrations.left(&topology.slots);
        (slots > 0).then(|| format!("{slots} slots are on their way to other shards."))
    }

    /// Not wrong: a rolling upgrade looks like this.
    fn versions(&self) -> Option<String> {
        let mut by_version: BTreeMap<(u16, &str), Vec<NodeId>> = BTreeMap::new();
        for (id, node) in &self.view.topology.nodes {
            let software = match self.nodes.get(id) {
                Some(Known::Says(report, _)) => report.software.as_str(),
                Some(Known::Reticent) if node.version == FIRST => "an earlier version",
                _ => continue,
            };
            by_version.entry((node.version, software)).or_default().push(*id);
        }
        let of = |((_, software), nodes): (&(u16, &str), &Vec<NodeId>)| {
            format!("{} ({software})", self.names(nodes))
        };
        let all: Vec<String> = by_version.iter().map(of).collect();
        (all.len() > 1).then(|| {
            format!(
                "Nodes run different versions: {}. What is new works when all have the newest.",
                all.join("; ")
            )
        })
    }
}

fn seconds(time: Duration) -> String {
    match time.as_secs() {
        0 => "a moment".to_owned(),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;
    use crate::copies::Led;
    use crate::{Node, Topology};

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Three nodes with three shards, seen by node 1.
    fn view(unreachable: &[u8], copies: usize) -> View {
        let node = |n: u8| {
            let (bus, port) = (([127, 0, 0, 1], 17000 + u16::from(n)).into(), 7000 + u16::from(n));
            (
                id(n),
                Node {
                    host: "h".into(),
                    hostname: String::new(),
                    zone: String::new(),
                    name_is_stale: false,
                    port,
                    tls_port: 0,
                    replica_ports: Default::default(),
                    standalone: Default::default(),
                    region: String::new(),
                    bus,
                    incarnation: 1,
                    version: 1,
                },
            )
        };
        let (nodes, meta) = ((1..=3).map(node).collect(), (1..=3).map(|n| (id(n), u64::from(n))).collect());
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 3, copies });
        let unreachable = unreachable.iter().copied().map(id).collect();
        View { unreachable, ..View::new(id(1), topology.into()) }
    }

    fn leading(shards: &[u32]) -> Report {
        let led = shards.iter().map(|shard| (GroupId(*shard), Led { last: 0, copies: Vec::new() })).collect();
        Report { software: "1".into(), led, ..Report::default() }
    }

    fn well() -> BTreeMap<NodeId, Known> {
        (1..=3).map(|n| (id(n), Known::Says(leading(&[n.into()]), 0))).collect()
    }

    #[track_caller]
    fn assert_says(health: &Health, state: State, parts: &[&str]) {
        assert_eq!((health.state, health.sentences.len()), (state, parts.len()), "{health:#?}");
        for (sentence, part) in health.sentences.iter().zip(parts) {
            assert!(sentence.contains(part), "{part}: {health:#?}");
        }
    }

    #[test]
    fn nothing_is_said_of_a_cluster_that_is_well() {
        assert_eq!(examine(&view(&[], 3), &well()), Health::default());
    }

    #[test]
    fn a_shard_is_not_served_by_a_node_that_only_led_it_before_its_restart() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Says(leading(&[]), 0));
        assert_says(&examine(&view(&[], 3), &nodes), State::Down, &["Shard 2"]);
        nodes.insert(id(3), Known::Says(leading(&[2, 3]), 0));
        assert_says(&examine(&view(&[], 3), &nodes), State::Good, &[]);
    }

    #[test]
    fn a_node_that_is_silent_and_what_has_lost_a_copy_are_named() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Silent(Duration::from_secs(12)));
        let mut view = view(&[2], 3);
        let health = examine(&view, &nodes);
        let slots = "Shard 2 (slots 5462-10922) is not served: it has no leader";
        let copies = "2 of 3 copies live of these shards: 1, 3.";
        let silent = "h:7002 has not answered for 12 s. Start it again";
        assert_says(&health, State::Down, &[slots, copies, silent]);
        let lead = |shard, n| Change::Lead {
            shard: GroupId(shard),
            leadership: crate::Leadership { term: 9, node: id(n) },
        };
        std::sync::Arc::make_mut(&mut view.topology).apply(2, &lead(2, 3));
        nodes.insert(id(3), Known::Says(leading(&[2, 3]), 0));
        let all = "of these shards: 1, 2, 3. They are served, but the loss of another node may stop them";
        assert_says(&examine(&view, &nodes), State::Degraded, &[all, silent]);
        nodes.insert(id(2), well()[&id(2)].clone());
        assert_says(&examine(&view, &nodes), State::Degraded, &["2 of 3", "is on its way back"]);
    }

    #[test]
    fn without_a_majority_it_says_whom_to_start_and_whom_else_to_ask() {
        let mut nodes = well();
        [2, 3].iter().for_each(|n| drop(nodes.insert(id(*n), Known::Silent(Duration::ZERO))));
        let mut view = view(&[2, 3], 3);
        let topology = std::sync::Arc::make_mut(&mut view.topology);
        topology.shards.retain(|shard, _| *shard == GroupId(2));
        let health = examine(&view, &nodes);
        let lost = "1 of its 3 copies live, and it takes 2. Start h:7002, h:7003 again.";
        let silent =
            ["h:7002", "h:7003"].map(|name| format!("{name} has not answered for a moment. Start it again."));
        assert_says(
            &health,
            State::Down,
            &[lost, "2 of 3 nodes do not answer h:7001", &silent[0], &silent[1]],
        );
    }

    #[test]
    fn what_nodes_say_of_themselves_is_judged() {
        let mut nodes = well();
        let says = |report, ahead| Known::Says(Report { software: "1".into(), ..report }, ahead);
        let copies = vec![CopyState { node: id(3), votes: false, behind: 70, silent_millis: 0 }];
        let led = BTreeMap::from([(GroupId(1), Led { last: 100, copies })]);
        nodes.insert(id(1), says(Report { led, ..Report::default() }, 0));
        let (disk, memory) = (Some((1 << 20, 9 << 20)), Some((96 << 20, 100 << 20)));
        nodes.insert(id(2), says(Report { disk, memory, ..leading(&[2]) }, 0));
        nodes.insert(id(3), says(Report { disk_trouble: Some("it is full".into()), ..leading(&[3]) }, -5000));
        let expected = [
            "The copy of shard 1 on h:7003 is being brought up: it lacks 70 entries",
            "The disk of h:7002 is nearly full: 1 MB free, and logs and snapshots may soon need 9 MB",
            "The keys on h:7002 take 96 MB of the 100 MB",
            "The disk of h:7003 takes nothing: it is full",
            "The clock of h:7003 is 5 s behind the one of h:7001",
        ];
        assert_says(&examine(&view(&[], 3), &nodes), State::Degraded, &expected);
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
    fn what_only_another_node_notices_is_not_good() {
        let with = |known| {
            let (mut view, mut nodes) = (view(&[], 3), well());
            std::sync::Arc::make_mut(&mut view.topology).nodes.values_mut().for_each(|node| node.version = 6);
            nodes.insert(id(2), known);
            examine(&view, &nodes)
        };
        let cut = Report { unreached: [id(3)].into(), ..leading(&[2]) };
        assert_says(&with(Known::Says(cut, 0)), State::Degraded, &["h:7002 does not reach h:7003"]);
        let refusing = Report { refused_slots: [(GroupId(2), 500)].into(), ..leading(&[2]) };
        assert_says(&with(Known::Says(refusing, 0)), State::Down, &["Shard 2 refuses 500 of its slots"]);
        assert_says(&with(Known::Reticent), State::Degraded, &["h:7002 does not say how it is"]);
    }

    #[test]
    fn one_bad_disk_is_a_warning_and_a_majority_of_them_an_outage_of_writes() {
        let full =
            |shard| Known::Says(Report { disk_trouble: Some("it is full".into()), ..leading(&[shard]) }, 0);
        let mut nodes = well();
        nodes.insert(id(2), full(2));
        let warning = Summary { state: State::Degraded, impacts: [Impact::Disk].into() };
        assert_eq!(examine(&view(&[], 3), &nodes).summary(), warning);
        nodes.insert(id(3), full(3));
        let outage = Summary { state: State::Down, impacts: [Impact::Disk, Impact::NoWrites].into() };
        assert_eq!(examine(&view(&[], 3), &nodes).summary(), outage);
    }

    #[test]
    fn what_a_leader_refuses_is_an_outage() {
        let impacts = |report| {
            let mut nodes = well();
            nodes.insert(id(2), Known::Says(report, 0));
            examine(&view(&[], 3), &nodes).impacts
        };
        assert!(impacts(Report { refuses_growth: true, ..leading(&[2]) }).contains(&Impact::NoWrites));
        assert!(!impacts(Report { refuses_growth: true, ..leading(&[]) }).contains(&Impact::NoWrites));
        let refused_slots = [(GroupId(2), 1)].into();
        assert!(impacts(Report { refused_slots, ..leading(&[2]) }).contains(&Impact::NoRequests));
    }

    #[test]
    fn a_node_that_was_not_asked_is_not_taken_to_be_well() {
        let (mut view, mut nodes) = (view(&[], 3), well());
        std::sync::Arc::make_mut(&mut view.topology).nodes.values_mut().for_each(|node| node.version = 6);
        nodes.remove(&id(3));
        assert_says(&examine(&view, &nodes), State::Degraded, &["h:7003 does not say how it is"]);
    }

    #[test]
    fn too_few_replicas_are_good_only_if_no_more_are_wanted() {
        for (copies, state) in [(2, State::Good), (3, State::Degraded)] {
            let mut view = view(&[], 2);
            std::sync::Arc::make_mut(&mut view.topology).shape = Some(crate::Shape { shards: 3, copies });
            assert_says(&examine(&view, &well()), state, &["bear no loss of a node"]);
        }
    }

    #[test]
    fn a_rolling_upgrade_is_told_of_and_is_no_trouble() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Reticent);
        let health = examine(&view(&[], 3), &nodes);
        assert_says(&health, State::Good, &["h:7001, h:7003 (1); h:7002 (an earlier version)"]);
    }

    #[test]
    fn a_node_without_a_cluster_says_what_it_waits_for() {
        let waits = Some("missing: h:7002".to_owned());
        let view = View { topology: Default::default(), waits, ..view(&[], 3) };
        let nodes = BTreeMap::from([(id(1), Known::Reticent)]);
        assert_says(&examine(&view, &nodes), State::Down, &["belongs to no cluster yet: missing: h:7002."]);
    }
}
