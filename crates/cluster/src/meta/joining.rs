//! The way from an empty node into a cluster: asks the seeds, round after round, and does what
//! [`crate::meta::bootstrap`] decides.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use slotcast_net::bus::call::Peer;
use slotcast_raft::group::Group;
use slotcast_topology::Topology;
use tokio::time::{Instant, sleep, sleep_until};

use crate::meta::bootstrap::{Decision, Seed, decide, plan};
use crate::meta::gathering::gather;
use crate::meta::identity::{Life, NodeIdentity};
use crate::meta::message::{Answer, ClusterId, Hello, Phase, Plan, Request, ask, hello};
use crate::meta::proposer::propose_here;

/// Between two rounds of the seeds.
const ROUND: Duration = Duration::from_millis(250);
/// The reason for waiting is logged when it changes, and again after this time.
const REMIND: Duration = Duration::from_secs(10);
/// A node that prepared for a cluster, or was let in, and sees no leader for this long is empty again.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same for one that sees a leader, but not itself in the topology.
const LONG_PATIENCE: Duration = Duration::from_secs(30);
/// For all seeds to say that they are prepared.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// For the leader to let a node in: it asks back, then waits for a quorum.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Members asked to be let in, in one round.
const MOST_ASKED: usize = 16;
/// Passes within a second after a leader died, unless there is no quorum.
const NO_LEADER: &str = "the cluster there is has no leader now";
/// For the operator, when it does not pass: the one state that does not heal by itself.
const NO_QUORUM: &str = "; CLUSTER HEALTH, sent to one of its nodes, says what to do";
/// A node forms no cluster before it has listened for so long: one that misses it calls as soon as its bus has connected anew.
const LISTEN: Duration = Duration::from_millis(600);
/// Looks at things that no watch tells.
const GLANCE: Duration = Duration::from_millis(100);

/// Finds a seed's bus address (a name may resolve to another one tomorrow).
pub type Resolve = Arc<dyn Fn(usize) -> BoxFuture<'static, io::Result<SocketAddr>> + Send + Sync>;

/// What a new cluster is made of.
#[derive(Clone)]
pub struct Founding {
    /// The seeds' names, in order; for the log. None: it is made of the nodes that tools bring together.
    pub seeds: Vec<String>,
    /// Address of the n-th seed.
    pub resolve: Resolve,
    /// Number of shards; 0: as many as nodes.
    pub shards: usize,
    /// Copies of each.
    pub copies: usize,
}

/// Brings the node into a cluster, however long that takes: returns when the topology names this life of it.
pub async fn enter(identity: &NodeIdentity, founding: &Founding) -> ClusterId {
    let mut story = Story::default();
    identity.location.until_known().await;
    loop {
        // Also after a life that has gone over into another cluster before it had settled.
        if let Err(why) = identity.resume().await {
            story.tell(identity, format!("begins anew: {why}"));
        }
        leave_emptiness(identity, founding, &mut story).await;
        let incarnation = identity.life().borrow().incarnation;
        match settle(identity).await {
            Ok(cluster) => {
                identity.wait_for(None);
                return cluster;
            }
            Err(why) => {
                story.tell(identity, format!("begins anew: {why}"));
                identity.give_up(incarnation).await;
            }
        }
    }
}

/// Rounds of the seeds until this node's member of the metadata group runs, by its own doing or another's.
async fn leave_emptiness(identity: &NodeIdentity, founding: &Founding, story: &mut Story) {
    let mut life = identity.life();
    loop {
        if life.borrow_and_update().group.is_some() {
            return;
        }
        if identity.hello().phase == Phase::Empty {
            let summoned = ask_members(identity, &identity.summoned()).await;
            let seeds = match founding.seeds.is_empty() {
                // Should all of them be gone, there are still the seeds; but it forms no cluster with those.
                _ if summoned.iter().any(|seed| seed.answer.is_ok()) => Ok(summoned),
                true => gather(identity).await,
                false => Ok(ask_seeds(identity, founding).await),
            };
            let me = identity.hello();
            // A cluster that misses it may know it by its name alone.
            let listened = identity.location.known_since().unwrap_or(identity.bus.begun()) + LISTEN;
            let waits = match seeds.map(|seeds| decide(&me, &seeds)) {
                Err(why) | Ok(Decision::Wait(why)) => Err(why),
                Ok(Decision::Form(_)) if Instant::now() < listened => {
                    sleep_until(listened).await;
                    continue;
                }
                Ok(Decision::Form(nodes)) => form(identity, founding, &nodes).await,
                Ok(Decision::Join(members)) => join(identity, &me, &members).await,
            };
            if let Err(why) = waits {
                story.tell(identity, why);
            }
        }
        let _ = tokio::time::timeout(ROUND, life.changed()).await;
    }
}

