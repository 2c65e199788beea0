//! What a write meets when memory is short: it goes on, waits for evictions, or is refused. It never evicts itself.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::script::source::Script;
use slotcast_command::spec::{Command, Flags, GrowFn, KeySpec, Run};
use slotcast_config::setting::Live;
use slotcast_config::sizing;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::reclaim::write_behind::{QUEUES, is_queue, queue_number};
use slotcast_keyspace::types::value::ValueRef;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::Server;
use crate::server::dispatch::Dispatch;
use crate::server::memory::budget::{Fill, Peer, REPORTS_FOLLOW, Replicas};
use crate::server::memory::policy::policy;

/// A write that waits for room looks again after so long, if nobody wakes it: the wake-up may have come just before it waited.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// A write-behind queue takes no more writes beyond this part of `maxmemory`: one name's queues leave half of it to the cache.
const QUEUE_PART: u64 = 2 * QUEUES as u64;

/// The most that a byte of a payload for RESTORE can stand for: LZF repeats 264 bytes with three.
const MOST_COMPRESSION: u64 = 88;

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

impl Server {
    /// Whether any limit of memory holds here: this node's own, or another's.
    pub fn limits_memory(&self, live: &Live) -> bool {
        live.maxmemory > 0 || self.context.cluster.is_some() && !self.budget.peers.load().is_empty()
    }

    /// Waits until there may be room again.
    pub(crate) async fn room_changed(&self) {
        let _ = tokio::time::timeout(LOOK_AGAIN, self.budget.freed.notified()).await;
    }

    /// Follows CONFIG SET. To be called before clients are served.
    pub fn follow_memory_settings(&self) {
        let changed = self.budget.changed.clone();
        let (configured, clock) = (self.budget.configured.clone(), self.context.clock);
        let machine_limit = sizing::machine_limit(&self.context.config.startup);
        let import_limit = self.budget.import_limit.clone();
        import_limit.store(self.context.config.import_limit(), Relaxed);
        self.context.config.on_change(move |live| {
            import_limit.store(sizing::import_limit(live, machine_limit), Relaxed);
            configured.store(clock.now(), Relaxed);
            changed.notify_one();
        });
    }
}

