//! Publishes the view this node routes by: the topology, what its own members see, who answers on the bus and what they say.
//!
//! To answer is not enough: a node that was restarted answers within milliseconds, but it has lost what the
//! topology says it has until the cluster lets it in anew. So each node that answers is asked which life
//! (incarnation) it is in, and counts as reachable only if it is the one the topology names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::Peer;
use slotcast_topology::bulletin::{Bulletin, Lead, Offer, newest_leads};
use slotcast_topology::view::{Past, SeenLeadership, View};
use slotcast_topology::{Leadership, Node, Topology};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::meta::message::hello;

/// Between two questions to a node that is not in the life the topology names.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// What this node found out itself.
#[derive(Default)]
struct Facts {
    observed: BTreeMap<GroupId, SeenLeadership>,
    /// This node's is among them.
    bulletins: BTreeMap<NodeId, Arc<Bulletin>>,
    /// Nodes that said who they are: their incarnation, and at which connection they were asked.
    lives: BTreeMap<NodeId, (u64, u64)>,
}

/// The current view and those who change it.
pub struct ViewPublisher {
    bus: Bus,
    topology: watch::Receiver<Arc<Topology>>,
    waits: watch::Receiver<Option<String>>,
    /// Locked while a view is built, so that the newest facts make the last view.
    facts: Mutex<Facts>,
    view: Arc<ArcSwap<View>>,
    changes: watch::Sender<u64>,
    own_bulletin: watch::Sender<Arc<Bulletin>>,
    /// Facts from other nodes have come. One event makes all of them speak, and one view is built for all that have been heard by then.
    news: Notify,
}

impl ViewPublisher {
    /// A view of what is known now.
    pub fn new(
        bus: Bus,
        topology: watch::Receiver<Arc<Topology>>,
        waits: watch::Receiver<Option<String>>,
        past: Past,
    ) -> ViewPublisher {
        let view = View { past, ..View::new(bus.me(), topology.borrow().clone()) };
        let view = Arc::new(ArcSwap::from_pointee(view));
        let (facts, changes) = (Mutex::default(), watch::Sender::new(0));
        let (own_bulletin, news) = Default::default();
        ViewPublisher { bus, topology, waits, facts, view, changes, own_bulletin, news }
    }

    /// Where the current view is found.
    pub fn view(&self) -> Arc<ArcSwap<View>> {
        self.view.clone()
    }

    /// A counter that changes after each new view.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// What this node says of itself.
    pub fn own_bulletin(&self) -> watch::Receiver<Arc<Bulletin>> {
        self.own_bulletin.subscribe()
    }

    /// This node's member of a group, and what it sees now; `None`: it has none any more.
    pub fn observe(&self, group: GroupId, sight: Option<(MemberId, SeenLeadership)>) {
        let mut facts = self.facts.lock();
        let before = match sight {
            Some((_, seen)) => facts.observed.insert(group, seen),
            None => facts.observed.remove(&group),
        };
        if before == sight.map(|(_, seen)| seen) {
            return;
        }
        self.amend_bulletin(&mut facts, |own| {
            own.leads.remove(&group);
            if let Some((member, seen)) = sight.filter(|(_, seen)| seen.serving) {
                let leadership = Leadership { term: seen.term, node: self.bus.me() };
                own.leads.insert(group, Lead { leadership, member });
            }
        });
    }

    /// What this node's clients get now, and whom it has missed.
    pub fn offer(&self, offer: Offer, missed: BTreeSet<NodeId>) {
        let told = self.own_bulletin.borrow().clone();
        if told.offer != offer || told.missed != missed {
            self.amend_bulletin(&mut self.facts.lock(), |own| {
                own.offer = offer;
                own.missed = missed;
            });
        }
    }

    fn amend_bulletin(&self, facts: &mut Facts, amend: impl FnOnce(&mut Bulletin)) {
        let own = facts.bulletins.entry(self.bus.me()).or_default();
        amend(Arc::make_mut(own));
        let own = own.clone();
        // First the view, so that this node routes by what it tells others.
        self.publish(facts);
        self.own_bulletin.send_if_modified(|told| std::mem::replace(told, own.clone()) != own);
    }

    /// What another node says now; `None`: it is not heard.
    pub fn hear(&self, node: NodeId, bulletin: Option<Bulletin>) {
        let mut facts = self.facts.lock();
        match bulletin {
            Some(bulletin) => facts.bulletins.insert(node, Arc::new(bulletin)),
            None => facts.bulletins.remove(&node),
        };
        self.news.notify_one();
    }

