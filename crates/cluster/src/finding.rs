//! Finds the other nodes wherever they are now, and lets them find this one.
//!
//! A node is its id; every address may be an old one, in the topology, in the groups' memberships, in what the nodes
//! remember: all may have been started again somewhere else. So while one of them does not answer, the seeds' names and its
//! own are resolved anew and whoever is there is connected to; the bus then knows who is where ([`Bus::whereabouts`]). And as
//! long as the topology has another address of this node than it has now, or nobody leads the metadata group here, it
//! tells everybody where it is: they connect to it, and the leader puts its address into the topology.
//!
//! Whoever is there instead is told that this cluster misses a node: one that has lost its directory must join, not form another.
//!
//! The leader may answer that another node has this one's place by now. Then it begins anew, empty.
//!
//! [`Bus::whereabouts`]: slotcast_net::bus::Bus::whereabouts

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use slotcast_base::id::NodeId;
use slotcast_net::bus::call::Peer;
use slotcast_raft::groups::Groups;
use slotcast_topology::change::Change;
use slotcast_topology::{Node, Topology};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::leaving::take_leave;
use crate::meta::gathering::introduce;
use crate::meta::identity::NodeIdentity;
use crate::meta::joining::Founding;
use crate::meta::message::{Answer, Hello, Phase, Request, ask};
use crate::meta::proposer::propose_here;
use crate::options::SeedAddress;
use crate::view_publisher::ViewPublisher;

/// Between two rounds.
const ROUND: Duration = Duration::from_millis(500);
/// Between two calls to a stranger. While a large cluster starts, most nodes are strangers and the view changes all the time.
const BECKON_PAUSE: Duration = Duration::from_millis(100);
/// For the seeds' names; one that takes longer is asked for again in the next round.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// For the answers of all nodes; the leader asks back before it answers.
const TELL_TIMEOUT: Duration = Duration::from_secs(1);
/// What the cluster says against this node is logged when it changes, and again after this time.
const REMIND: Duration = Duration::from_secs(10);
/// A failover of the metadata group is over by then: a node that sees no leader for longer may be the only one.
const LEADERLESS: Duration = Duration::from_secs(1);

/// See the module's documentation.
pub(super) struct Finder {
    identity: Arc<NodeIdentity>,
    groups: Groups,
    founding: Founding,
    /// Where the seeds and the missing nodes were when last asked for.
    seeds: BTreeSet<SocketAddr>,
    /// The addresses that connections are kept to.
    kept: BTreeSet<SocketAddr>,
    /// Why the cluster did not take this node back, and when that was logged.
    refused: Option<(String, Instant)>,
}

impl Finder {
    pub fn new(identity: Arc<NodeIdentity>, groups: Groups, founding: Founding) -> Finder {
        Finder { identity, groups, founding, seeds: BTreeSet::new(), kept: BTreeSet::new(), refused: None }
    }

    /// For ever.
    pub async fn run(mut self) {
        let mut topology = self.identity.topology();
        loop {
            let now = topology.borrow_and_update().clone();
            self.connect(&now).await;
            self.meet().await;
            let is_lost = self.identity.group().is_some_and(|group| group.leaderless_for() > LEADERLESS);
            if is_lost || has_changed(&now, &self.identity.hello()) {
                self.tell().await;
            } else if self.refused.take().is_some() {
                // What was refused is not announced any more.
                self.identity.wait_for(None);
            }
            let _ = timeout_at(self.identity.bus.tick(ROUND), topology.changed()).await;
        }
    }

    /// Keeps a connection to where each node of the topology was, to where it is, and to no other address.
    async fn connect(&mut self, topology: &Topology) {
        let Phase::Member(_) = self.identity.hello().phase else { return };
        let (bus, me) = (&self.identity.bus, self.identity.site.me);
        let others: Vec<Peer> = topology
            .nodes
            .iter()
            .filter(|(id, _)| **id != me)
            .map(|(id, node)| Peer { node: Some(*id), addr: node.bus })
            .collect();
        // Without a topology this node has just joined, or stopped before it knew that one was committed.
        if topology.nodes.is_empty() || !topology.nodes.keys().all(|id| bus.is_reachable(*id)) {
            let missing = topology.nodes.iter().filter(|(id, _)| !bus.is_reachable(**id));
            let missing: Vec<&Node> = missing.map(|(_, node)| node).collect();
            let (seeds, named) = join(seed_addresses(&self.founding), named_addresses(missing)).await;
            self.seeds = &seeds | &named;
        }
        if !others.is_empty() {
            self.identity.gathering.belong(others.iter().map(|peer| bus.whereabouts(*peer)));
        }
        let addresses = others.iter().flat_map(|peer| [peer.addr, bus.whereabouts(*peer)]);
        let mut wanted: BTreeSet<SocketAddr> = addresses.chain(self.seeds.iter().copied()).collect();
        wanted.remove(&self.identity.location.bus());
        bus.keep(&wanted);
        self.kept = wanted;
    }