async fn ask_seeds(identity: &NodeIdentity, founding: &Founding) -> Vec<Seed> {
    let ask = async |at: usize, name: &String| {
        let answer = match (founding.resolve)(at).await {
            Ok(addr) if addr == identity.location.bus() => Ok(identity.hello()),
            Ok(addr) => hello(&identity.bus, Peer::at(addr)).await,
            Err(error) => Err(format!("its address is unknown: {error}")),
        };
        Seed { name: name.clone(), answer }
    };
    let seeds = join_all(founding.seeds.iter().enumerate().map(|(at, name)| ask(at, name))).await;
    if seeds.iter().any(Seed::is_member) {
        return seeds;
    }
    // All seeds may have left the cluster that this node was in, or moved; or this node is the only seed, and has lost its dir.
    let mut others = identity.gathering.met();
    others.extend(identity.caller().map(|(_, addr)| addr));
    let former = ask_members(identity, &others).await;
    if former.iter().any(Seed::is_member) { former } else { seeds }
}

async fn ask_members(identity: &NodeIdentity, members: &BTreeSet<SocketAddr>) -> Vec<Seed> {
    let ask = async |addr: &SocketAddr| Seed {
        name: addr.to_string(),
        answer: hello(&identity.bus, Peer::at(*addr)).await,
    };
    join_all(members.iter().map(ask)).await
}

async fn form(identity: &NodeIdentity, founding: &Founding, nodes: &[Hello]) -> Result<(), String> {
    identity.may_form()?;
    let (cluster, draw) = (ClusterId(identity.draw()), identity.draw() as u32);
    let plan = plan(nodes, founding.shards, founding.copies, cluster, draw);
    tracing::info!("all {} seeds are present and empty: forming cluster {cluster}", nodes.len());
    let incarnation = identity.life().borrow().incarnation;
    identity.prepare(plan.clone()).await?;
    match prepare_others(identity, &plan).await {
        Ok(()) => Ok(()),
        Err(why) => {
            identity.give_up(incarnation).await;
            // The life has changed, so the next round would come at once.
            sleep(ROUND).await;
            Err(format!("forming failed: {why}"))
        }
    }
}

async fn prepare_others(identity: &NodeIdentity, plan: &Plan) -> Result<(), String> {
    let request = Request::Prepare(plan.clone());
    let others = plan.nodes.iter().filter(|(id, _)| **id != identity.site.me);
    let prepare = async |(id, node): (&_, &slotcast_topology::Node)| {
        let peer = Peer { node: Some(*id), addr: node.bus };
        match ask(&identity.bus, peer, &request, PREPARE_TIMEOUT).await {
            Ok(Answer::Prepared) => Ok(()),
            Ok(other) => Err(format!("{} does not take part: {other:?}", node.client_address())),
            Err(why) => Err(format!("{} {why}", node.client_address())),
        }
    };
    for prepared in join_all(others.map(prepare)).await {
        prepared?;
    }
    let group = identity.group().ok_or("this node's member stopped")?;
    group.initialize(plan.members()).await.map_err(|error| error.to_string())
}

/// Asks members until one leads the metadata group; each may name the leader.
async fn join(identity: &NodeIdentity, me: &Hello, members: &[Hello]) -> Result<(), String> {
    let request = Request::Join { id: me.id, node: me.node.clone(), of: None };
    let mut ask_next: Vec<Peer> =
        members.iter().rev().map(|hello| Peer { node: Some(hello.id), addr: hello.node.bus }).collect();
    let mut asked: Vec<Peer> = Vec::new();
    let mut failure = NO_LEADER.to_owned();
    while let Some(peer) = ask_next.pop().filter(|_| asked.len() < MOST_ASKED) {
        if asked.contains(&peer) {
            continue;
        }
        asked.push(peer);
        match ask(&identity.bus, peer, &request, JOIN_TIMEOUT).await {
            Ok(Answer::Joined { cluster, member }) => {
                tracing::info!("this node is let into cluster {cluster} as member {member}");
                return identity.join(me.node.incarnation, cluster, member).await;
            }
            Ok(Answer::NotLeader(Some(leader))) => {
                ask_next.push(Peer { node: Some(leader.node), addr: leader.addr });
            }
            Ok(Answer::NotLeader(None)) => {}
            Ok(Answer::Refused(why)) => failure = format!("the cluster does not let this node in: {why}"),
            Ok(Answer::Unavailable(why)) | Err(why) => {
                failure = format!("{} cannot let this node in: {why}", peer.addr)
            }
            Ok(other) => failure = format!("an unexpected answer: {other:?}"),
        }
    }
    Err(failure)
}

