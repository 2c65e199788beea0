//! Leaders that have lost their majority. Raft lets them keep the title, and the view still routes to them, but they serve nobody.

use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::context::Context;

/// A follower hears from a leader with a lease more often than this.
const LATELY: Duration = Duration::from_secs(1);

impl Context {
    /// Whether the leader that the view names has no majority behind it at this moment, as in every handover.
    pub fn lacks_majority(&self, view: &View, shard: GroupId, now: Instant) -> bool {
        let groups = self.groups.load();
        let group = groups.get(&shard);
        match view.leader(shard) {
            None => false,
            Some(leader) if leader == view.me => group.is_none_or(|group| !group.lease().is_valid(now)),
            Some(leader) if view.denies_leading(leader, shard) => true,
            Some(_) => !view.reaches_quorum(shard) && group.is_none_or(|group| group.headless_for() > LATELY),
        }
    }

    /// Whether a shard has no leader, or one that has been without a majority for longer than a failover takes.
    pub fn is_leaderless(&self, view: &View, shard: GroupId) -> bool {
        view.leader(shard).is_none()
            || self.observations.lost_majorities.load().contains(&shard)
                && self.lacks_majority(view, shard, Instant::now())
    }
}
