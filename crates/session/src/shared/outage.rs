//! Why a node of a cluster cannot serve, and whether that has lasted long enough to send its clients to another.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_topology::view::View;
use tokio::time::Instant;

/// Why a node cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// See [`View::is_cut_off`].
    CutOff,
    /// No shard has a leader that it knows of. That is all it notices if only the other nodes' calls fail.
    Leaderless,
    /// See [`View::is_unreached`].
    Unreached,
    /// See [`View::served_better_elsewhere`].
    Outdone,
    /// Its write-ahead log takes nothing until it is restarted.
    DiskFailed,
    /// It is being taken out of the cluster, or has to join it anew. Requests that still come are served or wait.
    Leaving,
    /// An operator has taken it out of the cluster, and it has given up its replicas.
    Removed,
}

impl Outage {
    /// What a view shows. Every failover is one for a moment; a shard that is down while others serve is none.
    pub fn seen_in(view: &View) -> Option<Outage> {
        let is_leaderless = || view.topology.shards.keys().all(|shard| view.leader(*shard).is_none());
        if view.is_cut_off() {
            Some(Outage::CutOff)
        } else if view.is_unreached() {
            Some(Outage::Unreached)
        } else {
            is_leaderless().then_some(Outage::Leaderless)
        }
    }

    /// For clients and the log.
    pub fn words(self) -> &'static str {
        match self {
            Outage::CutOff => "it reaches no majority of its cluster",
            Outage::Leaderless => "it knows no leader of any shard",
            Outage::Unreached => "most nodes of its cluster do not reach it",
            Outage::Outdone => "it misses the leader of a shard that another node serves",
            Outage::DiskFailed => "its disk has failed",
            Outage::Leaving => "it is leaving its cluster, or joins it anew",
            Outage::Removed => "it has been removed from its cluster",
        }
    }
}

/// What the node has seen over time, which no single view shows.
#[derive(Default)]
pub struct Observations {
    /// The outage that has lasted long enough to send clients away.
    pub outage: Declared,
    /// The node is shutting down.
    pub is_stopping: AtomicBool,
    /// When the node was last seen without a topology, by its clock.
    pub last_without_topology: AtomicU64,
    /// The epoch of a topology that named another master when the node last fenced its clients. Its own may lag behind that.
    pub replaced_in: AtomicU64,
    /// The node has met all others since it learnt the topology, or has had time to.
    pub has_arrived: AtomicBool,
    /// The node has been ready since its start.
    pub has_been_ready: AtomicBool,
    /// The shards whose leaders have lacked a majority for seconds.
    pub lost_majorities: ArcSwap<BTreeSet<GroupId>>,
}

/// The outage for which a node sends its clients away.
#[derive(Default)]
pub struct Declared {
    /// Spares requests the lock.
    is_on: AtomicBool,
    /// With its beginning, which a change of its kind does not move.
    outage: Mutex<Option<(Outage, Instant)>>,
}

impl Declared {
    /// Begins, changes or ends it.
    pub fn set(&self, outage: Option<Outage>, now: Instant) {
        let mut declared = self.outage.lock();
        let since = declared.map_or(now, |(_, since)| since);
        *declared = outage.map(|outage| (outage, since));
        self.is_on.store(outage.is_some(), SeqCst);
    }

    /// Whether there is one.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(SeqCst)
    }

    /// As it is now, and when it was declared. One that a view has shown ends with the first view that doesn't.
    pub fn current(&self, view: &View) -> Option<(Outage, Instant)> {
        match (*self.outage.lock())? {
            (Outage::CutOff | Outage::Leaderless | Outage::Unreached, since) => {
                Some((Outage::seen_in(view)?, since))
            }
            (Outage::Outdone, _) if view.served_better_elsewhere().is_empty() => None,
            lasting => Some(lasting),
        }
    }
}
