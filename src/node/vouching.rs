//! Whether this node can vouch for what caches have been told here.
//!
//! Every copy of a shard tells the caches that were filled from it, or that listen here, of every change it applies. A
//! copy that changes no longer reach cannot: a leader without a quorum, a follower without a leader or far behind it.
//! After the bound that also holds for reads of copies (`replica-max-staleness`) it tells them to drop everything, and
//! goes on doing so until it is up to date again; so nothing a cache holds is older than that for long. The same goes
//! for a copy that the node gives up, and for slots that leave a copy.
//!
//! The standalone port's tracking clients hear of the other shards from mirrors, which are kept running here and held to the same bound.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_shard::Shard;
use slotcast_topology::view::View;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::server::Server;
use crate::server::push::event_sources::ReplicaState;
use crate::server::push::mirrored::want_mirror;
use crate::server::push::source::{Ports, Trackers};
use crate::server::push::staleness::bound;

/// One copy's standing.
#[derive(Debug)]
struct Copy {
    /// It was as new as the leader's then.
    as_of: Instant,
    /// When caches were last told to drop everything; none: it is vouched for.
    told: Option<Instant>,
}

/// What follows from a look at a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// It is vouched for, or caches have been told so lately.
    Nothing,
    /// Caches have to drop everything, for the first time (true) or again.
    Drop(bool),
    /// It is vouched for again.
    Again,
}

impl Copy {
    fn look(&mut self, as_of: Option<Instant>, now: Instant, bound: Duration) -> Verdict {
        self.as_of = as_of.map_or(self.as_of, |as_of| as_of.max(self.as_of));
        if now.saturating_duration_since(self.as_of) <= bound {
            return if self.told.take().is_some() { Verdict::Again } else { Verdict::Nothing };
        }
        match self.told {
            Some(told) if now.saturating_duration_since(told) <= bound => Verdict::Nothing,
            told => {
                self.told = Some(now);
                Verdict::Drop(told.is_none())
            }
        }
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Vouching {
    copies: BTreeMap<GroupId, Copy>,
    /// The shards that were elsewhere, and have not been up to date here since. No cache relies on a replica of these yet.
    awaited: BTreeSet<GroupId>,
    /// The shards whose changes the standalone port's tracking clients need from a mirror.
    mirrors: BTreeMap<GroupId, Copy>,
}

impl Vouching {
    /// Looks at all copies; to be called a few times a second. In single-node mode there is nothing to doubt.
    pub fn look(&mut self, server: &Server) {
        let Some(view) = server.context.view() else { return };
        let trackers = &*server.invalidation;
        let (now, bound) = (Instant::now(), bound(&server.context.config.live()));
        let shards = server.shards.load_full();
        self.copies.retain(|group, _| {
            let is_here = shards.contains_key(group);
            if !is_here {
                info!(
                    "{group}: no replica here any more; caches that relied on it are told to drop everything"
                );
                trackers.source(*group).forget_replica(trackers, || {});
            }
            is_here
        });
        self.awaited.extend(view.topology.shards.keys().filter(|group| !view.keeps_copy(**group)));
        self.awaited.retain(|group| {
            let is_current = shards.get(group).is_some_and(|shard| as_of(shard, now).is_some());
            !is_current && !self.copies.contains_key(group) && view.topology.shards.contains_key(group)
        });
        for (group, shard) in shards.iter().filter(|(group, _)| !self.awaited.contains(group)) {
            let copy = self.copies.entry(*group).or_insert(Copy { as_of: now, told: None });
            let verdict = copy.look(as_of(shard, now), now, bound);
            match verdict {
                Verdict::Drop(true) => warn!(
                    "{group}: for {bound:?} nothing is known of its changes; caches that track keys here are told to drop everything"
                ),
                Verdict::Again => info!("{group}: changes are known again"),
                Verdict::Drop(false) | Verdict::Nothing => {}
            }
            if matches!(verdict, Verdict::Drop(_)) {
                trackers.source(*group).forget_replica(trackers, || {});
            }
        }
        self.look_at_mirrors(server, &view, now, bound);
        tell_announcers(server, &view, now, bound);
        trackers.tend_sources(now);
        trackers.forget_moved();
    }

    fn look_at_mirrors(&mut self, server: &Server, view: &View, now: Instant, bound: Duration) {
        let trackers = &*server.invalidation;
        let mut before = std::mem::take(&mut self.mirrors);
        if !trackers.has_standalone() {
            return;
        }
        for group in view.topology.shards.keys() {
            want_mirror(server, *group);
            let source = trackers.source(*group);
            let mut mirror = before.remove(group).unwrap_or(Copy { as_of: now, told: None });
            if self.copies.contains_key(group) && !source.is_mirrored() {
                continue;
            }
            let verdict = mirror.look(source.as_of(now), now, bound);
            match verdict {
                Verdict::Drop(true) => warn!(
                    "{group}: for {bound:?} its mirror has learnt nothing; caches that track keys here are told to drop everything"
                ),
                Verdict::Again => info!("{group}: its mirror is up to date again"),
                Verdict::Drop(false) | Verdict::Nothing => {}
            }
            if matches!(verdict, Verdict::Drop(_)) {
                trackers.forget_shard(*group, Ports::Standalone);
            }
            self.mirrors.insert(*group, mirror);
        }
    }
}

/// Lets the replicas that have caught up take over their shards' keyspace notifications, and tells the other nodes.
fn tell_announcers(server: &Server, view: &View, now: Instant, bound: Duration) {
    let shards = server.shards.load();
    let is_current = |replica: &&Arc<Shard>| {
        as_of(replica, now).is_some_and(|as_of| now.saturating_duration_since(as_of) <= bound)
    };
    let states = view.topology.shards.iter().map(|(group, shard)| {
        let current = shards.get(group).filter(is_current).map(|replica| replica.history.applied());
        (*group, ReplicaState { stays: shard.copies.contains_key(&view.me), current })
    });
    let announcers = server.publisher.event_sources.follow(&states.collect());
    server.publisher.subscribers().interest().set_announcers(announcers);
}

/// When a copy was as new as its leader's; none: never as far as it knows.
fn as_of(shard: &Shard, now: Instant) -> Option<Instant> {
    let proposer = shard.proposer()?;
    if proposer.lease().is_valid(now) { Some(now) } else { proposer.group().as_of() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_are_told_when_the_bound_is_over_and_again_while_it_lasts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut copy = Copy { as_of: start, told: None };
        let mut look =
            |as_of: Option<u64>, now| copy.look(as_of.map(at), at(now), Duration::from_millis(100));
        assert_eq!(look(Some(90), 100), Verdict::Nothing);
        assert_eq!(look(Some(50), 190), Verdict::Nothing, "what was known stays known");
        assert_eq!(look(None, 191), Verdict::Drop(true));
        assert_eq!(look(None, 291), Verdict::Nothing);
        assert_eq!(look(Some(120), 292), Verdict::Drop(false), "who has begun to listen meanwhile");
        assert_eq!(look(Some(290), 300), Verdict::Again);
        assert_eq!(look(Some(300), 310), Verdict::Nothing);
        assert_eq!(look(None, 500), Verdict::Drop(true));
    }
}