    /// Publishes the same view once more.
    pub fn renew(&self) {
        let _facts = self.facts.lock();
        self.view.store(Arc::new(View::clone(&self.view.load())));
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Follows the topology and the bus for ever.
    pub async fn follow(&self) {
        let (mut topology, mut reachability) = (self.topology.clone(), self.bus.reachability());
        let mut waits = self.waits.clone();
        // Questions outlive changes: a busy cluster's topology can change faster than its nodes answer.
        let mut questions = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        loop {
            self.publish(&self.facts.lock());
            for (id, peer) in self.strangers() {
                let connection = self.bus.connections(id);
                if asked.insert((id, connection)) {
                    questions.push(async move {
                        self.meet(id, peer, connection).await;
                        sleep(ASK_AGAIN).await;
                        (id, connection)
                    });
                }
            }
            let ended = tokio::select! {
                biased;
                Some(question) = questions.next() => {
                    asked.remove(&question);
                    false
                }
                changed = topology.changed() => changed.is_err(),
                changed = reachability.changed() => changed.is_err(),
                changed = waits.changed() => changed.is_err(),
                () = self.news.notified() => false,
            };
            if ended {
                return;
            }
        }
    }

    /// The nodes that answer and are not known to be in the life the topology names. Those that have announced their stop are among
    /// them: the announcement may be a late one of their last process.
    fn strangers(&self) -> Vec<(NodeId, Peer)> {
        let topology = self.topology.borrow().clone();
        let facts = self.facts.lock();
        topology
            .nodes
            .iter()
            .filter(|(id, _)| **id != self.bus.me() && self.bus.is_reachable(**id))
            .filter(|(id, node)| self.bus.is_stopping(**id) || !self.is_met(&facts, **id, node))
            .map(|(id, node)| (*id, Peer { node: Some(*id), addr: node.bus }))
            .collect()
    }

    async fn meet(&self, id: NodeId, peer: Peer, connection: u64) {
        // A stop that is announced from now on is newer than the answer may be.
        let was_stopping = self.bus.is_stopping(id);
        let Ok(hello) = hello(&self.bus, peer).await else { return };
        // An answer on an earlier connection may have been overtaken.
        if self.bus.connections(id) != connection {
            return;
        }
        self.facts.lock().lives.insert(id, (hello.node.incarnation, connection));
        if was_stopping && !hello.is_stopping {
            self.bus.forget_stopping(id);
        }
        self.news.notify_one();
    }

    fn is_met(&self, facts: &Facts, id: NodeId, node: &Node) -> bool {
        let life = (node.incarnation, self.bus.connections(id));
        id == self.bus.me() || (facts.lives.get(&id) == Some(&life) && self.bus.is_reachable(id))
    }

    fn publish(&self, facts: &Facts) {
        let topology = self.topology.borrow().clone();
        let strangers = topology.nodes.iter().filter(|(id, node)| !self.is_met(facts, **id, node));
        let unreachable: BTreeSet<NodeId> = strangers.map(|(id, _)| *id).collect();
        let before = self.view.load_full();
        let waits = self.waits.borrow().clone();
        let stopping = topology.nodes.keys().copied().filter(|id| self.bus.is_stopping(*id)).collect();
        let same =
            Arc::ptr_eq(&before.topology, &topology) && before.waits == waits && before.stopping == stopping;
        let same_facts = before.observed == facts.observed && before.bulletins == facts.bulletins;
        if same && same_facts && before.unreachable == unreachable {
            return;
        }
        let mut view = View {
            observed: facts.observed.clone(),
            bulletins: facts.bulletins.clone(),
            leads: newest_leads(&topology, &before.leads, facts.bulletins.values().map(Arc::as_ref)),
            unreachable,
            stopping,
            waits,
            ..View::new(before.me, topology)
        };
        view.succeed(&before, Instant::now());
        tell(&before, &view);
        self.view.store(Arc::new(view));
        self.changes.send_modify(|changes| *changes += 1);
    }
}

/// One log line for each node that stops, falls silent or answers again, with the shards it leads.
fn tell(before: &View, now: &View) {
    for node in now.stopping.difference(&before.stopping).filter(|node| **node != now.me) {
        tracing::info!("node {} is stopping", node.short());
    }
    for node in now.unreachable.difference(&before.unreachable) {
        let Some(known) = now.topology.nodes.get(node).filter(|_| before.topology.nodes.contains_key(node))
        else {
            continue;
        };
        let led = now.topology.shards.keys().filter(|shard| before.master(**shard) == Some(*node));
        let led: Vec<String> = led.map(GroupId::to_string).collect();
        let led = if led.is_empty() { "nothing".into() } else { led.join(", ") };
        tracing::warn!("node {} ({}) does not answer; it led {led}", node.short(), known.client_address());
    }
    for node in before.unreachable.difference(&now.unreachable) {
        if let Some(known) = now.topology.nodes.get(node) {
            tracing::info!("node {} ({}) answers", node.short(), known.client_address());
        }
    }
}
