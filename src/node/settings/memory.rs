//! Applies [`slotcast_topology::memory_settings`] after a start. Until then the node evicts nothing and tells nobody its limit.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::platform;
use slotcast_base::version;
use slotcast_config::Config;
use slotcast_topology::health::report::Report;
use slotcast_topology::health::settings::size;
use slotcast_topology::memory_settings::{Limit, MemorySettings, in_force, inherit};
use slotcast_topology::view::View;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::node::settings::peers::{POLL, Peers};
use crate::server::Server;

/// Between two looks while the node starts.
const GLANCE: Duration = Duration::from_millis(20);
/// For nodes that do not answer and shards without a leader. After it the node decides by what it knows.
const PATIENCE: Duration = Duration::from_secs(2);
/// The part of the machine's memory up to which a node exceeds its own limit for the cluster's sake.
const ROOM_PERCENT: u64 = 75;

/// Ends when the node runs with what is wanted of it.
pub async fn reconcile(server: Arc<Server>, peers: Arc<Peers>) -> Option<()> {
    let context = &server.context;
    // Until then its topology may lack the nodes to ask. But shards also go on without the metadata group.
    let has_leader = |view: &View| view.observed.values().any(|seen| seen.serving);
    while context.users.table().is_behind && !has_leader(&*context.view()?) {
        sleep(GLANCE).await;
    }
    let room = platform::memory_limit().map_or(u64::MAX, |bytes| bytes / 100 * ROOM_PERCENT);
    settle(&server, &peers, room).await?;
    server.budget.is_provisional.store(false, Relaxed);
    server.budget.changed.notify_one();
    loop {
        let MemorySettings { wanted, running, .. } = peers.settings.memory(&context.config);
        if wanted == running {
            return Some(());
        }
        sleep(POLL).await;
        let view = context.view()?;
        let (own, reports) = (peers.own(), peers.ask(&view).await);
        let (mut others, nodes) = (settings(&reports), view.topology.nodes.len());
        others.retain(|other| other.is_settled);
        // A node that is cut off would find that everybody agrees with it.
        if others.len() >= nodes / 2 {
            let is_deferred = wanted.bytes != running.bytes;
            let needed = if is_deferred { needed(&view, &own, &reports).unwrap_or(u64::MAX) } else { 0 };
            apply(&context.config, &in_force(&wanted, &others, nodes, (needed, room)));
        }
    }
}

/// The first decision.
async fn settle(server: &Server, peers: &Peers, room: u64) -> Option<()> {
    let (config, begun) = (&server.context.config, Instant::now());
    let configured = peers.settings.memory(config).configured;
    loop {
        let view = server.context.view()?;
        let (own, reports) = (peers.own(), peers.ask(&view).await);
        let (others, nodes) = (settings(&reports), view.topology.nodes.len());
        let (mut wanted, needed) = (inherit(&configured, &others, nodes), needed(&view, &own, &reports));
        if wanted.bytes != u64::MAX && platform::memory_limit().is_some_and(|all| wanted.bytes > all) {
            wanted.bytes = wanted.bytes.min(room.max(configured.bytes));
        }
        let running = in_force(&wanted, &others, nodes, (needed.unwrap_or(u64::MAX), room));
        let able = view
            .topology
            .nodes
            .iter()
            .filter(|(id, node)| **id != view.me && node.version >= version::PEER_SETTINGS);
        let has_heard = reports.len() >= able.count() || others.iter().any(|other| other.is_settled);
        if has_heard && (needed.is_some() || running == wanted) || begun.elapsed() >= PATIENCE {
            apply(config, &running);
            *peers.settings.inherited.lock() = Some(wanted);
            return Some(());
        }
        sleep(GLANCE.max(begun.elapsed() / 2)).await;
    }
}

fn settings(reports: &[Report]) -> Vec<&MemorySettings> {
    reports.iter().flat_map(|report| &report.settings).map(|settings| &settings.memory).collect()
}

/// The bytes of this node's shards; `None`: one awaits a leader, and its replicas may still be loading.
fn needed(view: &View, own: &Report, others: &[Report]) -> Option<u64> {
    let mut held = view.topology.shards.iter().filter(|(_, shard)| shard.copies.contains_key(&view.me));
    held.try_fold(0, |sum: u64, (id, shard)| {
        let all = || others.iter().chain([own]);
        let bytes = |report: &Report| report.replica_bytes.get(id).copied().unwrap_or(0);
        let of_leader = all().find(|report| report.led.contains_key(id)).map(bytes);
        let of_new_shard = all().map(bytes).max().filter(|_| shard.leadership.is_none());
        Some(sum.saturating_add(of_leader.or(of_new_shard)?))
    })
}

fn apply(config: &Config, limit: &Limit) {
    for (name, value) in [("maxmemory", &size(limit.bytes)), ("maxmemory-policy", &limit.policy)] {
        if config.adopt(name, value) {
            warn!("{name} is {value} now, in accord with the other nodes");
        }
    }
}
