//! A cluster that goes on from another one, in one region alone, tells the nodes of that one as soon as they answer: those of
//! the region go over to it with what they have, those that were left behind begin anew and join (`meta/alone`).
//!
//! The metadata group's leader does so, for ever: who was left behind may come back at any time, and would serve what was
//! long ago.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::NodeId;
use slotcast_net::bus::call::Peer;
use slotcast_topology::Topology;
use slotcast_topology::origin::Origin;
use tokio::time::{sleep, timeout};

use crate::meta::identity::{Life, NodeIdentity};
use crate::meta::message::{Answer, Call, ClusterId, Hello, Phase, Place, Request, ask, hello};

/// Between two rounds.
const ROUND: Duration = Duration::from_secs(1);
/// For a node to go over; one that takes longer, as it has much to write, is asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Whoever is to be told has been by then.
const TOLD: Duration = Duration::from_secs(5);

/// See the module's documentation.
pub async fn summon(identity: Arc<NodeIdentity>) {
    let mut topology = identity.topology();
    loop {
        let now = topology.borrow_and_update().clone();
        match now.origin.as_ref().filter(|_| identity.leading_group().is_some()) {
            Some(origin) => {
                tell_all(&identity, &now, origin).await;
                sleep(ROUND).await;
            }
            // Whether this node leads that group is not worth a wake-up of its own.
            None if now.origin.is_some() => drop(timeout(ROUND, topology.changed()).await),
            None if topology.changed().await.is_err() => return,
            None => {}
        }
    }
}

/// Before a node that was away opens what it may lead: if others have gone on as a cluster of their own since, one of them is
/// about to tell. Nobody should be served here until then.
pub async fn listen(identity: &NodeIdentity, life: &Life) {
    let topology = identity.topology().borrow().clone();
    if life.resumed.is_none() || !topology.is_at_home(identity.site.me) {
        return;
    }
    let others = topology.nodes.iter().filter(|(id, _)| **id != identity.site.me);
    let peers = others.map(|(id, node)| Peer { node: Some(*id), addr: node.bus });
    let answers = join_all(peers.map(|peer| hello(&identity.bus, peer))).await;
    let goes_before =
        |of: ClusterId| topology.origin.as_ref().is_some_and(|origin| origin.clusters.contains(&of.0));
    let is_elsewhere = |hello: &Hello| match hello.phase {
        Phase::Member(of) => hello.phase != life.phase && !goes_before(of),
        _ => false,
    };
    if answers.iter().flatten().any(is_elsewhere) {
        let mut lives = identity.life();
        let is_over = lives.wait_for(|now| now.incarnation != life.incarnation);
        drop(timeout(TOLD, is_over).await);
    }
}

async fn tell_all(identity: &NodeIdentity, topology: &Topology, origin: &Origin) {
    let mut others: BTreeMap<NodeId, SocketAddr> = origin.left.clone();
    others.extend(topology.nodes.iter().map(|(id, node)| (*id, node.bus)));
    others.remove(&identity.site.me);
    join_all(others.into_iter().map(|(id, addr)| tell(identity, topology, origin, (id, addr)))).await;
}

async fn tell(
    identity: &NodeIdentity,
    topology: &Topology,
    origin: &Origin,
    (id, addr): (NodeId, SocketAddr),
) {
    let peer = Peer { node: Some(id), addr };
    let Ok(theirs) = hello(&identity.bus, peer).await else { return };
    let (Phase::Member(of), Phase::Member(by)) = (theirs.phase, identity.hello().phase) else { return };
    if of == by {
        return;
    }
    let members = topology.nodes.values().map(|node| node.bus).collect();
    let call = Call { of, by, origin: origin.clone(), members, place: Place::of(topology, id) };
    match ask(&identity.bus, peer, &Request::Follow(call), ANSWER_TIMEOUT).await {
        Ok(Answer::Prepared) => tracing::info!("node {} leaves cluster {of} for this one", id.short()),
        answer => {
            tracing::debug!("node {} does not leave cluster {of} for this one yet: {answer:?}", id.short())
        }
    }
}