/// From a running member to a topology that names this life. Whoever leads meanwhile puts the plan into the log.
async fn settle(identity: &NodeIdentity) -> Result<ClusterId, String> {
    let (mut topology, mut begun) = (identity.topology(), Instant::now());
    let mut leader_seen = begun;
    loop {
        let life = identity.life().borrow().clone();
        let (Some(group), Phase::Preparing(cluster) | Phase::Member(cluster)) = (&life.group, life.phase)
        else {
            return Err("its member of the metadata group is gone".into());
        };
        let now = topology.borrow_and_update().clone();
        if names(&now, identity, &life) {
            identity.settle();
            if let Err(why) = identity.remember(life.incarnation, cluster).await {
                tracing::error!("this node will not know its cluster at its next start: {why}");
            }
            let lasts = identity.runs(life.incarnation).map(|_| cluster);
            return lasts.ok_or_else(|| "another life has begun meanwhile".into());
        }
        found(identity, &life, group, &now).await;
        if has_leader(group) {
            leader_seen = Instant::now();
        }
        if life.resumed.is_some() {
            // It belongs somewhere: it waits for a quorum, which may be down, as long as it takes.
            if !has_leader(group) {
                (begun, leader_seen) = (Instant::now(), Instant::now());
                identity.wait_for(Some("most nodes of its cluster"));
            }
        }
        // What it begins with is nowhere else.
        let is_heir = life.plan.as_ref().is_some_and(|plan| plan.heritage.is_some());
        if is_heir {
            (begun, leader_seen) = (Instant::now(), Instant::now());
        }
        if leader_seen.elapsed() > PATIENCE || begun.elapsed() > LONG_PATIENCE {
            return Err(format!(
                "cluster {cluster} does not come about (no leader, or it does not know this node)"
            ));
        }
        let mut state = group.state();
        tokio::select! {
            biased;
            _ = topology.changed() => {}
            _ = state.changed() => {}
            _ = sleep(GLANCE) => {}
        }
    }
}

/// Whether this life of the node belongs to the cluster. A node that catches up sees old topologies that name its
/// former lives; their members must not be started again.
pub fn names(topology: &Topology, identity: &NodeIdentity, life: &Life) -> bool {
    topology.nodes.get(&identity.site.me).is_some_and(|node| node.incarnation == life.incarnation)
}

async fn found(identity: &NodeIdentity, life: &Life, group: &Group, topology: &Topology) {
    let (leads, is_new) = {
        let state = group.state();
        let state = state.borrow();
        (state.am_leader && state.ready, state.voters.is_empty())
    };
    let Some(plan) = life.plan.as_ref().filter(|_| topology.nodes.is_empty()) else { return };
    if is_new
        && plan.heritage.is_some()
        && let Err(error) = group.initialize(plan.members()).await
    {
        tracing::debug!(%error, "the metadata group of the cluster that goes on has not begun yet");
    }
    if !leads {
        return;
    }
    if let Err(why) = propose_here(identity, group, &plan.change()).await {
        tracing::debug!(%why, "the new cluster's topology is not in the log yet");
    }
}

/// A leader that answers, or this member with a quorum behind it.
fn has_leader(group: &Group) -> bool {
    let state = group.state();
    let state = state.borrow();
    match state.leader {
        Some(_) if state.am_leader => group.lease().is_valid(Instant::now()),
        leader => leader.is_some(),
    }
}

/// What this node waits for, told when it changes and now and then.
#[derive(Default)]
struct Story {
    last: Option<(String, Instant)>,
}

impl Story {
    fn tell(&mut self, identity: &NodeIdentity, why: String) {
        identity.wait_for(Some(&why));
        let said = self.last.as_ref().filter(|(last, _)| *last == why).map(|(_, at)| at.elapsed());
        if said.is_none_or(|said| said >= REMIND) {
            let advice = if said.is_some() && why == NO_LEADER { NO_QUORUM } else { "" };
            tracing::info!("waiting for a cluster: {why}{advice}");
            self.last = Some((why, Instant::now()));
        }
    }
}
