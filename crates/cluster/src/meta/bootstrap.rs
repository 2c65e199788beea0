//! When a cluster may be formed, and who may join it. Pure: facts in, decision out.
//!
//! Only the first seed forms, and only when every seed says that it is empty: two clusters can then not come out of
//! one list of seeds. A node that lost its directory comes back empty, finds the others in a cluster, and joins. What
//! else keeps a node from forming one is [`NodeIdentity::may_form`](crate::meta::identity::NodeIdentity::may_form).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use slotcast_base::id::{MAX_NODES, MemberId, NodeId};
use slotcast_base::version;
use slotcast_topology::change::Change;
use slotcast_topology::{Node, Topology};

use crate::meta::message::{ClusterId, Hello, Phase, Plan};

/// What one of the seeds said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// As the configuration names it.
    pub name: String,
    /// Its answer, or why there is none.
    pub answer: Result<Hello, String>,
}

impl Seed {
    /// Whether it belongs to a cluster.
    pub fn is_member(&self) -> bool {
        self.answer.as_ref().is_ok_and(|hello| matches!(hello.phase, Phase::Member(_)))
    }
}

/// What an empty node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Form a cluster of these, in the seeds' order.
    Form(Vec<Hello>),
    /// Ask one of these to be let in.
    Join(Vec<Hello>),
    /// Ask the seeds again later; why, for the log.
    Wait(String),
}

/// Decides for the empty node `me` after a round of all seeds, in the order of the configuration.
pub fn decide(me: &Hello, seeds: &[Seed]) -> Decision {
    if let Some(conflict) = conflict(me, seeds).or_else(|| ignorance(me, seeds)) {
        return Decision::Wait(conflict);
    }
    let heard: Vec<&Hello> = seeds.iter().filter_map(|seed| seed.answer.as_ref().ok()).collect();
    let members: Vec<Hello> = heard
        .iter()
        .filter(|hello| matches!(hello.phase, Phase::Member(_)))
        .map(|hello| Hello::clone(hello))
        .collect();
    if !members.is_empty() {
        return Decision::Join(members);
    }
    if seeds.len() > MAX_NODES {
        return Decision::Wait(format!(
            "{} nodes are named, and a cluster has at most {MAX_NODES}",
            seeds.len()
        ));
    }
    let is_me = |seed: &Seed| seed.answer.as_ref().is_ok_and(|hello| hello.id == me.id);
    let silent: Vec<String> = seeds
        .iter()
        .filter_map(|seed| seed.answer.as_ref().err().map(|why| format!("{} ({why})", seed.name)))
        .collect();
    if !seeds.iter().any(is_me) {
        return Decision::Wait(outside_the_seeds(me, &silent));
    }
    if !silent.is_empty() {
        return Decision::Wait(format!(
            "a cluster forms when all seeds are present; missing: {}",
            silent.join(", ")
        ));
    }
    if let Some(other) = heard.iter().find(|hello| hello.node.region != me.node.region) {
        return Decision::Wait(format!(
            "a cluster is formed by nodes of one region, which the others then join, and {} has another cluster-region \
             than this one: name the nodes of one region only in cluster-seeds",
            other.node.client_address()
        ));
    }
    let preparing = |seed: &&Seed| !seed.answer.as_ref().is_ok_and(|hello| hello.phase == Phase::Empty);
    match seeds.iter().find(preparing) {
        Some(seed) => Decision::Wait(format!("{} is about to form a cluster", seed.name)),
        None if seeds.first().is_some_and(is_me) => Decision::Form(heard.into_iter().cloned().collect()),
        None => Decision::Wait(
            "all seeds are present; the first of them forms the cluster, if its own cluster-seeds begin with it too".into(),
        ),
    }
}

/// Why a node waits that found neither a cluster nor itself. A silent seed may be either of them under a wrong address.
fn outside_the_seeds(me: &Hello, silent: &[String]) -> String {
    if silent.is_empty() {
        return "no seed belongs to a cluster yet, and this node is not one of the seeds".into();
    }
    format!(
        "these seeds do not answer at their bus ports: {}. Check cluster-seeds, where this node would be {} (bus port {})",
        silent.join(", "),
        me.node.client_address(),
        me.node.bus.port()
    )
}

