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
use slotcast_base::version;
use slotcast_net::bus::Bus;
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_topology::view::View;
use tokio::time::{sleep, sleep_until};
use tracing::warn;

use crate::node::opinions::{self, Opinion};
use crate::server::Server;
use crate::server::fence::Named;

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
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::FenceRemoved) {
        return None;
    }
    let context = server.context.clone();
    let mut routes = server.routes.clone()?;
    // Nobody can give up a node that has yet to arrive.
    while context.view()?.is_cut_off() {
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

/// Whether this node is the Sentinels' master. One that has just started or returned may know an old record.
fn is_master(server: &Server, view: &View) -> bool {
    view.topology.sentinel_master == Some(view.me)
        && !view.stopping.contains(&view.me)
        && !server.context.users.table().is_behind
        && view.topology.epoch >= server.context.observations.replaced_in.load(Relaxed)
}

/// Whether the nodes out of reach may be naming a master of their own: this one is cut off, or they are half of all and have a shard.
fn may_have_rival(view: &View) -> bool {
    let topology = &view.topology;
    let is_half = 2 * view.unreachable.difference(&view.stopping).count() >= topology.nodes.len();
    view.is_cut_off() || is_half && !topology.shards.keys().all(|shard| view.reaches_quorum(*shard))
}

/// Asks for a node's opinion, and notes if that has another master.
async fn opinion_of(server: &Server, bus: &Bus, node: NodeId) -> Option<Opinion> {
    let opinion = opinions::ask(server, bus, node).await?;
    if let Some((epoch, _)) = opinion.master.filter(|(_, master)| *master != bus.me()) {
        server.fence.other_named_in.fetch_max(epoch, Relaxed);
    }
    Some(opinion)
}

fn fence_replaced_master(server: &Server) {
    // No Sentinel has sent these away, and messages are kept through a short partition.
    let clients = server.fence.close(&server.context, |client| {
        let profile = client.profile.lock();
        !profile.port.sentinel && (profile.port.standalone || !profile.is_subscriber())
    });
    warn!(clients, "the Sentinels gave this master up in a partition: its connections are closed unread");
}

/// For how long a request may wait for a leader, and then still be sent.
fn patience(server: &Server) -> Millis {
    server.context.config.live().cluster_park_timeout.max(OUTCOME_TIMEOUT).as_millis() as Millis
}

/// To be called when a leader turns out to have given this node up, before the writes are sent again. `None`: it does not say whom it
/// names, so they must not pass yet.
///
/// Each node notices a silence at its own moment. So a short partition can end after the others have replaced the master, and before
/// that has missed them. It then learns of its absence only from the leader's refusal, perhaps after it has heard of its successor.
/// The successor may never be recorded: Sentinels name it at once, and go back to the old master if that returns first.
pub async fn fence_if_replaced(server: &Server, bus: &Bus, leader: NodeId) -> Option<()> {
    let context = &*server.context;
    let patience = patience(server);
    let named = *server.fence.named.lock();
    let is_on = !context.clients.are_unfenced.load(Relaxed);
    let Some(named) = named.filter(|named| is_on && context.clock.now() < named.at + patience) else {
        return Some(());
    };
    let opinion = opinion_of(server, bus, leader).await?;
    let fenced = *server.fence.closings().borrow();
    let view = context.view()?;
    let has_heard = view.topology.sentinel_master != Some(view.me);
    let refusal = Refusal { me: bus.me(), named, has_heard, fenced, opinion, now: context.clock.now() };
    if view.stopping.contains(&view.me) || !refusal.is_of_unfenced_absence(patience) {
        return Some(());
    }
    let is_replaced = refusal.names_another() || was_cut_off(server, bus, &view, &refusal).await;
    // Another shard's refusal may have been quicker.
    if is_replaced && *server.fence.closings().borrow() == fenced {
        fence_replaced_master(server);
    }
    Some(())
}

/// Whether so many nodes have missed this one together with the refusing leader that their Sentinels may have named another.
async fn was_cut_off(server: &Server, bus: &Bus, view: &View, refusal: &Refusal) -> bool {
    if refusal.is_of_start_or_last_fence() {
        return false;
    }
    let others = view.topology.nodes.keys().filter(|node| **node != view.me);
    let missing = others.map(|node| async move {
        let opinion = opinion_of(server, bus, *node).await;
        refusal.has_missed_too(opinion.map(|opinion| opinion.reached_for)).then_some(*node)
    });
    let unreachable = join_all(missing).await.into_iter().flatten().collect();
    may_have_rival(&View { unreachable, ..view.clone() })
}

/// What is known when a leader has refused the writes of a present or recent master.
struct Refusal {
    me: NodeId,
    named: Named,
    /// Whether this node's own topology names another by now.
    has_heard: bool,
    /// When this node last closed its connections.
    fenced: Millis,
    /// That leader's.
    opinion: Opinion,
    now: Millis,
}

impl Refusal {
    fn names_another(&self) -> bool {
        self.opinion.master.is_some_and(|(epoch, master)| epoch > self.named.epoch && master != self.me)
    }

    /// When the leader got this node back.
    fn returned(&self) -> Millis {
        self.now.saturating_sub(Millis::try_from(self.opinion.reached_for.as_millis()).unwrap_or(self.now))
    }

    /// Links recover one by one, so the leader's return may be the late end of an absence that needs no further fence.
    fn is_of_start_or_last_fence(&self) -> bool {
        self.returned() < (self.named.since + LEASE).max(self.fenced + UNNOTICED)
    }

    /// Whether a node that has reached this one for so long may have missed it while the leader did. One that does not answer may
    /// still be behind the partition, if that has only just ended.
    fn has_missed_too(&self, reached_for: Option<Duration>) -> bool {
        let unnoticed = Duration::from_millis(UNNOTICED);
        match reached_for {
            Some(reached_for) => reached_for.saturating_sub(self.opinion.reached_for) < unnoticed,
            None => self.opinion.reached_for < unnoticed,
        }
    }

    /// Whether requests from before that absence may still be open.
    fn is_of_unfenced_absence(&self, patience: Millis) -> bool {
        let Self { named, has_heard, fenced, now, .. } = self;
        let returned = self.returned();
        // A leader's count covers its whole life, so it also refuses the first call of a node that was away long ago.
        let is_recent = *now < returned + patience;
        let has_outlasted = *has_heard && named.at > returned + UNNOTICED;
        // No absence is shorter than the lease, so a fence within that time belongs to this one.
        let is_fenced = *fenced >= named.at.min(returned.saturating_sub(LEASE));
        is_recent && !has_outlasted && !is_fenced
    }
}

impl Watch {
    async fn look(&mut self, view: Arc<View>) {
        let server = self.server.clone();
        let context = &*server.context;
        let last = std::mem::replace(&mut self.awake, context.clock.now());
        let stall = self.awake.saturating_sub(last);
        if view.topology.nodes.is_empty() {
            // The next cluster counts its epochs anew.
            server.fence.other_named_in.store(0, Relaxed);
            context.observations.replaced_in.store(0, Relaxed);
        }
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
        if view.is_cut_off() || leaders.any(|leader| view.unreachable.contains(&leader)) {
            self.hindered_until = self.awake + patience(&server);
        }
        if is_master(&server, &view) {
            self.master_until = self.awake + UNNOTICED;
            let mut named = server.fence.named.lock();
            let since = named.filter(|named| named.at >= last).map_or(self.awake, |named| named.since);
            *named = Some(Named { epoch: view.topology.epoch, at: self.awake, since });
        }
        let is_exposed =
            self.awake < self.master_until.min(self.hindered_until) && !view.stopping.contains(&view.me);
        let since = self.cut_since.unwrap_or(self.awake.saturating_sub(LEASE));
        self.cut_since = (is_exposed && may_have_rival(&view)).then_some(since);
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
        let able = view
            .topology
            .nodes
            .iter()
            .filter(|(id, node)| **id != view.me && node.version >= version::PEER_OPINIONS);
        able.map(|(id, _)| *id).filter(|id| self.bus.is_reachable(*id)).collect()
    }

    /// The answers that come. They are asked for again if this node stalls meanwhile; `None`: it does so each time.
    async fn ask(&mut self, nodes: &[NodeId]) -> Option<Vec<Opinion>> {
        for _ in 0..ATTEMPTS {
            let mut answers = join_all(nodes.iter().map(|node| opinion_of(&self.server, &self.bus, *node)));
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

#[cfg(test)]
mod tests {
    use slotcast_topology::change::Change;
    use slotcast_topology::{Node, Topology};

    use super::*;

    const NOW: Millis = 100_000;

    /// The leader names a node at an epoch. The times are before now: this node last was the master, was fenced, and came back.
    fn refusal((epoch, master): (u64, u8), [named, fenced, returned]: [Millis; 3]) -> Refusal {
        let id = |n| NodeId::from_bytes([n; 20]);
        let reached_for = Duration::from_millis(returned);
        let opinion = Opinion { reached_for, master: Some((epoch, id(master))), is_ready: true };
        let has_heard = named > 0;
        let named = Named { epoch: 10, at: NOW - named, since: 0 };
        Refusal { me: id(1), named, has_heard, fenced: NOW - fenced, opinion, now: NOW }
    }

    fn fences(master: (u64, u8), times: [Millis; 3]) -> bool {
        let refusal = refusal(master, times);
        refusal.is_of_unfenced_absence(5000) && refusal.names_another()
    }

    #[test]
    fn either_half_of_a_cluster_may_name_a_master_but_a_minority_does_not() {
        let id = |n| NodeId::from_bytes([n; 20]);
        let node = |n: u8| (id(n), Node::new("h", n.into(), ([127, 0, 0, 1], u16::from(n)).into()));
        let nodes = (1..=6).map(node).collect();
        let meta = (1..=6).map(|n| (id(n), u64::from(n))).collect();
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 6, copies: 3 });
        let mut view = View::new(id(1), topology.into());
        view.unreachable = [id(5), id(6)].into();
        assert!(!may_have_rival(&view));
        view.unreachable.insert(id(4));
        assert!(!view.is_cut_off());
        assert!(may_have_rival(&view));
    }

    #[test]
    fn a_node_has_missed_the_master_too_unless_it_got_that_back_well_before_the_leader() {
        let missed = |returned| {
            let refusal = refusal((10, 1), [0, NOW, returned]);
            let answers = [None, Some(0), Some(returned + 500), Some(60_000)];
            answers.map(|ms| refusal.has_missed_too(ms.map(Duration::from_millis)))
        };
        assert_eq!(missed(50), [true, true, true, false]);
        assert_eq!(missed(3000), [false, true, true, false]);
    }

    #[test]
    fn a_link_that_recovers_late_after_a_start_or_a_fence_shows_no_new_partition() {
        let mut unfenced = refusal((10, 1), [0, NOW, 50]);
        assert!(!unfenced.is_of_start_or_last_fence());
        unfenced.named.since = NOW - 200;
        assert!(unfenced.is_of_start_or_last_fence());
        assert!(refusal((10, 1), [0, 900, 50]).is_of_start_or_last_fence());
    }

    #[test]
    fn a_replaced_master_is_fenced_whether_or_not_it_has_heard_of_its_successor() {
        assert!(fences((11, 2), [0, NOW, 50]));
        assert!(fences((11, 2), [2000, NOW, 50]));
        assert!(fences((11, 2), [0, 900, 50]));
    }

    #[test]
    fn a_master_keeps_its_clients_unless_an_absence_has_cost_it_the_name() {
        assert!(!fences((11, 1), [0, NOW, 50]));
        assert!(!fences((9, 2), [0, NOW, 50]));
        assert!(!fences((11, 2), [0, NOW, 60_000]));
        assert!(!fences((11, 2), [100, NOW, 3000]));
    }

    #[test]
    fn a_refusal_does_not_repeat_the_fence_of_the_same_absence() {
        assert!(!fences((11, 2), [0, 200, 50]));
        assert!(!fences((11, 2), [4000, 3900, 50]));
    }
}
