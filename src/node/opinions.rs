//! Asks other nodes how they see this one, and whether they can serve.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::shared::serving::Serving;

use crate::server::Server;

/// The bus's service number.
const OPINION_SERVICE: u8 = 54;
/// For an answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What a node answers.
#[derive(Serialize, Deserialize)]
pub struct Opinion {
    /// For how long it has reached the asking node without a break.
    pub reached_for: Duration,
    /// The epoch of its topology, and the Sentinels' master there.
    pub master: Option<(u64, NodeId)>,
    /// Whether it passes its own `/ready`.
    pub is_ready: bool,
}

/// Answers from now on.
pub fn serve(server: &Arc<Server>, bus: &Bus) {
    let server = Arc::downgrade(server);
    let own_bus = bus.clone();
    let answer = move |from, _| {
        let json = server.upgrade().and_then(|server| serde_json::to_vec(&own(&server, &own_bus, from)).ok());
        ready(Bytes::from(json.unwrap_or_default())).boxed()
    };
    bus.serve(OPINION_SERVICE, Arc::new(answer));
}

/// That of a node, which may be this one; `None`: it does not answer.
pub async fn ask(server: &Server, bus: &Bus, node: NodeId) -> Option<Opinion> {
    if node == bus.me() {
        return Some(own(server, bus, node));
    }
    let peer = Peer { node: Some(node), addr: bus.find(node).ok()? };
    let answer = bus.call(peer, Lane::Control, OPINION_SERVICE, Bytes::new(), PATIENCE).await;
    serde_json::from_slice(&answer.ok()?).ok()
}

fn own(server: &Server, bus: &Bus, asker: NodeId) -> Opinion {
    Opinion {
        reached_for: bus.reachable_since(asker).map_or(Duration::ZERO, |since| since.elapsed()),
        master: server
            .context
            .view()
            .and_then(|view| Some((view.topology.epoch, view.topology.sentinel_master?))),
        is_ready: server.context.serving() == Serving::Ready,
    }
}