/// A node that would take this one for one at home, since it knows of no regions.
fn ignorance(me: &Hello, seeds: &[Seed]) -> Option<String> {
    let mut heard = seeds.iter().filter_map(|seed| seed.answer.as_ref().ok());
    let old = heard.find(|hello| !me.node.region.is_empty() && hello.node.version < version::REGIONS)?;
    Some(format!("{} does not know cluster-region yet: upgrade all nodes first", old.node.client_address()))
}

/// Two nodes that pass for one.
fn conflict(me: &Hello, seeds: &[Seed]) -> Option<String> {
    let mut known: BTreeMap<NodeId, (&str, u64)> =
        BTreeMap::from([(me.id, ("this node", me.node.incarnation))]);
    for seed in seeds {
        let Ok(hello) = &seed.answer else { continue };
        let is_me = hello.id == me.id && hello.node.incarnation == me.node.incarnation;
        let before = known.insert(hello.id, (&seed.name, hello.node.incarnation));
        match before {
            Some((other, incarnation)) if incarnation != hello.node.incarnation => {
                return Some(format!(
                    "{other} and {} have the same id {}: each node needs a directory (dir) of its own",
                    seed.name, hello.id
                ));
            }
            Some((other, _)) if !(is_me && other == "this node") => {
                return Some(format!(
                    "{other} and {} are the same node: cluster-seeds names it twice",
                    seed.name
                ));
            }
            _ => {}
        }
    }
    None
}

/// The plan for a cluster of `nodes`, with as many shards unless another number is given, and no more copies than nodes.
/// Its member ids begin at a number drawn at random (`draw`): members of an attempt that was given up then never pass for
/// members of this one.
pub fn plan(nodes: &[Hello], shards: usize, copies: usize, cluster: ClusterId, draw: u32) -> Plan {
    let first = (MemberId::from(draw) + 1) * 1000 + 1;
    let version = nodes.iter().map(|hello| hello.node.version).min().unwrap_or_default();
    Plan {
        cluster,
        nodes: nodes.iter().map(|hello| (hello.id, hello.node.recorded_in(version))).collect(),
        meta: nodes.iter().map(|hello| hello.id).zip(first..).collect(),
        shards: if shards == 0 { nodes.len() } else { shards },
        copies: copies.min(nodes.len()),
        heritage: None,
    }
}

/// What the metadata group's leader found out about a node that wants to join.
#[derive(Clone, Debug)]
pub struct Applicant<'a> {
    /// Who it says it is.
    pub id: NodeId,
    /// Where, and which incarnation.
    pub node: &'a Node,
    /// Who answers at the address it gives.
    pub at_its_address: Result<Hello, String>,
    /// Who answers where the cluster knows a node of this id, if that is elsewhere.
    pub at_known_address: Option<Hello>,
}

/// The change that lets the applicant in, or why it must stay outside. `find`: where a node answers, or how long it has not.
///
/// An empty node gets the place of one that is gone: at once if it has its address, as one that was set up anew has;
/// otherwise when the other has been silent for `replace_after`, since that may still come back from somewhere. A node
/// that does come back after that is a new one. Of several that are gone, one of its own zone comes first.
///
/// In a region that went on alone ([`alone`](slotcast_topology::alone)) a node with a copy that nobody has taken over from is
/// replaced by none, however long it has been silent: it may have the only copy there is, from which alone the shard can go on.
/// So an empty one is let in beside it.
pub fn admit(
    topology: &Topology,
    applicant: &Applicant,
    find: impl Fn(NodeId) -> Result<SocketAddr, Duration>,
    replace_after: Duration,
) -> Result<Change, String> {
    let Applicant { id, node, .. } = applicant;
    let is_applicant = |hello: &Hello| hello.id == *id && hello.node == **node;
    match &applicant.at_its_address {
        Ok(hello) if is_applicant(hello) => {}
        Ok(hello) => return Err(format!("{} answers at {}: two nodes have one address", hello.id, node.bus)),
        Err(why) => return Err(format!("the cluster cannot reach it at {}: {why}", node.bus)),
    }
    if let Some(hello) =
        applicant.at_known_address.as_ref().filter(|hello| hello.id == *id && !is_applicant(hello))
    {
        return Err(format!(
            "a node with its id runs at {}: each node needs a directory (dir) of its own",
            hello.node.bus
        ));
    }
    if node.version < topology.version {
        return Err(format!(
            "the cluster writes version {} of its logs, and this node understands {} at most: start a newer slotcast",
            topology.version, node.version
        ));
    }
    if !node.region.is_empty() && topology.version < version::REGIONS {
        return Err("not all nodes know cluster-region yet: upgrade them first".into());
    }
    if topology.removed.contains(id) && !topology.nodes.contains_key(id) {
        return Err(format!(
            "it has left the cluster at an operator's request; CLUSTER ARRANGE WITH {id}, sent to a node of the cluster, lets it in"
        ));
    }
    let others = || topology.nodes.iter().filter(|(other, _)| *other != id);
    // One that answers somewhere else has moved, and will say so.
    if let Some((other, known)) =
        others().find(|(other, known)| same_client(known, node) && find(**other) == Ok(known.bus))
    {
        return Err(format!("node {other} has the same client address {}", known.client_address()));
    }
    place(topology, applicant, find, replace_after)
}

