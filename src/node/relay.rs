//! Messages between nodes: takes what clients have published here to the other nodes, and delivers what they send.
//!
//! Each peer gets a numbered [stream](sending), which is sent again after a broken connection and delivered once and in order. If
//! messages have to be dropped all the same, the peer is told and closes the subscribers that have missed them.
//!
//! Sharded messages and keyspace notifications go only to the nodes that listen to them: each node [announces](announcing) its topics to
//! those that [poll](polling) it.
//!
//! Messages have a lane of their own, so that neither a heartbeat nor the log ever waits behind them. One may be long, or have thousands
//! of subscribers, so their tasks are of classes that may be slow.

mod announcing;
mod header;
mod polling;
mod polls;
mod receiving;
mod sending;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::id::NodeId;
use slotcast_base::metrics::Metrics;
use slotcast_base::time::Clock;
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::node::relay::header::UNNUMBERED_SERVICE;
use crate::node::relay::sending::{Batch, Stream};
use crate::server::push::backlog::Receiver;
use crate::server::push::listeners::Listeners;
use crate::server::push::publisher::{Marked, Messages, Outgoing, Publisher, To, Traffic};

/// Bytes that are put together in one call.
const AT_ONCE: usize = 256 << 10;

/// Starts the tasks that carry and deliver messages. They end with the process.
pub fn start(
    Traffic { outgoing, incoming, inlet }: Traffic,
    publisher: Arc<Publisher>,
    cluster: &Cluster,
    metrics: Arc<Metrics>,
    clock: Clock,
) {
    let bus = cluster.bus();
    receiving::accept(bus, cluster.view(), inlet, metrics.clone(), clock);
    announcing::start(bus, cluster.view(), publisher.clone());
    let listeners = publisher.listeners.clone();
    spawn(Class::Control, polling::follow(bus.clone(), cluster.view(), cluster.changed(), listeners));
    spawn(Class::Batch, carry(outgoing, bus.clone(), cluster.view(), metrics, publisher.clone()));
    spawn(Class::Apply, receiving::deliver(incoming, publisher));
}

/// Takes messages to the other nodes, for ever.
async fn carry(
    mut outgoing: Receiver<Outgoing>,
    bus: Bus,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
    publisher: Arc<Publisher>,
) {
    let mut streams = BTreeMap::new();
    // A call whose answer nobody waits for would not be sent. The bus bounds how many there are.
    let mut unnumbered = FuturesUnordered::new();
    loop {
        let taken = tokio::select! {
            biased;
            Some(_) = unnumbered.next() => continue,
            taken = outgoing.next(AT_ONCE) => taken,
        };
        let Some(taken) = taken else { return };
        let (view, has_lost) = (view.load_full(), outgoing.take_loss());
        streams.retain(|id, _| view.topology.nodes.contains_key(id));
        for (id, batch) in addressed(&view, &publisher.listeners, &taken) {
            let is_wanted = !batch.messages.is_empty() || !batch.receipts.is_empty();
            if !is_wanted && !has_lost {
                continue;
            }
            if view.topology.version >= version::NUMBERED_PUBSUB {
                let stream = streams.entry(id).or_insert_with(|| {
                    Stream::open(bus.clone(), metrics.clone(), id, publisher.lagging.clone())
                });
                let notice = has_lost.then(|| Batch::notice(batch.peer, Instant::now()));
                for batch in notice.into_iter().chain(is_wanted.then_some(batch)) {
                    // The stream's task takes it at once, and ends only when this end is dropped.
                    let _ = stream.send(batch).await;
                }
            } else if !batch.messages.is_empty() {
                let mut call = bus.submit(batch.peer, Lane::Messages, UNNUMBERED_SERVICE, batch.messages);
                match (&mut call).now_or_never() {
                    Some(Err(_)) => metrics.messages_dropped.add(1),
                    Some(Ok(_)) => {}
                    None => unnumbered.push(call),
                }
            }
        }
    }
}

/// What each peer is to get: mostly all, which is then put together once.
fn addressed(view: &View, listeners: &Listeners, taken: &[Outgoing]) -> Vec<(NodeId, Batch)> {
    let (published, to_all) = (Instant::now(), taken.iter().all(|one| one.to == To::All));
    let all = to_all.then(|| together(&Vec::from_iter(taken)));
    let topics = taken.iter().filter(|one| !one.messages.is_empty()).filter_map(|one| one.to.topic());
    let announcements = listeners.consult(topics, published);
    let peers = view.topology.nodes.iter().filter(|(id, _)| **id != view.me).map(|(id, node)| {
        let announced = announcements.get(id);
        let meant = Vec::from_iter(taken.iter().filter(|one| one.to.includes(&view.topology, id, announced)));
        let (mut place, mut receipts) = (0, Vec::new());
        if meant.iter().any(|one| one.receipt.is_some()) {
            for one in &meant {
                receipts.extend(one.receipt.clone().map(|receipt| (place, receipt)));
                place += count(&one.messages);
            }
        }
        let messages = all.clone().unwrap_or_else(|| together(&meant));
        (*id, Batch { peer: Peer { node: Some(*id), addr: node.bus }, messages, published, receipts })
    });
    peers.collect()
}

fn count(mut messages: &[u8]) -> usize {
    std::iter::from_fn(|| Marked::read(&mut messages).ok()).count()
}

fn together(all: &[&Outgoing]) -> Bytes {
    match all {
        // Mostly what a long message is, which takes its time to copy.
        [alone] => Messages::clone(&alone.messages),
        _ => all.iter().map(|one| &*one.messages).collect::<Vec<&[u8]>>().concat().into(),
    }
}
