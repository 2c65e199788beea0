//! The cluster in a Sentinel's terms: one master, its replicas, and the other Sentinels.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_topology::Ports;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::Session;
use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::shared::outage::Outage;
use crate::shared::serving::Serving;

/// One port of a node.
pub struct Instance {
    pub node: NodeId,
    pub host: String,
    pub port: u16,
    /// Since when this node cannot tell that the port serves.
    pub down_since: Option<Instant>,
}

impl Instance {
    /// Redis's `s_down`.
    pub fn is_down(&self) -> bool {
        self.down_since.is_some()
    }

    /// For how many milliseconds the instance has been down.
    pub fn down_time(&self, now: Instant) -> Option<u128> {
        self.down_since.map(|since| now.saturating_duration_since(since).as_millis())
    }

    /// Clients know an instance by its address alone.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// What one client is told at one moment.
pub struct Deployment {
    /// `sentinel-name`.
    pub name: String,
    /// A standalone port.
    pub master: Instance,
    /// The other nodes' replica ports. A standalone port says that it is a master, which clients refuse of a replica.
    pub replicas: Vec<Instance>,
    /// The other nodes' Sentinel ports.
    pub sentinels: Vec<Instance>,
    /// A majority of the first shard's voters.
    pub quorum: usize,
    /// What all this was derived from.
    pub view: Arc<View>,
}

impl Deployment {
    /// `None` while the node starts: it knows no master, or replays topologies that name former ones. Also while a master that
    /// was fenced has yet to learn its successor.
    pub fn seen_by(session: &Session, context: &Context) -> Option<Self> {
        let view = context.view().filter(|_| !context.users.table().is_behind)?;
        let naming = Naming::of(context, &session.client);
        let tls = session.port.tls;
        let topology = &view.topology;
        let failures = &view.past.down_since;
        let instance = |id: NodeId, ports: Ports| {
            let node = topology.nodes.get(&id)?;
            // Clients set TLS for Sentinels and for masters separately, so a port of the other kind will do.
            let port = [ports.of(tls), ports.of(!tls)].into_iter().find(|port| *port != 0)?;
            let down_since = failures.unreachable.get(&id).copied();
            Some(Instance { node: id, host: naming.host(node), port, down_since })
        };

        let serving = context.serving_in(&view);
        let outage = if let Serving::Out(_, since) = serving { Some(since) } else { None };
        // A node that is outdone knows of a better one, and its view passes over those that have yielded.
        let doubt = outage.filter(|_| !matches!(serving, Serving::Out(Outage::Outdone, _)));
        let known = view.sentinel_master().filter(|_| doubt.is_none());
        let named = known.map(|(id, _)| id).or_else(|| likely_master(&view))?;
        if named == view.me && topology.epoch < context.observations.replaced_in.load(Relaxed) {
            return None;
        }
        let mut master = instance(named, topology.nodes.get(&named)?.standalone.data)?;
        master.down_since = failures.master.into_iter().chain(doubt).min();

        let mut replicas = Vec::new();
        for id in
            topology.staying().filter(|id| *id != named && topology.version >= version::SENTINEL_REPLICAS)
        {
            let node = topology.nodes.get(&id).filter(|node| !node.standalone.sentinel.are_none());
            if let Some(mut replica) = node.and_then(|node| instance(id, node.replica_ports)) {
                let own_outage = master.down_since.or(outage).filter(|_| id == view.me);
                replica.down_since =
                    failures.unavailable.get(&id).copied().into_iter().chain(own_outage).min();
                replicas.push(replica);
            }
        }
        let sentinels = topology
            .nodes
            .iter()
            .filter(|(id, node)| **id != view.me && node.standalone.sentinel.of(tls) != 0)
            .filter_map(|(id, node)| instance(*id, node.standalone.sentinel))
            .collect();
        let quorum = topology.shards.values().next()?.voting().count() / 2 + 1;
        let name = context.config.startup.sentinel_name.clone();
        let deployment = Self { name, master, replicas, sentinels, quorum, view };
        // The node may miss the master only because it has yet to meet it, and node-redis stops for a second whenever it is told
        // that the master is down.
        let is_unsure = deployment.master.is_down() || deployment.is_tentative();
        (!is_unsure || serving != Serving::Unknown).then_some(deployment)
    }

    /// Whether the master is only this node's guess: it misses the recorded one, which the others may still reach.
    pub fn is_tentative(&self) -> bool {
        let is_missed = |id| self.view.unreachable.contains(&id) && !self.view.stopping.contains(&id);
        !self.master.is_down() && self.view.topology.sentinel_master.is_some_and(is_missed)
    }

    /// The Sentinels that answer, including this one.
    pub fn usable_sentinels(&self) -> usize {
        1 + self.sentinels.iter().filter(|sentinel| !self.view.unreachable.contains(&sentinel.node)).count()
    }
}

/// Whom a node names that cannot serve. A Redis Sentinel always names a master, and some clients ask no second Sentinel.
///
/// Every standalone port on the majority's side serves all keys. A node in a minority finds those among the nodes that it cannot reach.
fn likely_master(view: &View) -> Option<NodeId> {
    let is_cut_off = view.sentinel_master().is_none();
    let may_serve = |id: &NodeId| *id != view.me && view.unreachable.contains(id) == is_cut_off;
    let mut candidates = view.master_candidates().into_iter().map(|(id, _)| id);
    candidates.find(may_serve).or_else(|| view.last_sentinel_master().map(|(id, _)| id))
}