fn same_client(one: &Node, other: &Node) -> bool {
    (&one.host, one.client_port()) == (&other.host, other.client_port())
}

/// Whether a node that may come takes the place of one that is gone.
fn place(
    topology: &Topology,
    Applicant { id, node, .. }: &Applicant,
    find: impl Fn(NodeId) -> Result<SocketAddr, Duration>,
    replace_after: Duration,
) -> Result<Change, String> {
    let join = Change::Join { id: *id, node: node.recorded_in(topology.version) };
    if topology.nodes.contains_key(id) {
        return Ok(join);
    }
    let same_place = |known: &Node| same_client(known, node) || known.bus == node.bus;
    // What a node of another region had is of no use here.
    let is_near = |known: &Node| known.region == node.region || same_place(known);
    let near = topology.nodes.iter().filter(|(_, known)| is_near(known));
    let gone = near.filter_map(|(other, known)| {
        let likeness = (known.hostname == node.hostname, known.zone == node.zone);
        Some((same_place(known), likeness, find(*other).err()?, *other))
    });
    let went_alone = topology.origin.is_some();
    let is_needed = |id| {
        went_alone
            && topology.shards.values().any(|shard| shard.counts_on(id) && !shard.rests_on_another_than(id))
    };
    match gone.filter(|(.., silent, old)| *silent < replace_after || !is_needed(*old)).max() {
        Some((same_place, _, silent, old)) if !is_needed(old) && (same_place || silent >= replace_after) => {
            Ok(Change::Replace { old, id: *id, node: node.recorded_in(topology.version) })
        }
        Some((.., old)) => Err(format!(
            "it gets the place of node {} when that has been silent for {} seconds (cluster-replace-after)",
            old.short(),
            replace_after.as_secs()
        )),
        None if topology.nodes.len() >= MAX_NODES => Err(format!(
            "the cluster has {MAX_NODES} nodes, which is the most that it can have: remove one first"
        )),
        None => Ok(join),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_topology::Leadership;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn says(n: u8, phase: Phase) -> Hello {
        let bus = ([127, 0, 0, 1], 17000 + u16::from(n)).into();
        let node = Node { incarnation: u64::from(n), ..Node::new("h", 7000 + u16::from(n), bus) };
        Hello { id: NodeId::from_bytes([n; 20]), node, phase, bad_disk_seconds: None, is_stopping: false }
    }

    fn seeds(phases: &[Option<Phase>]) -> Vec<Seed> {
        let seed = |(n, phase): (u8, &Option<Phase>)| Seed {
            name: format!("h:{}", 7000 + u16::from(n)),
            answer: phase.map(|phase| says(n, phase)).ok_or_else(|| "no answer".into()),
        };
        (1..).zip(phases).map(seed).collect()
    }

    const EMPTY: Option<Phase> = Some(Phase::Empty);
    const MEMBER: Option<Phase> = Some(Phase::Member(CLUSTER));

    fn decision(me: u8, phases: &[Option<Phase>]) -> Decision {
        decide(&says(me, Phase::Empty), &seeds(phases))
    }

    fn waits(me: u8, phases: &[Option<Phase>]) -> String {
        match decision(me, phases) {
            Decision::Wait(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_node_past_the_limit_neither_forms_nor_joins_but_may_replace_another() {
        let hello = |n: usize| {
            let mut id = [0; 20];
            id[..8].copy_from_slice(&(n as u64).to_le_bytes());
            let node = Node::new("h", n as u16 + 1, ([127, 0, 0, 1], n as u16 + 10_001).into());
            Hello { id: NodeId::from_bytes(id), node, ..says(1, Phase::Empty) }
        };
        let all = Vec::from_iter((0..=MAX_NODES).map(hello));
        let seed = |hello: &Hello| Seed { name: hello.node.client_address(), answer: Ok(hello.clone()) };
        let seeds = Vec::from_iter(all.iter().map(seed));
        assert!(matches!(decide(&all[0], &seeds[..MAX_NODES]), Decision::Form(_)));
        assert!(matches!(decide(&all[0], &seeds), Decision::Wait(why) if why.contains("at most 256")));

        let mut topology = Topology::default();
        topology.apply(1, &plan(&all[..MAX_NODES], 1, 3, CLUSTER, 0).change());
        let last = &all[MAX_NODES];
        let applicant = Applicant {
            id: last.id,
            node: &last.node,
            at_its_address: Ok(last.clone()),
            at_known_address: None,
        };
        let admit = |gone: Option<NodeId>| {
            let find = |id| if Some(id) == gone { Err(PATIENCE) } else { Ok(topology.nodes[&id].bus) };
            admit(&topology, &applicant, find, PATIENCE)
        };
        assert!(admit(None).unwrap_err().contains("has 256 nodes"));
        assert!(matches!(admit(Some(all[7].id)), Ok(Change::Replace { .. })));
    }

    #[test]
    fn only_the_first_seed_forms_and_only_when_all_are_empty() {
        let all = [EMPTY; 3];
        assert_eq!(decision(1, &all), Decision::Form((1..=3).map(|n| says(n, Phase::Empty)).collect()));
        assert!(waits(2, &all).contains("the first of them"));
        assert!(waits(1, &[EMPTY, None, EMPTY]).contains("missing: h:7002"));
        assert!(waits(2, &[None, EMPTY, EMPTY]).contains("missing: h:7001"));
        assert!(waits(1, &[EMPTY, EMPTY, Some(Phase::Preparing(CLUSTER))]).contains("h:7003 is about"));
        assert!(waits(4, &all).contains("not one of the seeds"));
        assert_eq!(decision(1, &[EMPTY]), Decision::Form(vec![says(1, Phase::Empty)]));
    }

    #[test]
    fn nodes_of_one_region_form_and_nobody_is_told_of_regions_who_does_not_know_them() {
        let mut seeds = seeds(&[EMPTY; 3]);
        let waits = |me: &Hello, seeds: &[Seed]| match decide(me, seeds) {
            Decision::Wait(why) => why,
            other => panic!("{other:?}"),
        };
        let mut me = says(1, Phase::Empty);
        (me.node.version, me.node.region) = (version::REGIONS, "eu".into());
        seeds[0].answer = Ok(me.clone());
        assert!(waits(&me, &seeds).contains("h:7002 does not know cluster-region yet"));
        for (seed, region) in seeds.iter_mut().zip(["eu", "us", "eu"]) {
            let hello = seed.answer.as_mut().unwrap();
            (hello.node.version, hello.node.region) = (version::REGIONS, region.into());
        }
        assert!(waits(&me, &seeds).contains("h:7002 has another cluster-region"));
        seeds[1].answer.as_mut().unwrap().node.region = "eu".into();
        assert!(matches!(decide(&me, &seeds), Decision::Form(nodes) if nodes.len() == 3));
        let mut distant = says(9, Phase::Empty);
        distant.node.region = "us".into();
        let admitted = |topology: &Topology, hello: &Hello| {
            let at_its_address = Ok(hello.clone());
            let applicant =
                Applicant { id: hello.id, node: &hello.node, at_its_address, at_known_address: None };
            admit(topology, &applicant, |_| Err(PATIENCE), PATIENCE)
        };
        assert!(admitted(&formed(), &distant).unwrap_err().contains("upgrade them first"));
        distant.node.version = version::REGIONS;
        let joined = admitted(&Topology { version: version::REGIONS, ..formed() }, &distant);
        assert!(
            matches!(joined, Ok(Change::Join { .. })),
            "it takes the place of nobody elsewhere: {joined:?}"
        );
    }

    #[test]
    fn a_node_that_is_no_seed_names_the_silent_seeds_and_its_own_address() {
        let why = waits(4, &[None, EMPTY, None]);
        assert!(why.contains("ports: h:7001 (no answer), h:7003 (no answer)."), "{why}");
        assert!(why.contains("h:7004 (bus port 17004)"), "{why}");
    }

    #[test]
    fn where_there_is_a_cluster_every_node_joins_it() {
        for me in [1, 2, 4] {
            let joins = decision(me, &[EMPTY, None, MEMBER]);
            assert_eq!(joins, Decision::Join(vec![says(3, Phase::Member(CLUSTER))]));
        }
    }

    #[test]
    fn two_nodes_that_pass_for_one_form_nothing() {
        let mut seeds = seeds(&[EMPTY; 3]);
        seeds[2].answer.as_mut().unwrap().id = NodeId::from_bytes([2; 20]);
        let Decision::Wait(why) = decide(&says(1, Phase::Empty), &seeds) else { panic!() };
        assert!(why.contains("same id"), "{why}");
        seeds[2].answer = seeds[1].answer.clone();
        let Decision::Wait(why) = decide(&says(1, Phase::Empty), &seeds) else { panic!() };
        assert!(why.contains("twice"), "{why}");
        let mut me = says(1, Phase::Empty);
        me.node.incarnation = 99;
        let Decision::Wait(why) = decide(&me, &seeds) else { panic!() };
        assert!(why.contains("this node and h:7001 have the same id"), "{why}");
    }

    /// All shards are led by the first node.
    fn formed() -> Topology {
        let nodes: Vec<Hello> = (1..=3).map(|n| says(n, Phase::Empty)).collect();
        let mut topology = Topology::default();
        topology.apply(1, &plan(&nodes, 3, 3, CLUSTER, 41).change());
        let leadership = Leadership { term: 1, node: nodes[0].id };
        for shard in topology.shards.keys().copied().collect::<Vec<_>>() {
            topology.apply(2, &Change::Lead { shard, leadership });
        }
        topology
    }

    #[test]
    fn two_attempts_share_no_member_ids() {
        let nodes: Vec<Hello> = (1..=3).map(|n| says(n, Phase::Empty)).collect();
        let members = |draw| plan(&nodes, 3, 3, CLUSTER, draw).members().into_keys().collect::<Vec<_>>();
        assert_eq!(members(41), [42001, 42002, 42003]);
        assert_eq!(members(u32::MAX).len(), 3);
    }

    const PATIENCE: Duration = Duration::from_secs(15);

    /// Every node answers where the topology says.
    fn at_home(id: NodeId) -> Result<SocketAddr, Duration> {
        formed().nodes.get(&id).map(|node| node.bus).ok_or(Duration::ZERO)
    }

    /// Lets `hello` in, when `at` answers at its address and all others are there too.
    fn admitted(hello: &Hello, at: &Hello, known: Option<Hello>) -> Result<Change, String> {
        let applicant = Applicant {
            id: hello.id,
            node: &hello.node,
            at_its_address: Ok(at.clone()),
            at_known_address: known,
        };
        admit(&formed(), &applicant, at_home, PATIENCE)
    }

    #[test]
    fn a_known_node_comes_back_and_an_unknown_one_is_added() {
        let mut back = says(2, Phase::Empty);
        back.node.incarnation = 50;
        let join = Change::Join { id: back.id, node: back.node.clone() };
        assert_eq!(admitted(&back, &back, None), Ok(join.clone()));
        assert_eq!(admitted(&back, &back, Some(says(3, Phase::Empty))), Ok(join), "another lives there now");
        let new = says(9, Phase::Empty);
        assert_eq!(admitted(&new, &new, None), Ok(Change::Join { id: new.id, node: new.node.clone() }));
    }

    #[test]
    fn a_new_node_at_a_known_address_replaces_the_one_that_was_there() {
        let mut wiped = says(2, Phase::Empty);
        wiped.id = NodeId::from_bytes([99; 20]);
        let old = NodeId::from_bytes([2; 20]);
        let replace = Change::Replace { old, id: wiped.id, node: wiped.node.clone() };
        let applicant = Applicant {
            id: wiped.id,
            node: &wiped.node,
            at_its_address: Ok(wiped.clone()),
            at_known_address: None,
        };
        let gone = |other| if other == old { Err(Duration::ZERO) } else { at_home(other) };
        assert_eq!(admit(&formed(), &applicant, gone, PATIENCE), Ok(replace));
        let refused = admitted(&wiped, &says(2, Phase::Empty), None).unwrap_err();
        assert!(refused.contains("two nodes have one address"), "{refused}");
    }

    #[test]
    fn a_second_process_under_a_running_nodes_name_is_refused() {
        let mut second = says(2, Phase::Empty);
        second.node.incarnation = 50;
        second.node.bus.set_port(17009);
        let refused = admitted(&second, &second, Some(says(2, Phase::Member(CLUSTER)))).unwrap_err();
        assert!(refused.contains("directory"), "{refused}");
        let mut twin = says(9, Phase::Empty);
        twin.node.port = 7002;
        let refused = admitted(&twin, &twin, None).unwrap_err();
        assert!(refused.contains("same client address"), "{refused}");
        let mut unreachable = Applicant {
            id: twin.id,
            node: &twin.node,
            at_its_address: Err("x".into()),
            at_known_address: None,
        };
        assert!(
            admit(&formed(), &unreachable, |_| Err(PATIENCE), PATIENCE).unwrap_err().contains("cannot reach")
        );
        unreachable.at_its_address = Ok(twin.clone());
        let replaced = admit(&formed(), &unreachable, |_| Err(Duration::ZERO), PATIENCE);
        assert!(matches!(replaced, Ok(Change::Replace { .. })), "the other one is gone: {replaced:?}");
    }

    #[test]
    fn a_new_node_elsewhere_gets_the_place_of_one_that_has_been_gone_for_long() {
        let new = says(9, Phase::Empty);
        let applicant = Applicant {
            id: new.id,
            node: &new.node,
            at_its_address: Ok(new.clone()),
            at_known_address: None,
        };
        let [second, third] = [2, 3].map(|n| NodeId::from_bytes([n; 20]));
        let gone = |seconds: [u64; 2]| {
            let find = |other| match other {
                other if other == second => Err(Duration::from_secs(seconds[0])),
                other if other == third => Err(Duration::from_secs(seconds[1])),
                _ => at_home(other),
            };
            admit(&formed(), &applicant, find, PATIENCE)
        };
        let replace = |old| Ok(Change::Replace { old, id: new.id, node: new.node.clone() });
        assert!(gone([3, 14]).unwrap_err().contains("cluster-replace-after"));
        assert_eq!(gone([3, 15]), replace(third));
        assert_eq!(gone([17, 16]), replace(second), "who has been gone for longest");
    }

    #[test]
    fn an_empty_node_gets_the_place_of_none_that_may_have_the_last_copy() {
        let (new, first) = (says(9, Phase::Empty), NodeId::from_bytes([1; 20]));
        let admitted = |topology: &Topology, hello: &Hello, silent| {
            let at_its_address = Ok(hello.clone());
            let applicant =
                Applicant { id: hello.id, node: &hello.node, at_its_address, at_known_address: None };
            let find = |other| if other == first { Err(Duration::from_secs(silent)) } else { at_home(other) };
            admit(topology, &applicant, find, PATIENCE)
        };
        let joins = |hello: &Hello| Ok(Change::Join { id: hello.id, node: hello.node.clone() });
        let is_replaced = |change| matches!(change, Ok(Change::Replace { .. }));
        assert!(is_replaced(admitted(&formed(), &new, 15)), "other copies will take over");
        let formed = || Topology { origin: Some(Default::default()), ..formed() };
        assert!(admitted(&formed(), &new, 14).unwrap_err().contains("cluster-replace-after"));
        assert_eq!(admitted(&formed(), &new, 15), joins(&new), "nobody leads in its place");
        let mut at_its_address = says(1, Phase::Empty);
        at_its_address.id = new.id;
        assert!(admitted(&formed(), &at_its_address, 0).is_err(), "somebody may, in a moment");
        assert_eq!(admitted(&formed(), &at_its_address, 15), joins(&at_its_address));
        let mut taken_over = formed();
        let leadership = Leadership { term: 2, node: NodeId::from_bytes([2; 20]) };
        for shard in formed().shards.into_keys() {
            taken_over.apply(3, &Change::Lead { shard, leadership });
        }
        assert!(is_replaced(admitted(&taken_over, &at_its_address, 0)));
    }

    #[test]
    fn nodes_may_swap_addresses() {
        let mut moved = says(2, Phase::Member(CLUSTER));
        (moved.node.port, moved.node.bus) = (7003, says(3, Phase::Empty).node.bus);
        let applicant = Applicant {
            id: moved.id,
            node: &moved.node,
            at_its_address: Ok(moved.clone()),
            at_known_address: None,
        };
        let swapped = |_| Ok(says(2, Phase::Empty).node.bus);
        let join = Change::Join { id: moved.id, node: moved.node.clone() };
        assert_eq!(admit(&formed(), &applicant, swapped, PATIENCE), Ok(join));
        assert!(admit(&formed(), &applicant, at_home, PATIENCE).unwrap_err().contains("same client address"));
    }
}
