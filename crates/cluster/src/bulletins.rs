//! Brings each node's [`Bulletin`] to all others.
//!
//! A node keeps one call open to each peer, with the bulletin that it has of that peer. The answer is the next one that differs. So
//! nothing is sent while nothing changes, and what is heard is never older than the connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_topology::bulletin::Bulletin;
use slotcast_topology::view::View;
use tokio::time::sleep;

use crate::meta::message::encode;
use crate::view_publisher::ViewPublisher;

/// The bus's service number.
const BULLETIN_SERVICE: u8 = 61;
/// After a call that has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers from now on.
pub fn serve(bus: &Bus, views: &ViewPublisher) {
    let own = views.own_bulletin();
    let answer = move |_, known: Bytes| {
        let mut own = own.clone();
        let known: Option<Bulletin> = serde_json::from_slice(&known).ok();
        let next = async move {
            let news = own.wait_for(|own| known.as_ref() != Some(own)).await;
            news.map(|own| encode(&**own)).unwrap_or_default()
        };
        next.boxed()
    };
    bus.serve(BULLETIN_SERVICE, Arc::new(answer));
}

/// Listens to all nodes in reach, for ever.
pub async fn listen(bus: Bus, views: Arc<ViewPublisher>) {
    let (view, mut changes) = (views.view(), views.changes());
    let mut heard = BTreeSet::new();
    let mut listeners = FuturesUnordered::new();
    loop {
        let now = view.load_full();
        for node in now.topology.nodes.keys().copied() {
            if speaker(&now, node).is_some() && heard.insert(node) {
                listeners.push(listen_to(&bus, &views, node).map(move |()| node));
            }
        }
        drop(now);
        tokio::select! {
            biased;
            Some(node) = listeners.next() => drop(heard.remove(&node)),
            Ok(()) = changes.changed() => {}
            else => return,
        }
    }
}

/// Where to call a node that has a bulletin to give.
fn speaker(view: &View, id: NodeId) -> Option<Peer> {
    let node = view.topology.nodes.get(&id).filter(|node| node.version >= version::BULLETINS)?;
    (id != view.me && !view.unreachable.contains(&id)).then_some(Peer { node: Some(id), addr: node.bus })
}

/// Until a call fails, as it does when the node's process or its connection ends.
async fn listen_to(bus: &Bus, views: &ViewPublisher, node: NodeId) {
    let mut known = Bytes::new();
    while let Some(peer) = speaker(&views.view().load_full(), node) {
        let Ok(answer) = bus.submit(peer, Lane::Control, BULLETIN_SERVICE, known).await else { break };
        let Ok(bulletin) = serde_json::from_slice(&answer) else { break };
        views.hear(node, Some(bulletin));
        known = answer;
    }
    views.hear(node, None);
    sleep(PAUSE).await;
}
