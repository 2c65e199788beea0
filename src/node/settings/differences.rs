//! Logs once, when a node has come into its cluster, in which directives it differs. `CLUSTER HEALTH` goes on saying so.

use std::sync::Arc;

use slotcast_topology::health::settings::{differences, durabilities};
use tracing::warn;

use crate::node::settings::peers::Peers;
use crate::server::Server;

/// Compares this node with the cluster's shape, and with one other node: all compare themselves with the same, so no difference
/// goes unnoticed.
pub async fn log(server: Arc<Server>, peers: Arc<Peers>) -> Option<()> {
    let context = &server.context;
    let has_met_cluster = |_: &u64| {
        context.view().is_some_and(|view| {
            view.topology.shape.is_some()
                && view.topology.nodes.contains_key(&view.me)
                && !context.is_arriving(&view)
        })
    };
    server.routes.clone()?.wait_for(has_met_cluster).await.ok()?;
    let view = context.view()?;
    let topology = &view.topology;
    let name = topology.nodes.get(&view.me)?.client_address();
    let own = peers.own();
    let settings = own.settings.as_ref()?;
    for sentence in topology.ignored_directives(&[(name.clone(), settings.shape?)]) {
        warn!("{sentence}");
    }
    let other = *topology.nodes.keys().find(|id| **id != view.me && !view.unreachable.contains(id))?;
    let other_name = topology.nodes.get(&other)?.client_address();
    let theirs = peers.ask_among(&view, |id| id == other).await.pop()?;
    let mut found = differences(&[(name.clone(), settings), (other_name.clone(), theirs.settings.as_ref()?)]);
    if topology.is_at_home(view.me) && topology.is_at_home(other) {
        found.extend(durabilities(&[
            (name, own.durability.as_deref()),
            (other_name, theirs.durability.as_deref()),
        ]));
    }
    for sentence in found {
        warn!("{sentence}");
    }
    Some(())
}
