//! Keeps the observations behind the [serving state](slotcast_session::shared::serving), and makes the clients of a node that cannot
//! serve leave it.
//!
//! Clients of Sentinels and load balancers look for another node only when their connection ends, and a subscriber learns in no other
//! way that it hears nothing. So once an [`Outage`] has lasted longer than any request waits for a leader, their connections are
//! closed. Cluster clients are left alone unless they subscribe: they follow the slot map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_cluster::Cluster;
use slotcast_raft::wal::flush::Condition;
use slotcast_session::context::Context;
use slotcast_session::shared::outage::Outage;
use slotcast_session::shared::serving::{MEETING, Serving};
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_topology::Shard;
use slotcast_topology::bulletin::Offer;
use slotcast_topology::view::View;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

/// Between two looks. Time is counted in looks, so a process that has stood still has not been in an outage meanwhile.
const LOOK: Duration = Duration::from_millis(100);
/// Added to a request's patience, so that those which waited when the outage began have their answers.
const MARGIN: Duration = Duration::from_secs(1);
/// No failover keeps a leader without a majority for so long.
const OVERDUE: Duration = Duration::from_secs(3);

/// The other nodes are told of what has been lacking for so long, and so hear nothing of an ordinary failover.
const NEWSWORTHY: Duration = Duration::from_secs(1);

/// For how long something has been true of each shard or node without a break.
struct Spells<Id>(BTreeMap<Id, Duration>);

impl<Id> Default for Spells<Id> {
    fn default() -> Self {
        Spells(BTreeMap::new())
    }
}

impl<Id: Copy + Ord> Spells<Id> {
    fn look(&mut self, ids: impl IntoIterator<Item = Id>, passed: Duration) {
        let lasted = |id| self.0.get(&id).map_or(Duration::ZERO, |before| *before + passed);
        self.0 = ids.into_iter().map(|id| (id, lasted(id))).collect();
    }

    fn reaching(&self, length: Duration) -> BTreeSet<Id> {
        self.0.iter().filter(|(_, lasted)| **lasted >= length).map(|(id, _)| *id).collect()
    }
}

/// What is remembered between two looks.
#[derive(Default)]
struct Watch {
    /// How long views have shown an outage without a break.
    lasted: Duration,
    /// Of the last topology that had this node: whether it was to stay.
    was_to_stay: Option<bool>,
    /// How much of the time to meet the other nodes is used up.
    meeting: Duration,
    without_majority_since: BTreeMap<GroupId, Instant>,
    /// For so long yet, the other nodes may still be coming out of the same outage.
    recovering: Duration,
    /// With `cluster-require-full-coverage yes` and no standalone port, a better node would change nothing but the probe.
    ignores_better_nodes: bool,
    missed: Spells<NodeId>,
    lacking: Spells<GroupId>,
    /// Counted for each shard, so that failovers which follow each other do not add up.
    better_elsewhere: Spells<GroupId>,
}

impl Watch {
    /// The outage to declare, where so much time has `passed` since the last look.
    fn look(
        &mut self,
        view: &View,
        has_disk_failed: bool,
        passed: Duration,
        grace: Duration,
    ) -> Option<Outage> {
        let (topology, seen) = (&view.topology, Outage::seen_in(view));
        let stays = topology.staying().any(|id| id == view.me);
        if topology.nodes.contains_key(&view.me) {
            self.was_to_stay = Some(stays);
        }
        self.lasted = seen.map_or(Duration::ZERO, |_| self.lasted + passed);
        self.missed.look(view.unreachable.iter().copied(), passed);
        self.lacking.look(view.lacking(), passed);
        self.better_elsewhere.look(view.served_better_elsewhere(), passed);
        let is_outdone = !self.ignores_better_nodes && !self.better_elsewhere.reaching(grace).is_empty();
        let is_here =
            |shard: &Shard| shard.copies.contains_key(&view.me) || shard.leaving.contains_key(&view.me);
        match self.was_to_stay {
            Some(false) if !topology.shards.values().any(is_here) => Some(Outage::Removed),
            _ if has_disk_failed => Some(Outage::DiskFailed),
            _ if self.lasted > grace => seen,
            _ if is_outdone => Some(Outage::Outdone),
            // At once, while it can still answer what its clients have begun.
            Some(_) if !stays => Some(Outage::Leaving),
            _ => None,
        }
    }

    /// What to tell the other nodes after a look that has found this `outage`.
    fn offer(&mut self, view: &View, outage: Option<Outage>, is_behind: bool, passed: Duration) -> Offer {
        let is_out = matches!(outage, Some(Outage::CutOff | Outage::Leaderless | Outage::Unreached));
        // Early, so that its leaderships have gone before other nodes send their clients away for lack of them.
        if is_out || self.lasted >= NEWSWORTHY && (view.is_cut_off() || view.is_unreached()) {
            self.recovering = NEWSWORTHY;
            return Offer::Nothing;
        }
        self.recovering = self.recovering.saturating_sub(passed);
        match outage {
            Some(_) => Offer::Elsewhere,
            None if is_behind || !self.recovering.is_zero() => Offer::Unknown,
            None => Offer::AllBut(self.lacking.reaching(NEWSWORTHY)),
        }
    }

