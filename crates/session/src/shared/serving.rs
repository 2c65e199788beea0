//! Whether this node can serve: the one state that `/ready`, `ROLE`, the Sentinel port and health read.
//!
//! The state is derived when it is asked for, and asks no other node. It only directs clients: the fence, leases and the bound on
//! staleness guard their requests, each with a check and a deadline of its own. `ROLE` reads only whether clients are sent away. A node
//! that has waited long for its first topology sends them away too.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_raft::group::Group;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::context::Context;
use crate::shared::outage::Outage;

/// A replica that was as new as its leader's within this time is up to date. A failover takes less. One that is further behind
/// is passed over: after a night away it would keep its node's clients waiting.
pub const FRESH: Duration = Duration::from_secs(2);
/// A node that has learnt its cluster's topology meets the living nodes within this time.
pub const MEETING: Duration = Duration::from_secs(1);

/// Whether a node can serve. Where several states apply, it is in the first.
///
/// A failover concerns all nodes at once and is only a pause, so no state depends on a shard having a leader at this moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    /// It has sent its clients to other nodes since this moment.
    Out(Outage, Instant),
    /// It is shutting down.
    Stopping,
    /// Not known yet: it has still to learn the topology, or to meet the other nodes. That is neither ready nor a failure.
    Unknown,
    /// Its clients stay, but new ones are better off elsewhere.
    Unready(Hindrance),
    /// Clients should come here.
    Ready,
}

/// What keeps a node from being ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// The topology does not have the node, or not to stay.
    NoMember,
    /// The node reaches no majority of this shard.
    NoQuorum(GroupId),
    /// The node's replica of this shard is not [`FRESH`].
    Stale(GroupId),
}

/// The answer of `/ready`.
impl fmt::Display for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => write!(f, "ready"),
            Self::Out(outage, _) => write!(f, "not ready: the node cannot serve: {}", outage.words()),
            Self::Stopping => write!(f, "not ready: the node is shutting down"),
            Self::Unknown | Self::Unready(Hindrance::NoMember) => {
                write!(f, "not ready: the node is joining or leaving its cluster")
            }
            Self::Unready(Hindrance::NoQuorum(shard)) => {
                write!(f, "not ready: most replicas of {shard} do not answer")
            }
            Self::Unready(Hindrance::Stale(shard)) => {
                write!(f, "not ready: this node's replica of {shard} is not up to date")
            }
        }
    }
}

impl Context {
    /// The state as of now.
    pub fn serving(&self) -> Serving {
        match self.view() {
            Some(view) => self.serving_in(&view),
            None if self.is_stopping() => Serving::Stopping,
            None => Serving::Ready,
        }
    }

    /// The state of a cluster's node, for a caller that goes by this view.
    pub fn serving_in(&self, view: &View) -> Serving {
        // A node without a topology seems cut off, whomever it reaches.
        let is_known = |outage: Outage| outage != Outage::CutOff || !view.topology.nodes.is_empty();
        if let Some((outage, since)) = self.observations.outage.current(view)
            && is_known(outage)
        {
            return Serving::Out(outage, since);
        }
        if self.is_stopping() {
            return Serving::Stopping;
        }
        if self.is_arriving(view) {
            return Serving::Unknown;
        }
        self.hindrance(view, Instant::now()).map_or(Serving::Ready, Serving::Unready)
    }

    /// Why clients are sent away, if they are. Requests ask for this alone, because it takes no look at the replicas.
    pub fn outage(&self) -> Option<Outage> {
        self.observations.outage.current(&*self.view()?).map(|(outage, _)| outage)
    }

    /// The reason for [`Serving::Unknown`]. It may hold in other states too, which come first.
    pub fn is_arriving(&self, view: &View) -> bool {
        let is_meeting = !self.observations.has_arrived.load(Relaxed) && !view.unreachable.is_empty();
        is_meeting || self.users.table().is_behind
    }

    /// Whether the node is arriving or misses a leader, and has had less than [`MEETING`] since it started or learnt the topology.
    pub fn has_just_come(&self, view: &View) -> bool {
        let learnt = match view.topology.nodes.is_empty() {
            true => 0,
            false => self.observations.last_without_topology.load(Relaxed),
        };
        let misses_leader = || view.topology.shards.keys().any(|shard| view.leader(*shard).is_none());
        self.clock.now() < self.started.max(learnt) + MEETING.as_millis() as u64
            && (self.is_arriving(view) || misses_leader())
    }

    /// Whether the node is shutting down, whatever else applies.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.observations.is_stopping.load(Relaxed)
    }

    fn hindrance(&self, view: &View, now: Instant) -> Option<Hindrance> {
        if !view.topology.staying().any(|id| id == view.me) {
            return Some(Hindrance::NoMember);
        }
        let groups = self.groups.load();
        let is_fresh = |group: &Group| group.is_up_to_date(FRESH, now);
        let may_lack = self.may_lack_shards(view);
        let has_been_ready = self.observations.has_been_ready.load(Relaxed);
        view.topology.shards.keys().find_map(|shard| {
            if !may_lack && !view.reaches_quorum(*shard) {
                return Some(Hindrance::NoQuorum(*shard));
            }
            let group = groups.get(shard);
            // Restarts are paced by this, so a node is first ready when each of its replicas has caught up. For later ones it relays.
            let is_filling = group.is_none_or(|group| group.as_of().is_none());
            let is_excused = may_lack && if is_filling { has_been_ready } else { view.lacks(*shard) };
            let is_stale = view.keeps_copy(*shard) && !is_excused && !group.is_some_and(is_fresh);
            is_stale.then_some(Hindrance::Stale(*shard))
        })
    }

    /// Whether the node counts as serving although some shards are down, by `cluster-require-full-coverage no`.
    pub fn may_lack_shards(&self, view: &View) -> bool {
        !self.config.live().cluster_require_full_coverage && !view.is_cut_off()
    }
}