impl Dispatch<'_> {
    /// Whether a request may take memory that isn't there.
    pub(crate) fn may_grow(&self, shard: &Shard, command: &Command, args: Args<'_>) -> bool {
        let is_short = || self.room(shard).is_err() || self.admit_to_disk(shard, &[]).is_err();
        if matches!(command.run, Run::Import) && is_short() {
            return self.import_needs_room(command, args);
        }
        // One that runs once is asked at each call instead.
        let is_logged = command.runs_scripts() && command.is_write() && !self.runs_scripts_once();
        let allows_oom = || {
            Script::of(command, args, &mut shard.lock(&Needs::Nothing, 0))
                .is_ok_and(|script| script.allows_oom())
        };
        command.flags.has(Flags::DENYOOM) || is_logged && !(is_short() && allows_oom())
    }

    /// Whether admitting a request may lock its slots, to measure what its keys hold.
    pub(crate) fn locks_to_admit(&self, (command, args): Resolved<'_>) -> bool {
        let is_measured = || match command.runs_scripts() {
            true => args.iter().any(|word| queue_number(word).is_some()),
            false => command.may_allocate() || command.keys.iter().any(is_source),
        };
        let is_limited = self.limits_memory || self.server.limited_disk().is_some();
        command.is_write() && (command.grows.is_some() || is_limited && is_measured())
    }

    /// Bytes by which a shard may grow before writes have to wait, or are refused.
    #[inline]
    pub(crate) fn room(&self, shard: &Shard) -> Result<u64, Shortage> {
        match (self.limits_memory, &self.view) {
            (false, _) => Ok(u64::MAX),
            (true, None) => self.room_beside(shard, &[]),
            (true, Some(_)) => self.room_beside(shard, &self.server.budget.peers.load()),
        }
    }

    fn room_beside(&self, shard: &Shard, peers: &[Peer]) -> Result<u64, Shortage> {
        let budget = &self.server.budget;
        let is_importing = shard.keyspace.import.is_active();
        // An import evicts nothing, so there is nothing to wait for.
        let policy = policy(self.maxmemory_policy).filter(|_| !is_importing);
        let replicas = Replicas { shards: self.shards, view: self.view.as_deref(), budget };
        let mut room = u64::MAX;
        for fill in replicas.fills(self.maxmemory, peers).filter(|fill| fill.holds(shard.id)) {
            let fill = if is_importing { self.with_evictable_margin(fill) } else { fill };
            let is_full = fill.to_evict() > 0;
            let evicts = is_full && policy.is_some_and(|policy| replicas.can_evict(fill, policy));
            if evicts {
                budget.wake();
            }
            let (limit, shortage) = match fill.pressure.hard_limit(fill.limit).filter(|_| evicts || !is_full)
            {
                Some(hard) if policy.is_some() => (hard, Shortage::Passing),
                _ if fill.peer.is_some() && self.now < budget.configured.load(Relaxed) + REPORTS_FOLLOW => {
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
    fn with_evictable_margin<'a>(&self, fill: Fill<'a>) -> Fill<'a> {
        let maxmemory = fill.peer.map_or(self.maxmemory, |peer| peer.limit);
        if fill.used <= maxmemory || !policy(self.maxmemory_policy).is_some_and(|policy| policy.volatile) {
            return fill;
        }
        let shards = self.shards.values().map(|shard| &shard.keyspace);
        let persistent = fill.used as f64 * self.server.budget.persistent.of(shards, self.now);
        if persistent as u64 > maxmemory { Fill { limit: maxmemory, ..fill } } else { fill }
    }

    /// Whether the write-behind queues that a script names may grow. They cannot be evicted, and would push all other keys out.
    /// Asked before the script runs, so that it is refused as a whole; the workers' scripts allow OOM, and go on.
    #[inline]
    pub(crate) fn keeps_queues_short(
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

    /// The most that a write can take beyond its own bytes, which is noted for the requests behind it in its batch.
    ///
    /// It is refused if it would make a string longer than `proto-max-bulk-len`. That is asked here and not where the entry is
    /// applied: nodes may be configured differently, and their replicas must be equal.
    #[inline]
    pub(crate) fn growth(
        &mut self,
        shard: &Shard,
        (command, args): Resolved<'_>,
    ) -> Result<u64, CommandError> {
        let is_charged = self.limits_memory && self.view.is_some();
        let (key, growth) = match command.grows {
            Some(within) => (1, self.lengthening(shard, within, args)?),
            None if !is_charged => return Ok(0),
            None if command.keys.iter().any(is_source) => self.copied(shard, (command, args)),
            None if command.name.starts_with("restore") => (1, args.at(3).len() as u64 * MOST_COMPRESSION),
            None => {
                self.intake.values += args.iter().map(<[u8]>::len).sum::<usize>() as u64;
                return Ok(0);
            }
        };
        if is_charged && growth > 0 {
            let grown = self.intake.grown.entry(args.at(key).into()).or_default();
            *grown = growth.max(*grown);
        }
        Ok(growth)
    }

    /// What a write that [amplifies] adds to the next snapshot, about.
    pub(crate) fn amplified(&self, shard: &Shard, (command, args): Resolved<'_>) -> u64 {
        match command.grows {
            Some(within) => self.lengthening(shard, within, args).unwrap_or(0),
            None => self.copied(shard, (command, args)).1,
        }
    }

    fn lengthening(&self, shard: &Shard, within: GrowFn, args: Args<'_>) -> Result<u64, CommandError> {
        let (key, limit) =
            (args.at(1), usize::try_from(self.server.context.config.live().proto_max_bulk_len));
        let keys = Locked::new(
            &shard.keyspace,
            &Needs::Slot(slot_of(key)),
            shard.stamp.for_read(self.now),
            0,
            &Nobody,
        );
        let length = match keys.peek(key).map(Record::value) {
            None => 0,
            Some(ValueRef::Bytes(value)) => value.len(),
            // It is refused for that.
            Some(ValueRef::Collection(_)) => return Ok(0),
        };
        let end = match within(args, length, limit.unwrap_or(usize::MAX)) {
            // It may be that long already, which only the leader knows, and the leader asks again.
            Err(error) if error == CommandError::STRING_TOO_LONG && shard.outbound.is_relayed => {
                return Ok(0);
            }
            end => end?,
        };
        Ok(end.saturating_sub(length + args.iter().map(<[u8]>::len).sum::<usize>()) as u64)
    }

    /// Of COPY, BITOP and the commands that store a result: the position of the destination, and the size of the sources.
    fn copied(&self, shard: &Shard, (command, args): Resolved<'_>) -> (usize, u64) {
        let positions = command.key_positions(args).unwrap_or_default();
        let split =
            if is_source(&command.keys[0]) { positions.split_last() } else { positions.split_first() };
        let Some((destination, sources)) = split else { return (1, 0) };
        let size = |position: &u32| {
            let key = args.at(*position as usize);
            let stored = shard.lock(&Needs::Slot(slot_of(key)), 0).peek(key).map_or(0, Record::memory);
            (stored as u64).saturating_add(self.intake.grown.get(key).copied().unwrap_or(0))
        };
        (*destination as usize, sources.iter().map(size).fold(self.intake.values, u64::saturating_add))
    }
}

/// Whether a short request may store much, as SETRANGE and COPY do.
pub(crate) fn amplifies(command: &Command) -> bool {
    command.grows.is_some() || command.flags.has(Flags::DENYOOM) && command.keys.iter().any(is_source)
}

/// Whether a write only reads these keys.
fn is_source(keys: &KeySpec) -> bool {
    keys.flags.starts_with("RO")
}
