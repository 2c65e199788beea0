//! The figures INFO prints, collected at one go. They are read one after another, so together they are no one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::metrics::calls::Sums;
use slotcast_base::metrics::cross_shard;
use slotcast_base::platform;
use slotcast_base::platform::figures::Vitals;
use slotcast_config::setting::{Choice, Live, Startup};
use slotcast_config::sizing;
use slotcast_keyspace::journal::queue::Sizes;
use slotcast_keyspace::memory::discard::{Discarded, discarded};
use slotcast_topology::PortKind;
use slotcast_topology::health::import::Progress;
use slotcast_wire::slot::SLOTS;

use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::entry::names;
use crate::info::memory::{Part, Scripts, parts, ratio};
use crate::pubsub::registry::Kind;
use crate::shared::allocator::Allocator;
use crate::shared::clients::Profile;
use crate::shared::copies::{Followed, Replicas};
use crate::shared::saves::Status;
use crate::state::tracking::Tracking;

/// How long INFO waits for a slot that is locked.
const SLOT_PATIENCE: Duration = Duration::from_millis(1);

/// See the module. Sizes in bytes.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)] // INFO's names, in `sections`, explain them
pub struct Facts {
    pub clustered: bool,
    pub region: String,
    pub zone: String,
    pub waits: Option<String>,
    pub vitals: Vitals,
    pub run_id: String,
    pub port: u16,
    pub now_micros: u64,
    pub uptime_seconds: u64,
    pub hz: u32,
    pub clients: usize,
    pub blocked_clients: usize,
    pub tracking_clients: usize,
    pub pubsub_clients: usize,
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
    pub tracked_keys: usize,
    pub tracked_items: usize,
    pub tracked_prefixes: usize,
    pub max_clients: usize,
    pub memory: u64,
    pub memory_peak: u64,
    pub startup_memory: u64,
    pub memory_parts: Vec<Part>,
    pub allocator: Allocator,
    pub scripts: Scripts,
    pub freed: Discarded,
    /// Requests, bytes read and bytes written a second.
    pub rates: [f64; 3],
    pub client_memory: u64,
    pub evicted_clients: u64,
    pub event_loop: slotcast_event_loop::Figures,
    /// The processor time of each serial stage, if that is measured.
    pub stages: Vec<(String, std::time::Duration)>,
    pub chores: Vec<(&'static str, Duration)>,
    pub max_memory: u64,
    /// The limit during an import, and the bytes of keys that the machine bears; 0: none, or unknown.
    pub import_limit: u64,
    pub machine_limit: u64,
    pub policy: &'static str,
    /// Of each database that has any: keys, and how many of them expire.
    pub keys: BTreeMap<u32, (u64, u64)>,
    pub replicas: Replicas,
    /// Of a replica: its master.
    pub followed: Option<Followed>,
    /// Into the replicas here.
    pub import: Option<Progress>,
    pub is_import_full: bool,
    pub has_no_replica: bool,
    /// The slots of the shards with a replica here.
    pub replica_slots: usize,
    pub connections: u64,
    pub rejected_connections: u64,
    pub commands: u64,
    pub hits: u64,
    pub misses: u64,
    pub input: u64,
    pub output: u64,
    pub expired: u64,
    pub evicted: u64,
    pub defrag_hits: u64,
    pub defrag_misses: u64,
    pub defrag_key_hits: u64,
    pub defrag_key_misses: u64,
    pub defrag_millis: u64,
    pub defrag_current_millis: u64,
    pub defrag_effort: u64,
    pub early_fills: u64,
    pub cross_shard: cross_shard::Figures,
    pub request_waits: u64,
    pub error_replies: u64,
    pub output_limit_disconnections: u64,
    pub dropped_messages: u64,
    pub saves: Status,
    pub rewrites: Status,
    /// `None`: `appendonly no`.
    pub journal: Option<Sizes>,
    pub is_journal_failing: bool,
    pub errors: Vec<(Box<str>, u64)>,
    /// Commands that were called, if they are asked for.
    pub calls: Vec<(&'static str, Sums)>,
}

impl Facts {
    /// Collects all but those of connections; `port` is the one the asking connection came in by, and `kind` says which that is.
    pub fn gather(context: &Context, port: u16, kind: PortKind) -> Self {
        let live = context.config.live();
        let now_micros = context.clock.machine_micros();
        Self {
            clustered: context.shows_cluster(kind),
            region: context.config.startup.cluster_region.clone(),
            zone: live.announce.zone(),
            waits: context.view().and_then(|view| view.waits.clone()),
            vitals: platform::vitals(),
            run_id: context.run_id.to_string(),
            port,
            now_micros,
            uptime_seconds: context.clock.now().saturating_sub(context.started) / 1000,
            scripts: Scripts::of(context),
            freed: discarded(),
            replicas: context.replicas_shown_at(kind),
            followed: context.followed(kind),
            is_import_full: context.import_watch.is_full(context.clock.now()),
            import: Progress::of_all(context.imports().into_values()),
            has_no_replica: context.keyspaces.load().is_empty(),
            replica_slots: context.view().map_or(SLOTS, |view| view.kept_slots()),
            saves: context.saves.status().on_machine(&context.clock),
            rewrites: context.rewrites.status().on_machine(&context.clock),
            journal: context.journal().map(|journal| journal.sizes()),
            is_journal_failing: context.journal().is_some_and(|journal| journal.failure().is_some()),
            errors: context.metrics.errors.counts(),
            ..Self::default()
        }
        .with_settings(&context.config.startup, &live)
        .with_keys(context, kind)
        .with_counters(context)
    }

    /// With the other nodes as one client reaches them.
    pub fn with_naming(mut self, naming: Naming) -> Self {
        let replicas = self.replicas.nodes.iter_mut().map(|replica| &mut replica.host);
        for host in replicas.chain(self.followed.as_mut().map(|followed| &mut followed.host)) {
            *host = naming.reachable(host);
        }
        self
    }

    /// What the node has allocated besides keys and values, as far as it is counted.
    pub fn overhead(&self) -> u64 {
        let parts = self.memory_parts.iter().filter(|part| part.is_overhead).map(|part| part.bytes);
        parts.sum::<u64>() + self.scripts.script_bytes + self.scripts.function_bytes
    }

    /// Bytes that wait to be written to the append-only log.
    pub fn journal_buffer(&self) -> u64 {
        self.journal.map_or(0, |sizes| sizes.buffered)
    }

    /// The share of keys and values in what has been allocated since the start, in percent.
    pub fn dataset_percentage(&self) -> f64 {
        100.0 * ratio(self.memory, (self.memory + self.overhead()).saturating_sub(self.startup_memory))
    }

    /// With what is known of each command.
    pub fn with_calls(mut self, context: &Context) -> Self {
        let sums = |(number, name)| (name, context.metrics.calls.sums(number));
        let mut calls: Vec<_> = (0..).zip(names()).map(sums).filter(|(_, sums)| !sums.is_empty()).collect();
        calls.sort_by_key(|(name, _)| *name);
        self.calls = calls;
        self
    }

    /// With the connections at one kind of port, or all: added up over the addresses that CLUSTER NODES lists, each counts once.
    pub fn with_connections(mut self, context: &Context, port: Option<PortKind>) -> Self {
        let clients = context.connections(port);
        let count = |is_meant: fn(&Profile) -> bool| {
            clients.iter().filter(|client| is_meant(&client.profile.lock())).count()
        };
        self.clients = clients.len();
        (self.pubsub_clients, self.blocked_clients) = (count(Profile::is_subscriber), count(Profile::waits));
        [self.channels, self.patterns, self.shard_channels] =
            [Kind::Channel, Kind::Pattern, Kind::Shard].map(|kind| context.subscribers.count(kind, port));
        let modes = clients.iter().map(|client| client.profile.lock().tracking.clone());
        let modes: Vec<Tracking> = modes.filter(|tracking| tracking.on).collect();
        self.tracking_clients = modes.len();
        let prefixes: BTreeSet<_> = modes.iter().flat_map(|tracking| &tracking.prefixes).collect();
        self.tracked_prefixes = prefixes.len();
        (self.tracked_keys, self.tracked_items) = (context.tracked.len(), context.tracked.items());
        self
    }

    /// With the changes of a single node's keys up to this moment, not as of the last look. A script may hold slots, and may be
    /// who asks: then the last look has to do.
    pub fn with_changes(mut self, context: &Context) -> Self {
        let first = context.keyspaces.load().values().next().filter(|_| context.cluster.is_none()).cloned();
        self.saves.seen =
            first.and_then(|first| first.changes_within(SLOT_PATIENCE)).unwrap_or(self.saves.seen);
        self
    }

    fn with_settings(mut self, startup: &Startup, live: &Live) -> Self {
        self.hz = live.hz;
        self.max_clients = live.maxclients;
        self.max_memory = live.maxmemory;
        let machine_limit = sizing::machine_limit(startup);
        self.import_limit = sizing::import_limit(live, machine_limit);
        self.machine_limit = machine_limit.unwrap_or(0);
        self.policy = live.maxmemory_policy.word();
        self
    }

    /// Memory counts all copies, keys only those that this node leads: summed over the nodes, each is counted once. Where it is
    /// a replica it shows the others, and at the standalone port all.
    fn with_keys(mut self, context: &Context, kind: PortKind) -> Self {
        self.memory = context.used_memory();
        self.allocator = Allocator::read();
        self.memory_parts = parts(context, &self.vitals, self.allocator);
        self.client_memory = context.clients.held();
        let keyspaces = context.keyspaces.load();
        let shown =
            keyspaces.iter().filter(|(shard, _)| kind.standalone || context.leads(**shard) != kind.replica);
        for (database, usage) in shown.flat_map(|(_, keyspace)| keyspace.usage_of_each()) {
            if usage.keys > 0 {
                let (keys, volatile) = self.keys.entry(database).or_default();
                *keys += usage.keys as u64;
                *volatile += usage.volatile.max(0) as u64;
            }
        }
        self
    }

    fn with_counters(mut self, context: &Context) -> Self {
        let metrics = &context.metrics;
        self.connections = metrics.connections_received.count();
        self.rejected_connections = metrics.connections_rejected.count();
        self.commands = metrics.commands_processed.count();
        self.hits = metrics.keyspace_hits.count();
        self.misses = metrics.keyspace_misses.count();
        self.input = metrics.input_bytes.count();
        self.output = metrics.output_bytes.count();
        self.rates = metrics.rates.a_second();
        self.memory_peak = metrics.memory_peak.load(Relaxed).max(self.memory);
        self.startup_memory = metrics.startup_memory.load(Relaxed);
        self.expired = metrics.expired_keys.count();
        self.evicted = metrics.evicted_keys.count();
        self.defrag_hits = metrics.defrag.hits.count();
        self.defrag_misses = metrics.defrag.misses.count();
        self.defrag_key_hits = metrics.defrag.key_hits.count();
        self.defrag_key_misses = metrics.defrag.key_misses.count();
        self.defrag_millis = metrics.defrag.millis.count();
        self.defrag_current_millis = metrics.defrag.current_millis.load(Relaxed);
        self.defrag_effort = metrics.defrag.effort.load(Relaxed);
        self.event_loop = slotcast_event_loop::figures();
        self.chores = slotcast_base::chores::spent();
        self.stages = slotcast_event_loop::stage::times();
        self.evicted_clients = metrics.evicted_clients.count();
        self.early_fills = metrics.early_fills.count();
        self.cross_shard = metrics.cross_shard.figures();
        self.request_waits = metrics.request_waits.count();
        self.error_replies = metrics.error_replies.count();
        self.dropped_messages = metrics.messages_dropped.count();
        self.output_limit_disconnections = metrics.output_limit_disconnections.count();
        self
    }
}
