//! The exchange of [`Report`]s between nodes that share a shard.
//!
//! A report replaces the one before, so one that is lost costs a moment. Nodes of earlier versions take none and send none:
//! each of them keeps the shards it leads to an equal part of its own limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use slotcast_event_loop::spawn_boxed;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_topology::view::View;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::server::memory::budget::Report;
use crate::server::memory::demand::LIFETIME;
use crate::server::memory::pressure::Pressure;

/// The bus's service number.
const MEMORY_SERVICE: u8 = 6;
/// A node that has not reported for so long is silent. Those that live report at least every second.
const SILENCE: Duration = Duration::from_secs(3);
/// Reports that wait to be taken, one a node; those of further nodes are dropped.
const MAX_WAITING: usize = 4096;

/// The last report of a node.
pub struct Heard {
    /// Whose it is.
    pub node: NodeId,
    /// What it says.
    pub report: Report,
    /// Of that node's limit, as long as it has one.
    pub pressure: Arc<Pressure>,
    at: Instant,
}

impl Heard {
    /// Whether the demands in it still count.
    pub fn is_recent(&self, now: Instant) -> bool {
        now - self.at < LIFETIME
    }

    /// Whether the node has stopped reporting.
    pub fn is_silent(&self, now: Instant) -> bool {
        now - self.at >= SILENCE
    }
}

/// One node's end.
pub struct Reports {
    bus: Bus,
    waiting: Arc<Mutex<BTreeMap<NodeId, Bytes>>>,
    heard: BTreeMap<NodeId, Heard>,
}

impl Reports {
    /// Takes reports from now on; each wakes `news`.
    pub fn begin(bus: Bus, news: Arc<Notify>) -> Self {
        let waiting = Arc::<Mutex<BTreeMap<NodeId, Bytes>>>::default();
        let inbox = waiting.clone();
        let take = move |from, body| {
            let mut inbox = inbox.lock();
            if inbox.len() < MAX_WAITING {
                inbox.insert(from, body);
            }
            news.notify_one();
            std::future::ready(Bytes::new()).boxed()
        };
        bus.serve(MEMORY_SERVICE, Arc::new(take));
        Self { bus, waiting, heard: BTreeMap::new() }
    }

    /// Reads those that have come; whether there were any.
    pub fn receive(&mut self, view: &View, now: Instant) -> bool {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let has_news = !waiting.is_empty();
        for (node, body) in waiting {
            let Ok(report) = serde_json::from_slice::<Report>(&body) else { continue };
            let before = self.heard.remove(&node).filter(|heard| heard.report.limit > 0);
            let pressure = before.map(|heard| heard.pressure).unwrap_or_default();
            self.heard.insert(node, Heard { node, report, pressure, at: now });
        }
        self.heard.retain(|node, _| view.topology.nodes.contains_key(node));
        has_news
    }

    /// A silent node's limit still holds, or it would come back to more than it can take. But an operator who changes
    /// `maxmemory` while it is away means the nodes that are there: this forgets those not heard since `changed`.
    pub fn forget_silent(&mut self, changed: Instant, now: Instant) {
        self.heard.retain(|_, heard| heard.at > changed || !heard.is_silent(now));
    }

    /// The last report of each node.
    pub fn heard(&self) -> impl Iterator<Item = &Heard> {
        self.heard.values()
    }

    /// Sends this node's to all that have a replica of one of its shards; to some, what `converted` makes of it.
    pub fn send(&self, view: &View, report: &Report, converted: impl Fn(NodeId) -> Option<Report>) {
        // Names and numbers only: it cannot fail.
        let encode = |report: &Report| Bytes::from(serde_json::to_vec(report).unwrap_or_default());
        let common = encode(report);
        let shards = report.shards.keys().filter_map(|shard| view.topology.shards.get(shard));
        let nodes: BTreeSet<NodeId> = shards.flat_map(|shard| shard.copies.keys().copied()).collect();
        for node in nodes {
            let body = converted(node).map_or_else(|| common.clone(), |report| encode(&report));
            tell(&self.bus, view, node, (Lane::Control, MEMORY_SERVICE), body);
        }
    }
}

/// Sends another node something to which no answer is needed, if it can be reached.
pub fn tell(bus: &Bus, view: &View, node: NodeId, (lane, service): (Lane, u8), body: Bytes) {
    if let Some(known) = view.topology.nodes.get(&node).filter(|_| node != view.me && bus.is_reachable(node))
    {
        let answer = bus.submit(Peer { node: Some(node), addr: known.bus }, lane, service, body);
        // A call whose answer nobody waits for would not be sent.
        spawn_boxed(tokio::time::timeout(SILENCE, answer));
    }
}
