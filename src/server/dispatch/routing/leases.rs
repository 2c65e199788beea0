//! Whether a read may be answered here: under the leader's lease, after a quorum has confirmed the leadership, or by a follower
//! that is fresh enough.
//!
//! A lease is checked before the reads of a turn, to avoid useless work, and again afterwards, because only that proves that they
//! were current (Raft thesis §6.4.1). A lease can end in two ways:
//!
//! - It is *revoked* when the leadership is handed over. That is checked after each read, which is then routed again.
//! - It expires while the process stands still. That is checked once per turn, and the connection is then closed. No turn
//!   begins just before the end, so a short turn is not caught by followers that are slow to renew it.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use slotcast_base::id::GroupId;
use slotcast_raft::reads::lease::Lease;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::log::proposer::Proposer;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// The leases that one turn has relied on.
#[derive(Default)]
pub struct Leases {
    leased: SmallVec<Leased, 2>,
}

struct Leased {
    shard: GroupId,
    proposer: Guard<Option<Arc<Proposer>>>,
    /// When the lease was due to end, as of the turn's first use of it.
    until: Instant,
}

impl Leased {
    #[inline]
    fn lease(&self) -> Option<&Lease> {
        self.proposer.as_deref().map(Proposer::lease)
    }

    fn is_valid(&self, now: Instant) -> bool {
        self.lease().is_some_and(|lease| lease.is_valid(now))
    }
}

impl Leases {
    /// Checks that a shard's leadership is confirmed or its lease is valid, and remembers the lease.
    pub fn rely_on(&mut self, turn: &Turn<'_>, session: &Session, shard: &Arc<Shard>) -> Result<(), Refusal> {
        if session.linearizable && !turn.confirmed.has(shard.id) {
            return Err(Refusal::Passing(Obstacle::Lease(shard.clone())));
        }
        if turn.confirmed.has(shard.id) || self.leased.iter().any(|leased| leased.shard == shard.id) {
            return Ok(());
        }
        let proposer = shard.lend_proposer();
        let lease =
            proposer.as_deref().map(Proposer::lease).filter(|lease| lease.admits_reads(Instant::now()));
        let Some(until) = lease.and_then(Lease::until) else {
            return Err(Refusal::Passing(Obstacle::Lease(shard.clone())));
        };
        self.leased.push(Leased { shard: shard.id, proposer, until });
        Ok(())
    }

    /// Whether all leases still hold. If they do after a read, no other leader can have changed what was read.
    pub fn are_valid(&self) -> bool {
        self.leased.iter().all(|leased| leased.is_valid(Instant::now()))
    }

    /// Whether a read of a shard is void, because its lease was revoked or its keys were dropped for a snapshot.
    #[inline]
    pub fn is_revoked(&self, turn: &Turn<'_>, shard: &Shard) -> bool {
        shard.history.was_vacant_since(turn.now)
            || self
                .leased
                .iter()
                .any(|leased| leased.shard == shard.id && leased.lease().is_none_or(Lease::is_revoked))
    }

    /// Whether the turn has taken so long that another leader may have been elected before one of its reads.
    pub fn has_any_expired(&self) -> bool {
        self.leased.iter().any(|leased| {
            let now = Instant::now();
            now >= leased.until && !leased.is_valid(now)
        })
    }
}

/// Whether a follower is fresh enough to be read.
pub fn is_fresh(turn: &Turn<'_>, session: &Session, shard: &Shard) -> bool {
    let live = turn.server.context.config.live();
    let limit = match live.replica_max_staleness {
        // Any copy may be read, but a cache must not be filled from one that is cut off: nobody could tell it.
        Duration::ZERO if session.tracking.on => live.cluster_node_timeout,
        limit => limit,
    };
    let within = |proposer: Arc<Proposer>| match limit {
        // A replica of any age will do, unless it has yet to be filled.
        Duration::ZERO => proposer.group().state().borrow().last_applied > 0,
        limit => proposer.group().is_within(limit, Instant::now()),
    };
    shard.proposer().inspect(|proposer| proposer.group().note_reader()).is_some_and(within)
        && !shard.history.was_vacant_since(turn.now)
}
