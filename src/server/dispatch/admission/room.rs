//! What a write meets when memory is short: it goes on, waits for evictions, or is refused. It never evicts itself.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_command::error::CommandError;
use slotcast_command::script::source::Script;
use slotcast_command::spec::Command;
use slotcast_config::setting::{EvictionPolicy, Live};
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::reclaim::write_behind::{QUEUES, is_queue, queue_number};
use slotcast_shard::Shard;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::Server;
use crate::server::dispatch::step::Obstacle;
use crate::server::dispatch::turn::Turn;
use crate::server::memory::budget::{Fill, Peer, REPORTS_FOLLOW, Replicas};
use crate::server::memory::policy::policy;

/// A write-behind queue takes no more writes beyond this part of `maxmemory`: one name's queues leave half of it to the cache.
const QUEUE_PART: u64 = 2 * QUEUES as u64;

const QUEUE_FULL: CommandError = CommandError::text(
    "OOM write-behind queue is full: it takes its share of 'maxmemory' until a worker has stored what waits.",
);

/// Why a write cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// Keys are being evicted: it waits.
    Passing,
    /// None can be: it is refused.
    Lasting,
}

/// The memory settings that a turn goes by.
pub struct MemoryLimit {
    is_on: bool,
    maxmemory: u64,
    maxmemory_policy: EvictionPolicy,
}

impl MemoryLimit {
    #[inline]
    pub fn new(server: &Server, live: &Live) -> Self {
        Self {
            is_on: server.limits_memory(live),
            maxmemory: live.maxmemory,
            maxmemory_policy: live.maxmemory_policy,
        }
    }

    /// Whether `maxmemory` is set, here or on a node with which this one shares a shard.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// The most bytes that evictions could free.
    pub fn evictable(&self) -> u64 {
        if self.maxmemory_policy == EvictionPolicy::NoEviction { 0 } else { self.maxmemory }
    }

    /// The [room](MemoryLimit::room) for a write; `None` if the write is refused.
    #[inline]
    pub fn present_room(&self, turn: &Turn<'_>, shard: &Shard) -> Result<Option<u64>, Obstacle> {
        match self.room(turn, shard) {
            Ok(room) => Ok(Some(room)),
            Err(Shortage::Passing) => Err(Obstacle::Room),
            Err(Shortage::Lasting) => confirm_shortage(turn, shard),
        }
    }

    /// Bytes by which a shard may grow before writes have to wait, or are refused.
    #[inline]
    pub fn room(&self, turn: &Turn<'_>, shard: &Shard) -> Result<u64, Shortage> {
        match (self.is_on, &turn.view) {
            (false, _) => Ok(u64::MAX),
            // The leader admits a relayed write. A replica here may have stopped at a moment when it was full.
            (true, _) if shard.outbound.is_relayed => Ok(u64::MAX),
            (true, None) => self.room_beside(turn, shard, &[]),
            (true, Some(_)) => self.room_beside(turn, shard, &turn.server.budget.peers.load()),
        }
    }

    fn room_beside(&self, turn: &Turn<'_>, shard: &Shard, peers: &[Peer]) -> Result<u64, Shortage> {
        let budget = &turn.server.budget;
        let is_importing = shard.keyspace.import.is_active();
        // An import evicts nothing, so there is nothing to wait for.
        let policy = policy(self.maxmemory_policy).filter(|_| !is_importing);
        let replicas = Replicas { shards: turn.shards, view: turn.view.as_deref(), budget };
        let mut room = u64::MAX;
        for fill in replicas.fills(self.maxmemory, peers).filter(|fill| fill.holds(shard.id)) {
            let fill = if is_importing { self.with_evictable_margin(turn, fill) } else { fill };
            let is_full = fill.to_evict() > 0;
            let evicts = is_full && policy.is_some_and(|policy| replicas.can_evict(fill, policy));
            if evicts {
                budget.wake();
            }
            let (limit, shortage) = match fill.pressure.hard_limit(fill.limit).filter(|_| evicts || !is_full)
            {
                Some(hard) if policy.is_some() => (hard, Shortage::Passing),
                _ if fill.peer.is_some() && turn.now < budget.configured.load(Relaxed) + REPORTS_FOLLOW => {
                    (fill.limit, Shortage::Passing)
                }
                _ if is_full && budget.is_provisional.load(Relaxed) => (fill.limit, Shortage::Passing),
                _ => (fill.limit, Shortage::Lasting),
            };
            let left = limit.checked_sub(fill.used).ok_or(shortage)?;
            room = room.min(fill.measure(shard.id).to_own(left));
        }
        Ok(room)
    }

    /// Takes an import's margin away if the keys that a `volatile-*` policy spares would fill `maxmemory` by themselves.
    #[cold]
    fn with_evictable_margin<'a>(&self, turn: &Turn<'_>, fill: Fill<'a>) -> Fill<'a> {
        let maxmemory = fill.peer.map_or(self.maxmemory, |peer| peer.limit);
        if fill.used <= maxmemory || !policy(self.maxmemory_policy).is_some_and(|policy| policy.volatile) {
            return fill;
        }
        let shards = turn.shards.values().map(|shard| &shard.keyspace);
        let persistent = fill.used as f64 * turn.server.budget.persistent.of(shards, turn.now);
        if persistent as u64 > maxmemory { Fill { limit: maxmemory, ..fill } } else { fill }
    }

    /// Whether the write-behind queues that a script names may grow. They cannot be evicted, and would push all other keys out.
    /// Asked before the script runs, so that it is refused as a whole; the workers' scripts allow OOM, and go on.
    #[inline]
    pub fn keeps_queues_short(
        &self,
        shard: &Shard,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        if !command.runs_scripts() || self.maxmemory == 0 || policy(self.maxmemory_policy).is_none() {
            return Ok(());
        }
        let is_full = |key: &[u8]| {
            let is_long =
                |queue: &Record| queue.memory() as u64 > self.maxmemory / QUEUE_PART && is_queue(queue);
            shard.lock(&Needs::Slot(slot_of(key)), 0).peek(key).is_some_and(is_long)
        };
        let positions = command.key_positions(args).unwrap_or_default();
        let mut keys = positions.iter().map(|position| args.at(*position as usize));
        let is_refused = keys.any(|key| queue_number(key).is_some() && is_full(key))
            && Script::of(command, args, &mut shard.lock(&Needs::Nothing, 0))
                .is_ok_and(|script| !script.allows_oom());
        if is_refused { Err(QUEUE_FULL) } else { Ok(()) }
    }
}

/// A follower's replica may still hold keys that the leader has deleted, so it refuses a write only once it is up to date.
#[cold]
fn confirm_shortage(turn: &Turn<'_>, shard: &Shard) -> Result<Option<u64>, Obstacle> {
    let follows = turn.is_standalone() && turn.view.as_ref().is_some_and(|view| !view.serves(shard.id));
    match turn.shards.get(&shard.id).filter(|_| follows) {
        Some(replica) if !turn.confirmed.has(shard.id) => Err(Obstacle::Lease(replica.clone())),
        _ => Ok(None),
    }
}
