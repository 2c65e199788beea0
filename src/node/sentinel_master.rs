//! The metadata group's leader records whom the Sentinels name, so that they keep that node for as long as it serves.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_cluster::standing::Inspector;
use slotcast_net::bus::Bus;
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use tokio::time::{Instant, timeout_at};
use tracing::info;

use crate::node::opinions;
use crate::server::Server;

/// Between two looks, unless the routes change.
const LOOK: Duration = Duration::from_millis(300);
/// A master that answers is replaced when another node has been ready in its place for so long. After an outage of all, nodes become
/// ready within moments of each other.
const UNREADY: Duration = Duration::from_secs(1);
/// A new cluster's nodes have announced their ports by then.
const ANNOUNCING: Duration = Duration::from_secs(10);

/// Does so for ever, whenever this node leads that group.
pub async fn keep(server: Arc<Server>, bus: Bus, inspector: Inspector) -> Option<()> {
    let mut routes = server.routes.clone()?;
    let mut outdone_since = None;
    loop {
        let view = server.context.view()?;
        let topology = &view.topology;
        let is_due = topology.version >= version::SENTINEL_MASTER
            && topology.nodes.values().any(|node| !node.standalone.sentinel.are_none())
            && inspector.leads_metadata();
        let since = outdone_since.take();
        let next = match view.sentinel_master().filter(|_| is_due) {
            None => None,
            Some((named, _)) if Some(named) != topology.sentinel_master => {
                Some(named).filter(|named| !is_premature(&view, &bus, *named))
            }
            Some((named, _)) => {
                let better = readier_than(&server, &bus, &view, named).await;
                outdone_since = better.map(|_| since.unwrap_or_else(Instant::now));
                better.filter(|_| since.is_some_and(|since: Instant| since.elapsed() >= UNREADY))
            }
        };
        if let Some(node) = next {
            outdone_since = None;
            if server.propose(Change::NameMaster { node, instead_of: topology.sentinel_master }).await {
                info!("the Sentinels name node {} as the master", node.short());
            }
        }
        if let Ok(changed) = timeout_at(bus.tick(LOOK), routes.changed()).await {
            changed.ok()?;
        }
    }
}

/// Whether a better candidate is passed over only for the moment: it has just connected, or has yet to announce its ports.
fn is_premature(view: &View, bus: &Bus, named: NodeId) -> bool {
    let topology = &view.topology;
    let home = topology.shards.values().next().and_then(|first| topology.nodes.get(&first.home));
    let is_starting = bus.begun().elapsed() < ANNOUNCING;
    if is_starting
        && topology.sentinel_master.is_none()
        && home.is_some_and(|home| home.standalone.are_none())
    {
        return true;
    }
    view.master_candidates().iter().take_while(|(id, _)| *id != named).any(|(id, _)| bus.is_reachable(*id))
}

/// A node that is ready, if the master says that it is not: its disk has failed, say, or it reaches no leader.
async fn readier_than(server: &Server, bus: &Bus, view: &View, master: NodeId) -> Option<NodeId> {
    if opinions::ask(server, bus, master).await?.is_ready {
        return None;
    }
    let candidates: Vec<NodeId> = view.master_candidates().iter().map(|(id, _)| *id).collect();
    for node in candidates.into_iter().filter(|id| *id != master && view.would_keep_as_master(*id)) {
        if opinions::ask(server, bus, node).await.is_some_and(|opinion| opinion.is_ready) {
            return Some(node);
        }
    }
    None
}