    /// Whether a node that this one misses is really away. While this one `is_behind` the metadata group, it may look for former ones.
    fn has_arrived(&mut self, view: &View, is_behind: bool, passed: Duration) -> bool {
        self.meeting = match is_behind {
            true => Duration::ZERO,
            false if view.unreachable.is_empty() => MEETING,
            false => MEETING.min(self.meeting + passed),
        };
        self.meeting == MEETING
    }

    fn lost_majorities(&mut self, context: &Context, view: &View, now: Instant) -> BTreeSet<GroupId> {
        let mut lost = BTreeSet::new();
        let before = std::mem::take(&mut self.without_majority_since);
        for shard in view.topology.shards.keys().filter(|shard| context.lacks_majority(view, **shard, now)) {
            let since = before.get(shard).copied().unwrap_or(now);
            self.without_majority_since.insert(*shard, since);
            if now - since >= OVERDUE {
                lost.insert(*shard);
            }
        }
        lost
    }
}

/// Watches for ever.
pub async fn watch(context: Arc<Context>, cluster: Arc<Cluster>) {
    let (mut routes, disk) = (cluster.changed(), cluster.disk());
    let (mut watch, mut declared, mut looks) = (Watch::default(), None, interval(LOOK));
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut users = context.users.changes();
    let observations = &context.observations;
    loop {
        let passed = tokio::select! {
            _ = looks.tick() => LOOK,
            Ok(()) = routes.changed() => Duration::ZERO,
            Ok(()) = users.changed() => Duration::ZERO,
        };
        let is_behind = context.users.table().is_behind;
        let Some(view) = context.view() else { return };
        if view.topology.nodes.is_empty() {
            observations.last_without_topology.store(context.clock.now(), Relaxed);
        }
        observations.has_arrived.store(watch.has_arrived(&view, is_behind, passed), Relaxed);
        if !observations.has_been_ready.load(Relaxed) && context.serving_in(&view) == Serving::Ready {
            observations.has_been_ready.store(true, Relaxed);
        }
        observations.lost_majorities.store(Arc::new(watch.lost_majorities(&context, &view, Instant::now())));
        let grace = context.config.live().cluster_park_timeout.max(OUTCOME_TIMEOUT) + MARGIN;
        let has_disk_failed =
            disk.as_ref().is_some_and(|disk| matches!(*disk.borrow(), Condition::Failed(_)));
        watch.ignores_better_nodes = context.config.live().cluster_require_full_coverage
            && !context.config.startup.serves_standalone();
        let outage = watch.look(&view, has_disk_failed, passed, grace);
        // First, so that this node's own Sentinel names another to the clients that it closes.
        cluster.offer(watch.offer(&view, outage, is_behind, passed), watch.missed.reaching(NEWSWORTHY));
        match (std::mem::replace(&mut declared, outage), outage) {
            (before, Some(outage)) if before != Some(outage) => declare(&context, outage),
            (_, Some(Outage::Leaving)) | (None, None) => {}
            (_, Some(outage)) => close_latecomers(&context, outage, grace),
            (Some(_), None) => {
                observations.outage.set(None, Instant::now());
                info!("this node can serve clients");
            }
        }
    }
}

/// Whether subscribers at the other ports may stay. They would only come back to the same node, which hears most others.
fn is_heard_in(outage: Outage) -> bool {
    matches!(outage, Outage::Leaving | Outage::Outdone)
}

/// Begins an outage.
fn declare(context: &Context, outage: Outage) {
    let send_away = || {
        let mut clients = context.clients.list();
        clients.retain(|client| {
            let profile = client.profile.lock();
            profile.port.standalone || profile.is_subscriber() && !is_heard_in(outage)
        });
        for client in &clients {
            // A node that still reaches the leaders can answer what its clients have begun.
            let can_answer = matches!(outage, Outage::DiskFailed | Outage::Leaving | Outage::Removed);
            if can_answer && !client.profile.lock().port.sentinel { client.dismiss() } else { client.kill() }
        }
        clients.len()
    };
    // Before it, so that none of them is refused; and again for those that have connected meanwhile.
    let clients = send_away();
    context.observations.outage.set(Some(outage), Instant::now());
    send_away();
    // A node that has yet to find its cluster has said so itself.
    if clients > 0 {
        warn!(clients, "clients are sent to other nodes, as this one cannot serve: {}", outage.words());
    }
}

/// Who connects during an outage is closed by its first request for keys or messages, so that operators can still ask what is wrong.
/// This closes those that have come to wait or listen all the same, as subscribers at the other ports do.
fn close_latecomers(context: &Context, outage: Outage, grace: Duration) {
    let now = context.clock.now();
    for client in context.clients.list() {
        let profile = client.profile.lock();
        let listens = match profile.port.standalone {
            true => profile.is_subscriber() || profile.blocked,
            false => profile.is_subscriber() && !is_heard_in(outage),
        };
        drop(profile);
        if listens
            && !client.is_dismissed()
            && Duration::from_millis(now.saturating_sub(client.since)) > grace
        {
            client.kill();
        }
    }
}
