//! Notices that this node has been away, and [fences](crate::server::fence) its clients if the cluster has given it up meanwhile.
//!
//! A node is away while it stands still. The Sentinels' master is also away while it is cut off, since its clients are sent elsewhere.
//! The other nodes are asked, because a clock cannot tell: they may have been paused too, as when one machine runs them all.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::NodeId;
use slotcast_base::time::Millis;
use slotcast_net::bus::Bus;
use slotcast_session::shared::outage::is_cut_off;
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_topology::view::View;
use tokio::time::{sleep, sleep_until};
use tracing::warn;

use crate::node::opinions::{self, Opinion, SINCE};
use crate::server::Server;

/// Between two renewals of the fence's lease. The bus's pings wake the thread as often.
const PULSE: Duration = Duration::from_millis(100);
/// That lease. The bus gives a node up after 400 ms of silence at the earliest.
const LEASE: Millis = 350;
/// A node that stalls again each time that it asks counts as given up after so many attempts.
const ATTEMPTS: usize = 3;
/// Where no other node can be asked, so does one that was away for this long.
const SURELY_GIVEN_UP: Millis = 500;

/// A partition may still let in the news that the master is replaced. That master misses the other nodes within this time.
const UNNOTICED: Millis = 1000;

/// What is remembered between two renewals.
struct Watch {
    server: Arc<Server>,
    bus: Bus,
    /// The last moment at which this node is known to have run.
    awake: Millis,
    /// The last view, if this node was the Sentinels' master in it, and hindered.
    as_master: Option<Arc<View>>,
    /// Until when a request may be open that has waited for a leader out of reach.
    hindered_until: Millis,
    /// Until when this node counts as that master, unless it is fenced.
    master_until: Millis,
    /// Since when that master has been cut off.
    cut_since: Option<Millis>,
}

/// Watches for ever.
pub async fn watch(server: Arc<Server>, bus: Bus) -> Option<()> {
    let context = server.context.clone();
    let mut routes = server.routes.clone()?;
    // Nobody can give up a node that has yet to arrive.
    while is_cut_off(&*context.view()?) {
        routes.changed().await.ok()?;
    }
    let mut watch = Watch {
        server,
        bus,
        awake: context.clock.now(),
        as_master: None,
        hindered_until: 0,
        master_until: 0,
        cut_since: None,
    };
    loop {
        watch.look(context.view()?).await;
        tokio::select! {
            () = sleep_until(watch.bus.tick(PULSE)) => {}
            changed = routes.changed() => changed.ok()?,
        }
    }
}

/// Whether this node is the Sentinels' master. One that has just started may know an old record.
fn is_master(server: &Server, view: &View) -> bool {
    view.topology.sentinel_master == Some(view.me)
        && !view.stopping.contains(&view.me)
        && !server.context.users.table().is_behind
}

fn fence_replaced_master(server: &Server) {
    // No Sentinel has sent these away, and messages are kept through a short partition.
    let clients = server.fence.close(&server.context, |client| {
        let profile = client.profile.lock();
        !profile.port.sentinel && (profile.port.standalone || !profile.is_subscriber())
    });
    warn!(clients, "the Sentinels gave this master up in a partition: its connections are closed unread");
}

/// What held when the Sentinels' master sent writes to a leader.
///
/// Each node notices a silence at its own moment. So a short partition can end after the others have replaced the master, and before
/// that has missed them. It then learns of it only from the leader's refusal.
pub struct SentAsMaster {
    epoch: u64,
    last_fenced: u64,
}

impl SentAsMaster {
    /// `None` on any other node.
    pub fn now(server: &Server) -> Option<Self> {
        let view = server.context.view().filter(|view| is_master(server, view))?;
        Some(Self { epoch: view.topology.epoch, last_fenced: server.fence.last_client() })
    }

    /// To be called when the leader turns out to have given this node up, before the writes are sent again. `None`: it does not say
    /// whom it names, so they must not pass yet.
    pub async fn fence_if_replaced(self, server: &Server, bus: &Bus, leader: NodeId) -> Option<()> {
        let named = opinions::ask(server, bus, leader).await?.master;
        let is_replaced = named.is_some_and(|(epoch, master)| epoch > self.epoch && master != bus.me());
        let is_on = !server.context.clients.are_unfenced.load(Relaxed);
        if is_on && is_replaced && server.fence.last_client() == self.last_fenced {
            fence_replaced_master(server);
        }
        Some(())
    }
}

