//! Whether an allocation fits under the limits of all nodes that hold a shard: now, after evictions, or never.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::id::GroupId;
use slotcast_command::allocation::{Allocation, SMALL_ALLOCATION};

use crate::server::Server;
use crate::server::memory::budget::{Fill, REPORTS_FOLLOW, Replicas};
use crate::server::memory::persistent;
use crate::server::memory::policy::policy;

/// An allocation must leave this part of the limit free. Eviction begins below the limit, and would take the new value itself.
const SPARE_PART: u64 = 64;

/// The worst of several is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    Now,
    /// That depends on admitted writes which have yet to execute.
    Undecided,
    /// When so many bytes are evicted.
    AfterEvicting(u64),
    /// Not under a limit that may be about to rise.
    Outdated,
    Never,
}

impl Server {
    /// Waits for no slot's lock, so a script may ask.
    #[cold]
    pub(crate) fn fit(&self, shard: GroupId, Allocation { bytes, held }: Allocation) -> Fit {
        let (budget, live) = (&self.budget, self.context.config.live());
        let (shards, view, peers) = (self.shards.load(), self.context.view(), budget.peers.load());
        let replicas = Replicas { shards: &shards, view: view.as_deref(), budget };
        let imports = shards.get(&shard).is_some_and(|shard| shard.keyspace.import.is_active());
        let (policy, charged) = (policy(live.maxmemory_policy).filter(|_| !imports), budget.charged());
        let fit = |fill: Fill<'_>| {
            let end = fill.used.saturating_add(bytes);
            let ceiling = fill.limit - policy.map_or(0, |_| fill.limit / SPARE_PART);
            let staying = || match policy.filter(|policy| replicas.can_evict(fill, *policy)) {
                Some(policy) if policy.volatile => persistent_bytes(replicas, fill).max(held),
                Some(_) => held,
                None => fill.used,
            };
            let may_be_outdated = budget.is_provisional.load(Relaxed)
                || fill.peer.is_some()
                    && self.context.clock.now() < budget.configured.load(Relaxed) + REPORTS_FOLLOW;
            let limit = policy.and(fill.pressure.hard_limit(fill.limit)).unwrap_or(fill.limit);
            match bytes > SMALL_ALLOCATION && end > ceiling && staying().saturating_add(bytes) > ceiling {
                true if may_be_outdated => Fit::Outdated,
                true => Fit::Never,
                false if end > limit => Fit::AfterEvicting(end - limit),
                false if end.saturating_add(charged) > limit => Fit::Undecided,
                false => Fit::Now,
            }
        };
        let fills = replicas.fills(live.maxmemory, &peers).filter(|fill| fill.holds(shard));
        fills.map(fit).max().unwrap_or(Fit::Now)
    }
}

/// About the bytes of a node's keys without a deadline, as far as this node has them too.
fn persistent_bytes(replicas: Replicas<'_>, fill: Fill<'_>) -> u64 {
    let shards = replicas.shards.values().filter(|shard| fill.holds(shard.id));
    shards.map(|shard| fill.measure(shard.id).to_peer(persistent::persistent_bytes(&shard.keyspace))).sum()
}
