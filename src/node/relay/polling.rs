//! Keeps [`Listeners`] up to date, with one open [poll](super::polls) at each node that answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::pubsub::topics::Topic;
use slotcast_topology::view::View;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::node::relay::polls::{Poll, TOPICS_SERVICE, decode_answer};
use crate::server::push::listeners::Listeners;

/// Between a poll that has failed and the next. Meanwhile the node gets all messages.
const RETRY: Duration = Duration::from_millis(200);

/// Follows the cluster's nodes and their topics, for ever.
pub async fn follow(
    bus: Bus,
    view: Arc<ArcSwap<View>>,
    mut changes: watch::Receiver<u64>,
    listeners: Arc<Listeners>,
) {
    // For each other node, where it answers.
    let mut peers = BTreeMap::<NodeId, watch::Sender<Option<Peer>>>::new();
    let mut pollers = FuturesUnordered::new();
    let mut former = view.load().topology.clone();
    loop {
        changes.mark_unchanged();
        let view = view.load_full();
        let has_topics = view.topology.version >= version::LISTENER_TOPICS;
        peers.retain(|id, _| has_topics && view.topology.nodes.contains_key(id));
        for (id, node) in view.topology.nodes.iter().filter(|(id, _)| has_topics && **id != view.me) {
            let peer = (!view.unreachable.contains(id)).then_some(Peer { node: Some(*id), addr: node.bus });
            let sender = peers.entry(*id).or_insert_with(|| {
                if !former.nodes.contains_key(id) {
                    listeners.meet(*id, Instant::now());
                }
                let (sender, receiver) = watch::channel(peer);
                pollers.push(Poller { bus: &bus, listeners: &listeners, node: *id }.run(receiver));
                sender
            });
            sender.send_if_modified(|known| std::mem::replace(known, peer) != peer);
        }
        former = view.topology.clone();
        drop(view);
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            Some(()) = pollers.next() => {}
        }
    }
}

/// Polls one node.
struct Poller<'a> {
    bus: &'a Bus,
    listeners: &'a Listeners,
    node: NodeId,
}

impl Poller<'_> {
    /// Ends when the sender of `whereabouts` is dropped.
    async fn run(self, mut whereabouts: watch::Receiver<Option<Peer>>) {
        // Kept until an answer shows that the node has had it.
        let mut withheld = Vec::new();
        loop {
            let peer = *whereabouts.borrow_and_update();
            let polling = async {
                let Some(peer) = peer else { return std::future::pending().await };
                self.poll_until_failure(peer, &mut withheld).await;
                self.listeners.distrust(self.node, Instant::now());
                sleep(RETRY).await;
            };
            tokio::select! {
                biased;
                changed = whereabouts.changed() => match changed {
                    Ok(()) => self.listeners.distrust(self.node, Instant::now()),
                    Err(_) => return self.listeners.forget(self.node),
                },
                () = polling => {}
            }
        }
    }

    async fn poll_until_failure(&self, peer: Peer, withheld: &mut Vec<(Topic, Instant)>) {
        let mut edition = None;
        loop {
            let ages = withheld.iter().map(|(topic, last)| (*topic, last.elapsed().as_millis() as u64));
            let poll = Poll { edition, withheld: ages.collect() };
            let asked = Instant::now();
            let answer = self.bus.submit(peer, Lane::Control, TOPICS_SERVICE, poll.encode()).await;
            let Some((newest, topics, announcers)) =
                answer.ok().and_then(|answer| decode_answer(&answer).ok())
            else {
                return;
            };
            *withheld = self.listeners.learn(self.node, topics, announcers, asked);
            edition = Some(newest);
        }
    }
}
