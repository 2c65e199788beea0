//! Making room: what a write meets when memory is short (`maxmemory`), and what happens when less of it is allowed.

use std::cmp::Reverse;
use std::sync::Arc;

use slotcast_wire::args::Args;

use crate::command::error::CommandError;
use crate::command::needs::needs;
use crate::command::script::allows_oom;
use crate::command::spec::{Command, Flags};
use crate::config::setting::{EvictionPolicy, Live};
use crate::keyspace::effect::Nobody;
use crate::keyspace::eviction::{First, Policy};
use crate::keyspace::locked::Locked;
use crate::keyspace::record::Record;
use crate::keyspace::uses::Counting;
use crate::keyspace::value::ValueRef;
use crate::server::Server;
use crate::server::dispatch::Dispatch;
use crate::shard::Shard;
use crate::shard::memory::Pressure;

/// A little more room is made than is needed, at most so many bytes and this part of the limit: the next writes of a
/// pipeline then fit into one log entry instead of waiting for an eviction each.
const HEADROOM: u64 = 64 << 10;
/// See [`HEADROOM`].
const HEADROOM_PART: u64 = 128;

/// Keys that go before one write; the next write lets more go if that was not enough.
const BEFORE_A_WRITE: usize = 64;
/// Keys of a shard that go at once without a write: some milliseconds' work.
const AT_ONCE: usize = 1000;

/// A shard takes more than its share.
pub(super) struct Short {
    used: u64,
    limit: u64,
}

impl Server {
    /// Whether a shard that is about to grow by `planned` bytes stays within its share. A single node's databases share
    /// all there is.
    fn room_for(&self, shard: &Shard, planned: usize) -> Result<(), Short> {
        let Some(limit) = self.context.memory_share() else { return Ok(()) };
        let used = match self.context.cluster {
            Some(_) => shard.keyspace.usage().bytes.max(0) as u64,
            None => self.context.used_memory(),
        };
        if used + planned as u64 <= limit { Ok(()) } else { Err(Short { used, limit }) }
    }

    fn make_room(&self, shard: &Shard, most: usize) -> Result<(), CommandError> {
        let Err(Short { used, limit }) = self.room_for(shard, 0) else { return Ok(()) };
        let live = self.context.config.live();
        let used = used + (limit / HEADROOM_PART).min(HEADROOM);
        let (policy, samples) = (policy(live.maxmemory_policy), live.maxmemory_samples);
        let pressure = Pressure { limit, used, policy, samples, most };
        if self.context.cluster.is_some() {
            return shard.relieve(&pressure).map_err(|_| CommandError::OUT_OF_MEMORY);
        }
        // The database that takes most gives first.
        let shards = self.shards.load();
        let mut databases: Vec<_> = shards.values().flat_map(Shard::databases).collect();
        databases.sort_by_key(|database| Reverse(database.keyspace.usage().bytes));
        let is_relieved = databases.iter().any(|database| database.relieve(&pressure).is_ok());
        if is_relieved { Ok(()) } else { Err(CommandError::OUT_OF_MEMORY) }
    }

    /// Lets keys of the shards that this node leads go if they take more than they may, without waiting for a write;
    /// whether some still do.
    pub fn relieve(&self) -> bool {
        let shards = self.shards.load_full();
        let led = shards.iter().filter(|(group, _)| self.context.leads(**group)).map(|(_, shard)| shard);
        led.fold(false, |short, shard| {
            let is_short = self.room_for(shard, 0).is_err();
            short | (is_short && self.make_room(shard, AT_ONCE).is_ok())
        })
    }

    /// Has keys remember of their uses what `maxmemory-policy` looks at, from now on and whenever it changes. To be called
    /// again when there are further shards.
    pub fn count_uses(&self) {
        let counting = counting(&self.context.config.live());
        let keyspaces = self.context.keyspaces.load();
        let databases = keyspaces.values().flat_map(|keyspace| keyspace.databases());
        databases.for_each(|keyspace| keyspace.uses.count(counting));
    }

    /// Follows CONFIG SET.
    pub fn follow_memory_settings(self: &Arc<Self>) {
        self.count_uses();
        let (keyspaces, memory_changed) = (self.context.keyspaces.clone(), self.memory_changed.clone());
        self.context.config.on_change(move |live| {
            let keyspaces = keyspaces.load();
            let databases = keyspaces.values().flat_map(|keyspace| keyspace.databases());
            databases.for_each(|keyspace| keyspace.uses.count(counting(live)));
            memory_changed.notify_one();
        });
    }
}

impl Dispatch<'_> {
    /// Whether a request may take memory that isn't there.
    pub(super) fn may_grow(&self, shard: &Shard, command: &Command, args: Args<'_>) -> bool {
        command.flags.has(Flags::DENYOOM)
            || command.runs_scripts()
                && !(self.room_for(shard, 0).is_err() && allows_oom(&shard.keyspace, command, args))
    }

    /// Whether a shard that is about to grow by `planned` bytes stays within its share.
    pub(super) fn room_for(&self, shard: &Shard, planned: usize) -> Result<(), Short> {
        if self.limits_memory { self.server.room_for(shard, planned) } else { Ok(()) }
    }

    /// Whether a string that a request makes longer in place stays within `proto-max-bulk-len`. Asked here and not where the
    /// entry is applied: nodes may be configured differently, and their copies must be equal.
    pub(super) fn keeps_short(
        &self,
        shard: &Shard,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        let Some(within) = command.grows else { return Ok(()) };
        let Ok(needs) = needs(command, args) else { return Ok(()) };
        let limit = usize::try_from(self.server.context.config.live().proto_max_bulk_len);
        let keys = Locked::new(&shard.keyspace, &needs, self.now, 0, &Nobody);
        let length = match keys.peek(args.at(1)).map(Record::value) {
            None => 0,
            Some(ValueRef::Bytes(value)) => value.len(),
            // It is refused for that.
            Some(ValueRef::Collection(_)) => return Ok(()),
        };
        within(args, length, limit.unwrap_or(usize::MAX))
    }

    /// Lets keys go if memory is short, before a write.
    pub(super) fn make_room(&self, shard: &Shard) -> Result<(), CommandError> {
        if self.limits_memory { self.server.make_room(shard, BEFORE_A_WRITE) } else { Ok(()) }
    }
}

fn policy(configured: EvictionPolicy) -> Option<Policy> {
    let (volatile, first) = match configured {
        EvictionPolicy::NoEviction => return None,
        EvictionPolicy::AllKeysLru => (false, First::LeastRecent),
        EvictionPolicy::AllKeysLfu => (false, First::LeastFrequent),
        EvictionPolicy::AllKeysRandom => (false, First::Random),
        EvictionPolicy::VolatileLru => (true, First::LeastRecent),
        EvictionPolicy::VolatileLfu => (true, First::LeastFrequent),
        EvictionPolicy::VolatileRandom => (true, First::Random),
        EvictionPolicy::VolatileTtl => (true, First::Soonest),
    };
    Some(Policy { volatile, first })
}

fn counting(live: &Live) -> Counting {
    match policy(live.maxmemory_policy) {
        Some(Policy { first: First::LeastFrequent, .. }) => {
            Counting::Frequency { log_factor: live.lfu_log_factor, decay: live.lfu_decay_time }
        }
        _ => Counting::Recency,
    }
}