impl Watch {
    async fn look(&mut self, view: Arc<View>) {
        let server = self.server.clone();
        let context = &*server.context;
        let last = std::mem::replace(&mut self.awake, context.clock.now());
        let stall = self.awake.saturating_sub(last);
        let is_on = !context.clients.are_unfenced.load(Relaxed);
        if is_on && stall > LEASE && self.was_given_up(&view, last).await {
            let clients = server.fence.close(context, |_| true);
            self.master_until = 0;
            warn!(
                clients,
                "this node stood still for {stall} ms and was given up: its connections are closed unread"
            );
        } else if is_on && self.was_replaced(&view).await {
            fence_replaced_master(&server);
            self.master_until = 0;
        }
        let mut leaders = view.topology.shards.keys().filter_map(|shard| view.master(*shard));
        if is_cut_off(&view) || leaders.any(|leader| view.unreachable.contains(&leader)) {
            let patience = context.config.live().cluster_park_timeout.max(OUTCOME_TIMEOUT);
            self.hindered_until = self.awake + patience.as_millis() as Millis;
        }
        if is_master(&server, &view) {
            self.master_until = self.awake + UNNOTICED;
        }
        let is_exposed =
            self.awake < self.master_until.min(self.hindered_until) && !view.stopping.contains(&view.me);
        let since = self.cut_since.unwrap_or(self.awake.saturating_sub(LEASE));
        self.cut_since = (is_exposed && is_cut_off(&view)).then_some(since);
        server.fence.renew(self.awake + LEASE, if is_exposed { view.unreachable.len() } else { 0 });
        self.as_master = is_exposed.then_some(view);
    }

    /// Whether some node has lost sight of this one since then, or none can say.
    async fn was_given_up(&mut self, view: &View, since: Millis) -> bool {
        let asked = self.in_reach(view);
        if asked.is_empty() {
            return view.topology.nodes.len() > 1 && self.awake >= since + SURELY_GIVEN_UP;
        }
        let answers = self.ask(&asked).await.unwrap_or_default();
        let absence = Duration::from_millis(self.awake.saturating_sub(since));
        let has_kept = |answer: &Opinion| answer.reached_for >= absence;
        answers.len() < asked.len() || !answers.iter().all(has_kept)
    }

    /// Whether the Sentinels have sent this master's clients elsewhere while its requests may have been waiting for a leader.
    async fn was_replaced(&mut self, view: &View) -> bool {
        let Some(before) = self.as_master.take().filter(|before| !before.unreachable.is_empty()) else {
            return false;
        };
        if view.topology.sentinel_master != Some(view.me) {
            return !view.stopping.contains(&view.me);
        }
        if before.unreachable.is_subset(&view.unreachable) {
            return false;
        }
        if let Some(since) = self.cut_since {
            return self.was_given_up(view, since).await;
        }
        // Not the node that is back: it may be starting, and slow to answer.
        let mut stayed = self.in_reach(view);
        stayed.retain(|node| !before.unreachable.contains(node));
        let names_another = |answer: &Opinion| {
            answer.master.is_some_and(|(epoch, master)| epoch > view.topology.epoch && master != view.me)
        };
        self.ask(&stayed).await.is_none_or(|answers| answers.iter().any(names_another))
    }

    /// The other nodes that can be asked.
    fn in_reach(&self, view: &View) -> Vec<NodeId> {
        let able = view.topology.nodes.iter().filter(|(id, node)| **id != view.me && node.version >= SINCE);
        able.map(|(id, _)| *id).filter(|id| self.bus.is_reachable(*id)).collect()
    }

    /// The answers that come. They are asked for again if this node stalls meanwhile; `None`: it does so each time.
    async fn ask(&mut self, nodes: &[NodeId]) -> Option<Vec<Opinion>> {
        for _ in 0..ATTEMPTS {
            let mut answers =
                join_all(nodes.iter().map(|node| opinions::ask(&self.server, &self.bus, *node)));
            loop {
                let answered = tokio::select! {
                    answers = &mut answers => Some(answers),
                    () = sleep(PULSE) => None,
                };
                let last = std::mem::replace(&mut self.awake, self.server.context.clock.now());
                if self.awake > last + LEASE {
                    break;
                }
                if let Some(answers) = answered {
                    return Some(answers.into_iter().flatten().collect());
                }
            }
        }
        None
    }
}
