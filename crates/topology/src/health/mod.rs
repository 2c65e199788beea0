//! What is wrong with a cluster, in sentences that say what to do. Pure: what one node sees and what all nodes say of
//! themselves in, sentences out.

mod groups;
mod holds;
pub mod impact;
pub mod import;
pub mod loss;
mod nodes;
pub mod placement;
pub mod quorum;
pub mod report;
pub mod settings;
mod storage;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, NodeId};

use crate::health::impact::{Impact, Impacts};
use crate::health::report::{Known, Report, import_of};
use crate::view::View;

/// Part of `maxmemory` from which on a node that evicts nothing is nearly full.
const NEARLY_FULL_PERCENT: u64 = 95;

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
    found.extend(case.lasting_holds());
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
    let moves = moves.chain(case.settings());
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

/// What a node finds that has yet to catch up with its cluster. Its view may be of the past, so only the nodes' own reports count.
///
/// `None`: they show no working cluster either. Nobody leads some shard, or no other node hears the metadata group's leader.
pub fn examine_on_arrival(view: &View, nodes: &BTreeMap<NodeId, Known>) -> Option<Health> {
    let case = Case { view, nodes };
    let is_led = |shard| case.reports().any(|(_, report)| report.led.contains_key(shard));
    if !view.topology.shards.keys().all(is_led) {
        return None;
    }
    let is_governed = |report: &Report| report.standing.as_ref().is_some_and(|standing| standing.is_governed);
    let (informed, _) = case.reports().find(|(id, report)| *id != view.me && is_governed(report))?;
    let mut sentences = vec![format!(
        "This node does not know yet how its cluster is. Ask again, or ask {}.",
        case.name(informed)
    )];
    sentences.extend(case.reports().flat_map(|(id, report)| case.troubles(&case.name(id), report, 0)));
    Some(Health {
        state: State::Degraded,
        sentences,
        import: import_of(nodes),
        impacts: case.reported_impacts(),
    })
}

struct Case<'a> {
    view: &'a View,
    nodes: &'a BTreeMap<NodeId, Known>,
}

impl Case<'_> {
    /// Where an operator finds a node.
    fn name(&self, id: NodeId) -> String {
        let node = self.view.topology.nodes.get(&id);
        node.map_or_else(|| id.short(), |node| node.client_address())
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

    fn reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.nodes.iter().filter_map(|(id, known)| match known {
            Known::Says(report, _) => Some((*id, report)),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::change::Change;
    use crate::copies::Led;
    use crate::{Node, Topology};

    pub fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Three nodes with three shards, seen by node 1.
    pub fn view(unreachable: &[u8], copies: usize) -> View {
        let node = |n: u8| {
            let (bus, port) = (([127, 0, 0, 1], 17000 + u16::from(n)).into(), 7000 + u16::from(n));
            (id(n), Node::new("h", port, bus))
        };
        let (nodes, meta) = ((1..=3).map(node).collect(), (1..=3).map(|n| (id(n), u64::from(n))).collect());
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 3, copies });
        let unreachable = unreachable.iter().copied().map(id).collect();
        View { unreachable, ..View::new(id(1), topology.into()) }
    }

    pub fn leading(shards: &[u32]) -> Report {
        let led = shards.iter().map(|shard| (GroupId(*shard), Led { last: 0, copies: Vec::new() })).collect();
        Report { software: "1".into(), led, ..Report::default() }
    }

    pub fn well() -> BTreeMap<NodeId, Known> {
        (1..=3).map(|n| (id(n), Known::Says(leading(&[n.into()]), 0))).collect()
    }

    #[track_caller]
    pub fn assert_says(health: &Health, state: State, parts: &[&str]) {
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
    fn a_node_that_is_silent_and_what_has_lost_a_copy_are_named() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Silent(Duration::from_secs(12)));
        let mut view = view(&[2], 3);
        let health = examine(&view, &nodes);
        let slots = "Shard 2 (slots 5462-10922) is not served: it has no leader";
        let copies = "2 of 3 replicas live of these shards: 1, 3.";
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
        let lost = "1 of its 3 replicas live, and it takes 2. Start h:7002, h:7003 again.";
        let silent =
            ["h:7002", "h:7003"].map(|name| format!("{name} has not answered for a moment. Start it again."));
        assert_says(
            &health,
            State::Down,
            &[lost, "2 of 3 nodes do not answer h:7001", &silent[0], &silent[1]],
        );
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
    fn a_node_that_arrives_in_a_working_cluster_reports_no_failure() {
        let view = view(&[2, 3], 3);
        let mut nodes = well();
        assert_eq!(examine_on_arrival(&view, &nodes), None);
        let standing = Some(report::Standing { is_governed: true, ..Default::default() });
        nodes.insert(id(3), Known::Says(Report { standing, ..leading(&[3]) }, 0));
        assert_eq!(examine(&view, &nodes).state, State::Down);
        let health = examine_on_arrival(&view, &nodes).unwrap();
        assert_says(&health, State::Degraded, &["or ask h:7003"]);
        assert!(health.impacts.is_empty());
        nodes.insert(id(2), Known::Silent(Duration::ZERO));
        assert_eq!(examine_on_arrival(&view, &nodes), None, "a shard is really down");
    }

    #[test]
    fn a_node_without_a_cluster_says_what_it_waits_for() {
        let waits = Some("missing: h:7002".to_owned());
        let view = View { topology: Default::default(), waits, ..view(&[], 3) };
        let nodes = BTreeMap::from([(id(1), Known::Reticent)]);
        assert_says(&examine(&view, &nodes), State::Down, &["belongs to no cluster yet: missing: h:7002."]);
    }
}
