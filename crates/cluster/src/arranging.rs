//! Brings the topology to what is wanted of it: the metadata group's leader proposes what
//! [`planning::next_within`] says, one change after the other. The next leader needs nothing of it to go on.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::time::Clock;
use slotcast_base::version;
use slotcast_net::bus::call::Peer;
use slotcast_topology::arrangement::Wish;
use slotcast_topology::capacity::Sizes;
use slotcast_topology::change::Change;
use slotcast_topology::health::placement::sizes;
use slotcast_topology::{Node, Shape, Topology, planning};
use tokio::time::{Instant, sleep};

use crate::Cluster;
use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Request, ask};
use crate::meta::proposer::propose_here;

/// Nodes fall silent by mere passing of time.
const GLANCE: Duration = Duration::from_secs(1);
/// A shard without slots lives on for so long, if there are standalone ports. Writes that were forwarded to it just before are
/// refused in its log, and their senders have to read that there: otherwise they could not tell whether to send them elsewhere.
const DRAIN: Duration = Duration::from_secs(1);
/// A removed node with a standalone port stays in the topology for as long as a write is waited for. It needs no replica to have writes
/// under way, and once it is forgotten they end as UNCERTAIN.
const NODE_DRAIN: Duration = Duration::from_secs(5);

/// The shards or the node that are to end next, and when.
#[derive(Default)]
struct Ending(Option<(BTreeSet<GroupId>, Option<NodeId>, Instant)>);

impl Ending {
    /// How much longer the next change has to wait. See [`DRAIN`] and [`NODE_DRAIN`].
    fn delay(&mut self, change: Option<&Change>, topology: &Topology, now: Instant) -> Duration {
        let forwards = |node: &Node| !node.standalone.are_none();
        let next = match change {
            Some(Change::Arrange(next))
                if topology.nodes.values().any(forwards) && !next.ended.is_empty() =>
            {
                Some((next.ended.clone(), None, now + DRAIN))
            }
            Some(Change::Forget { id }) if topology.nodes.get(id).is_some_and(forwards) => {
                Some((BTreeSet::new(), Some(*id), now + NODE_DRAIN))
            }
            _ => None,
        };
        self.0 = next.map(|next| {
            self.0.take().filter(|(shards, node, _)| *shards == next.0 && *node == next.1).unwrap_or(next)
        });
        self.0.as_ref().map_or(Duration::ZERO, |(.., until)| until.saturating_duration_since(now))
    }
}

impl Cluster {
    /// Does so for ever, whenever this node leads the metadata group. `shape`: how a cluster is to be divided of which nobody
    /// has said it yet.
    pub async fn arrange(&self, clock: Clock, shape: Shape) {
        let (mut topology, mut ending) = (self.identity.topology(), Ending::default());
        loop {
            let mut now = topology.borrow_and_update().clone();
            let group = self.identity.leading_group();
            let mut change =
                group.as_ref().and_then(|_| next(&self.identity, &now, &Sizes::default(), clock, shape));
            // The nodes are asked how full they are only while replicas or slots should move.
            if matches!(change, Some(Change::Arrange(_))) {
                let nodes = self.identity.sizes.ask(now).await;
                now = topology.borrow_and_update().clone();
                let sizes = nodes.map(|nodes| sizes(&now, &nodes));
                change = sizes.as_ref().and_then(|sizes| next(&self.identity, &now, sizes, clock, shape));
                if let Some(sizes) = sizes.filter(|_| change.is_none()) {
                    reserve(&self.identity, &now, &sizes).await;
                }
            }
            let delay = ending.delay(change.as_ref(), &now, Instant::now());
            if let Some((group, change)) = group.zip(change).filter(|_| delay.is_zero()) {
                let failed = propose_here(&self.identity, &group, &change).await.err();
                match (&change, failed) {
                    (_, Some(why)) => tracing::warn!("the cluster is not arranged anew yet: {why}"),
                    (Change::Arrange(_), None) => {
                        tracing::info!("the placement of shards and replicas has changed")
                    }
                    (Change::Forget { id }, None) => {
                        tracing::info!("node {} has left the cluster", id.short())
                    }
                    _ => {}
                }
            }
            tokio::select! {
                biased;
                changed = topology.changed() => if changed.is_err() { return },
                () = sleep(if delay.is_zero() { GLANCE } else { delay.min(GLANCE) }) => {}
            }
        }
    }
}

/// Has caches make room for the replicas that wait. A request that is lost is repeated in the next round.
async fn reserve(identity: &NodeIdentity, topology: &Topology, sizes: &Sizes) {
    let reservations = planning::reservations(topology, &identity.silent(topology), sizes);
    let told = reservations.into_iter().map(async |(id, reservation)| {
        if id == identity.site.me {
            identity.reservations.renew(reservation, Instant::now());
        } else if let Some(node) = topology.nodes.get(&id) {
            let peer = Peer { node: Some(id), addr: node.bus };
            let _ = ask(&identity.bus, peer, &Request::Reserve(reservation), GLANCE).await;
        }
    });
    join_all(told).await;
}

fn next(
    identity: &NodeIdentity,
    topology: &Topology,
    sizes: &Sizes,
    clock: Clock,
    shape: Shape,
) -> Option<Change> {
    if topology.shape.is_none() && topology.version >= version::ARRANGEMENTS && !topology.shards.is_empty() {
        let Shape { shards, copies } = shape;
        return Some(Change::Reshape(Wish { shards: Some(shards), copies: Some(copies), ..Wish::default() }));
    }
    // A node names its standalone ports a moment after it has joined. Until then an undivided cluster would look free to be divided.
    let is_unnamed =
        |node: &Node| node.standalone.are_none() && !identity.location.now().0.standalone.are_none();
    if topology.version >= version::STANDALONE_PORTS
        && topology.nodes.get(&identity.site.me).is_some_and(is_unnamed)
    {
        return None;
    }
    let change = planning::next_within(topology, &identity.silent(topology), sizes, clock.machine())?;
    // Before it is gone for good the metadata group must not count on it any more.
    let is_counted_on = |id: NodeId| {
        let Some(group) = identity.leading_group() else { return true };
        let state = group.state();
        let state = state.borrow();
        !state.members_committed || state.joint || state.voters.values().any(|member| member.node == id)
    };
    let is_stopping = |id: &NodeId| identity.bus.is_reachable(*id) && identity.bus.is_stopping(*id);
    match change {
        // It could be given replicas or slots.
        Change::Arrange(_) if topology.nodes.keys().any(is_stopping) => None,
        Change::Forget { id } if is_counted_on(id) => None,
        change => Some(change),
    }
}