    /// CLUSTER MEET, said to a node of the cluster: lets those that are named know of it, once.
    async fn meet(&self) {
        let Phase::Member(_) = self.identity.hello().phase else { return };
        let gathering = &self.identity.gathering;
        let named = gathering.named();
        if named.is_empty() {
            return;
        }
        for (seed, _) in introduce(&self.identity, named.clone()).await {
            if let Err(why) = seed.answer {
                tracing::warn!("CLUSTER MEET: nobody is met at {}: {why}", seed.name);
            }
        }
        named.into_iter().for_each(|address| gathering.forget(address));
    }

    /// Tells everybody where this node is.
    async fn tell(&mut self) {
        let (identity, hello) = (self.identity.clone(), self.identity.hello());
        let Phase::Member(cluster) = hello.phase else { return };
        if let Some(group) = identity.leading_group() {
            let moved = Change::Join { id: hello.id, node: hello.node };
            if let Err(why) = propose_here(&identity, &group, &moved).await {
                tracing::debug!(%why, "this node's address is not in the topology yet");
            }
            return;
        }
        let incarnation = hello.node.incarnation;
        let request = Request::Join { id: hello.id, node: hello.node, of: Some(cluster) };
        let ask_one = |addr: &SocketAddr| ask(&identity.bus, Peer::at(*addr), &request, TELL_TIMEOUT);
        let answers = join_all(self.kept.iter().map(ask_one)).await;
        for answer in answers.into_iter().flatten() {
            match answer {
                Answer::Replaced => {
                    tracing::error!(
                        "this node was replaced while it was away: another has its place in cluster {cluster}. It \
                         begins anew, empty, and joins as a new node"
                    );
                    take_leave(&self.groups, &identity).await;
                    return identity.give_up(incarnation).await;
                }
                Answer::Refused(why) => {
                    self.complain(format!("the cluster does not take this node back: {why}"))
                }
                Answer::Joined { .. } if self.refused.take().is_some() => identity.wait_for(None),
                _ => {}
            }
        }
    }

    fn complain(&mut self, why: String) {
        if self.refused.as_ref().is_none_or(|(last, at)| *last != why || at.elapsed() > REMIND) {
            tracing::warn!("{why}");
            self.identity.wait_for(Some(&why));
            self.refused = Some((why, Instant::now()));
        }
    }
}

/// For ever: tells whoever answers on the bus, and is no node that the topology names, that this cluster misses one.
pub(super) async fn beckon(identity: Arc<NodeIdentity>, views: Arc<ViewPublisher>) {
    let (bus, mut reachability, mut changes) = (&identity.bus, identity.bus.reachability(), views.changes());
    loop {
        let view = views.view().load_full();
        let is_missing = !view.unreachable.is_empty() || view.topology.nodes.is_empty();
        if let (Phase::Member(cluster), true) = (identity.hello().phase, is_missing) {
            let request = Request::Beckon(cluster, identity.location.bus());
            let is_stranger =
                |id: &NodeId| !view.topology.nodes.contains_key(id) || view.unreachable.contains(id);
            let strangers =
                bus.answering().into_iter().filter(|peer| peer.node.as_ref().is_some_and(is_stranger));
            if !join_all(strangers.map(|peer| ask(bus, peer, &request, ROUND))).await.is_empty() {
                sleep(BECKON_PAUSE).await;
            }
        }
        tokio::select! {
            biased;
            _ = reachability.changed() => {}
            _ = changes.changed() => {}
            () = sleep_until(bus.tick(ROUND)), if is_missing => {}
        }
    }
}

/// Whether the topology has this life of the node under another address or version.
fn has_changed(topology: &Topology, me: &Hello) -> bool {
    let known = topology.nodes.get(&me.id);
    known.is_some_and(|known| known.incarnation == me.node.incarnation && *known != me.node)
}

/// Where the names of these nodes lead now. Nodes that were brought together without seeds have no other way to each other once all
/// have moved.
async fn named_addresses(nodes: Vec<&Node>) -> BTreeSet<SocketAddr> {
    let mut lookups = Vec::new();
    for node in nodes {
        // The name that nodes are told comes before the one for clients.
        let name = if node.host.parse::<IpAddr>().is_err() { Some(node.host.as_str()) } else { node.name() };
        let Some(name) = name else { continue };
        let (named, v4) = (SeedAddress { host: name.to_owned(), port: node.bus.port() }, node.bus.is_ipv4());
        lookups.push(timeout(RESOLVE_TIMEOUT, async move { named.resolve(v4).await }));
    }
    join_all(lookups).await.into_iter().flatten().flatten().collect()
}

/// Where the seeds are now; without those that cannot be told.
async fn seed_addresses(founding: &Founding) -> BTreeSet<SocketAddr> {
    let seeds = (0..founding.seeds.len()).map(|at| timeout(RESOLVE_TIMEOUT, (founding.resolve)(at)));
    join_all(seeds).await.into_iter().flatten().flatten().collect()
}
