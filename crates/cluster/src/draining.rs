//! A replica that is to go stays a member while clients of its node's standalone port wait for it.
//!
//! The node relays new requests from the start. Those under way get their replies only when that replica applies them, and a script
//! may take any time until then. So the leader asks the node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_topology::Topology;
use tokio::time::Instant;

/// The bus's service number. The question is a shard's id; an empty answer means that nobody waits.
const DRAIN_SERVICE: u8 = 17;
/// The replica stays so long in any case, for requests that were routed to it and are not submitted yet.
const MIN_DRAIN: Duration = Duration::from_secs(1);
/// It goes after so long whoever waits: those writes end as UNCERTAIN.
const MAX_DRAIN: Duration = Duration::from_secs(30);
/// A node that does not answer within this time is not waited for.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells leaders from now on whether this node still needs its replica of a shard.
pub fn serve(bus: &Bus, is_needed: impl Fn(GroupId) -> bool + Send + Sync + 'static) {
    let answer = move |_, question: Bytes| {
        let is_needed = question.first_chunk().is_some_and(|id| is_needed(GroupId(u32::from_le_bytes(*id))));
        std::future::ready(if is_needed { Bytes::from_static(b"+") } else { Bytes::new() }).boxed()
    };
    bus.serve(DRAIN_SERVICE, Arc::new(answer));
}

/// The arrangement in which such replicas of a shard were last seen to go, and from when on.
#[derive(Default)]
pub(crate) struct Draining(Option<(u64, Instant)>);

impl Draining {
    pub fn note(&mut self, topology: &Topology, group: GroupId) {
        let shard = topology.shards.get(&group).filter(|_| !senders(topology, group).is_empty());
        self.0 = shard.map(|shard| {
            self.0
                .filter(|(arranged, _)| *arranged == shard.arranged)
                .unwrap_or((shard.arranged, Instant::now()))
        });
    }

    /// Whether the group has to keep its members for now.
    pub async fn goes_on(&self, topology: &Topology, group: GroupId, bus: &Bus) -> bool {
        let lasted = self.0.map_or(MAX_DRAIN, |(_, since)| since.elapsed());
        if !(MIN_DRAIN..MAX_DRAIN).contains(&lasted) || topology.version < version::REPLICA_DRAINING {
            return lasted < MIN_DRAIN;
        }
        let (question, mut calls) = (Bytes::copy_from_slice(&group.0.to_le_bytes()), Vec::new());
        for peer in senders(topology, group) {
            if peer.node.is_some_and(|node| bus.is_reachable(node)) {
                calls.push(bus.call(peer, Lane::Control, DRAIN_SERVICE, question.clone(), ANSWER_TIMEOUT));
            }
        }
        join_all(calls).await.into_iter().flatten().any(|answer| !answer.is_empty())
    }
}

/// The nodes with a standalone port whose replicas of a shard are to go.
fn senders(topology: &Topology, group: GroupId) -> Vec<Peer> {
    let peer = |id: &NodeId| {
        let node = topology.nodes.get(id).filter(|node| !node.standalone.are_none())?;
        Some(Peer { node: Some(*id), addr: node.bus })
    };
    topology.shards.get(&group).into_iter().flat_map(|shard| shard.leaving.keys()).filter_map(peer).collect()
}
