//! The text of /metrics: INFO's figures, and those of a cluster, as Prometheus reads them.
//!
//! Names have a unit in them, counters only grow (until CONFIG RESETSTAT), and each family is named even while it has no
//! figure, so that a dashboard can be checked against any node. Nothing is counted for this page alone.

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Registry;
use slotcast_base::metrics::calls::Sums;
use slotcast_base::metrics::cross_shard::Figures;
use slotcast_command::spec::Flags;
use slotcast_topology::PortKind;
use slotcast_topology::copies::Led;
use slotcast_topology::health::impact::Impact;
use slotcast_topology::health::import::{Phase, Progress};
use slotcast_topology::health::{State, Summary};
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::VERSION;
use crate::context::Context;
use crate::entry::names;
use crate::info::facts::Facts;
use crate::table::find_full;

/// Durations are told apart by powers of two nanoseconds: from 1 µs ...
const SHORTEST: u32 = 10;
/// ... to 4 s.
const LONGEST: u32 = 32;
/// What commands do, by their rows.
const CLASSES: [&str; 3] = ["read", "write", "other"];

/// What the health check gives the page.
pub struct HealthFigures {
    /// The verdict on the whole cluster, or on a single node.
    pub summary: Summary,
    /// `None`: this node keeps no log on disk.
    pub disk: Option<DiskSpeed>,
    /// Below `dir`, if this node keeps keys there.
    pub free_bytes: Option<u64>,
    /// Since the Unix epoch, if this node speaks TLS.
    pub certificate_expiry: Option<Duration>,
}

/// How the disk keeps up with a write-ahead log, or with a single node's append-only log.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSpeed {
    /// The recent time of a sync, if that is measured.
    pub sync: Option<Duration>,
    /// The age of the oldest write or sync that the disk has yet to finish.
    pub lag: Duration,
    /// The age of the oldest write that is not synced.
    pub unsynced: Duration,
    /// What waits in memory to be written.
    pub queued_bytes: u64,
}

/// The page, as it is now.
pub fn page(context: &Context, figures: &HealthFigures) -> String {
    let facts = Facts::gather(context, 0, PortKind::default()).with_connections(context, None);
    let durations = durations(context);
    let log = context.rings.sizes().iter().sum::<usize>() as f64;
    let mut families = node(&facts);
    families.extend(connections(&facts));
    families.extend(keys(&facts, log));
    families.extend(import(facts.import.as_ref()));
    families.extend(cluster(context));
    families.extend(cross_shard(&facts.cross_shard));
    families.extend(health(figures));
    let mut registry = Registry::with_prefix("slotcast");
    registry.register_collector(Box::new(Page { families, durations }));
    let mut text = String::new();
    // A string takes all.
    let _ = encode(&mut text, &registry);
    text
}

/// Figures of one name. A counter gets `_total` behind it.
#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    figures: Vec<(Vec<Label>, f64)>,
}

type Label = (&'static str, String);

fn gauge(name: &'static str, help: &'static str, figure: f64) -> Family {
    gauges(name, help, vec![(Vec::new(), figure)])
}

fn gauges(name: &'static str, help: &'static str, figures: Vec<(Vec<Label>, f64)>) -> Family {
    Family { name, help, kind: MetricType::Gauge, figures }
}

fn counter(name: &'static str, help: &'static str, figure: u64) -> Family {
    counters(name, help, vec![(Vec::new(), figure as f64)])
}

fn counters(name: &'static str, help: &'static str, figures: Vec<(Vec<Label>, f64)>) -> Family {
    Family { name, help, kind: MetricType::Counter, figures }
}

#[rustfmt::skip] // a row reads as a row
fn node(facts: &Facts) -> Vec<Family> {
    let modes = [("user", facts.vitals.cpu_user), ("system", facts.vitals.cpu_system)];
    let cpu = modes.into_iter().filter_map(|(mode, seconds)| Some((vec![("mode", mode.to_owned())], seconds?)));
    let resident = facts.vitals.resident.map(|bytes| (Vec::new(), bytes as f64));
    let chores = facts.chores.iter().map(|(chore, time)| (vec![("task", (*chore).to_owned())], time.as_secs_f64()));
    let parts = facts.memory_parts.iter().map(|part| (vec![("part", part.label.to_owned())], part.bytes as f64));
    vec![
        gauges("build_info", "Which slotcast this is.", vec![(vec![("version", VERSION.to_owned())], 1.0)]),
        gauge("uptime_seconds", "Since the node started.", facts.uptime_seconds as f64),
        counters("cpu_seconds", "Processor time of the process.", cpu.collect()),
        counters("background_cpu_seconds", "The part of it for snapshots, defragmentation and sharing access times.", chores.collect()),
        gauges("resident_memory_bytes", "Memory of the process.", Vec::from_iter(resident)),
        gauges("accounted_memory_bytes", "What it is taken by.", parts.collect()),
    ]
}

#[rustfmt::skip]
fn connections(facts: &Facts) -> Vec<Family> {
    let closed = |why: &str, count: u64| (vec![("reason", why.to_owned())], count as f64);
    let errors = facts.errors.iter().map(|(code, count)| (vec![("code", code.to_string())], *count as f64));
    vec![
        gauge("connections", "Clients that are connected.", facts.clients as f64),
        gauge("connections_limit", "How many may be (maxclients).", facts.max_clients as f64),
        gauge("blocked_connections", "Clients that wait for an element.", facts.blocked_clients as f64),
        gauge("tracking_connections", "Clients that cache what they read.", facts.tracking_clients as f64),
        gauge("connections_memory_bytes", "Memory of their buffers.", facts.client_memory as f64),
        counter("connections_received", "Clients that have connected.", facts.connections),
        counter("connections_rejected", "Clients refused at maxclients.", facts.rejected_connections),
        counters("connections_closed", "Clients that were closed, by the limit they had reached.", vec![
            closed("client-output-buffer-limit", facts.output_limit_disconnections),
            closed("maxmemory-clients", facts.evicted_clients),
        ]),
        gauge("event_loop_threads", "Threads that the load keeps active, of io-threads.", facts.event_loop.width as f64),
        counter("event_loop_stalls", "Times that a thread stood still, and another took its place.", facts.event_loop.stalls),
        counter("received_bytes", "Bytes from clients.", facts.input),
        counter("sent_bytes", "Bytes to clients.", facts.output),
        counter("commands", "Requests executed.", facts.commands),
        counters("errors", "Error replies, by their first word.", errors.collect()),
        counter("dropped_messages", "Published messages that did not reach another node.", facts.dropped_messages),
    ]
}

#[rustfmt::skip]
fn keys(facts: &Facts, invalidation_log: f64) -> Vec<Family> {
    let (keys, expiring) = facts.keys.values().fold((0, 0), |sum, (keys, volatile)| (sum.0 + keys, sum.1 + volatile));
    vec![
        gauge("keys", "Keys that this node serves: summed over the nodes each counts once.", keys as f64),
        gauge("expiring_keys", "Those of them that expire.", expiring as f64),
        gauge("memory_bytes", "Memory of all keys with a replica on this node.", facts.memory as f64),
        gauge("memory_limit_bytes", "How much it may be (maxmemory); 0: no limit.", facts.max_memory as f64),
        counter("hits", "Keys that reads looked up and found.", facts.hits),
        counter("misses", "Keys that reads looked up in vain.", facts.misses),
        counter("expired_keys", "Keys whose time has come.", facts.expired),
        counter("evicted_keys", "Keys that went since memory was short.", facts.evicted),
        counter("defrag_hits", "Allocations that were moved to close the allocator's gaps.", facts.defrag_hits),
        counter("defrag_misses", "Allocations that were looked at for that, and left.", facts.defrag_misses),
        gauge("defrag_effort_ratio", "The part of a core that this may take now; 0: it rests.", facts.defrag_effort as f64 / 100.0),
        counter("early_fills", "SETs acknowledged before they were replicated.", facts.early_fills),
        gauge("tracked_keys", "Keys remembered for clients that cache.", facts.tracked_keys as f64),
        gauge("invalidation_log_bytes", "Memory of the changes that caches can be told later.", invalidation_log),
    ]
}

#[rustfmt::skip]
fn import(import: Option<&Progress>) -> Vec<Family> {
    let is_in = |phase| f64::from(import.is_some_and(|import| import.phase == phase));
    let states = Phase::ALL.map(|phase| (vec![("state", phase.word().to_owned())], is_in(phase)));
    let figure = |of: fn(&Progress) -> Option<f64>| Vec::from_iter(import.and_then(of).map(|figure| (Vec::new(), figure)));
    vec![
        gauges("import_state", "1 for the state of an import into this node's replicas; all are 0 without one.", states.into()),
        gauges("import_copied_ratio", "How much of its first copy has come.", figure(|import| Some(f64::from(import.percent?) / 100.0))),
        gauges("import_lag_seconds", "How far it is behind its source after that.", figure(|import| Some(import.lag? as f64 / 1000.0))),
        gauges("import_idle_seconds", "Since its last batch.", figure(|import| Some(import.idle as f64 / 1000.0))),
    ]
}

#[rustfmt::skip]
fn cross_shard(figures: &Figures) -> Vec<Family> {
    let attempts = figures.attempts.iter().map(|(outcome, count)| (vec![("outcome", (*outcome).to_owned())], *count as f64));
    vec![
        counters("cross_shard_transactions", "Attempts at transactions and commands across shards, by their outcome.", attempts.collect()),
        gauge("cross_shard_holds", "Parts of such transactions that hold slots of the shards led here.", figures.open_holds as f64),
        gauge("cross_shard_oldest_hold_seconds", "Age of the oldest of these holds.", figures.oldest_hold_millis as f64 / 1000.0),
        counter("cross_shard_recovered_holds", "Holds that this leader has ended for a silent coordinator.", figures.recovered_holds),
    ]
}

#[rustfmt::skip]
fn health(figures: &HealthFigures) -> Vec<Family> {
    let HealthFigures { summary, disk, free_bytes, certificate_expiry } = figures;
    let state = |state: State| (vec![("state", state.word().to_owned())], f64::from(summary.state == state));
    let impact = |(impact, label): (Impact, &str)| (vec![("of", label.to_owned())], f64::from(summary.impacts.contains(&impact)));
    let seconds = |time: Option<Duration>| Vec::from_iter(time.map(|time| (Vec::new(), time.as_secs_f64())));
    let bytes = |bytes: Option<u64>| Vec::from_iter(bytes.map(|bytes| (Vec::new(), bytes as f64)));
    vec![
        gauges("health", "1 for the state that CLUSTER HEALTH and the console show.", [State::Good, State::Degraded, State::Down].map(state).into()),
        gauges("outage", "1 for what clients do not get somewhere in the cluster.", Impact::OUTAGES.map(impact).into()),
        gauges("warning", "1 for what needs attention on some node, before it causes an outage.", Impact::WARNINGS.map(impact).into()),
        gauges("disk_sync_seconds", "The recent time of a sync of the write-ahead log.", seconds(disk.and_then(|disk| disk.sync))),
        gauges("disk_lag_seconds", "Age of the oldest write or sync that the disk has yet to finish.", seconds(disk.map(|disk| disk.lag))),
        gauges("disk_unsynced_seconds", "Age of the oldest write that is not synced.", seconds(disk.map(|disk| disk.unsynced))),
        gauges("disk_queued_bytes", "What waits in memory to be written to the log.", bytes(disk.map(|disk| disk.queued_bytes))),
        gauges("disk_free_bytes", "Room below dir.", bytes(*free_bytes)),
        gauges("certificate_expiry_timestamp_seconds", "When the TLS certificate in use, or a CA above it, expires.", seconds(*certificate_expiry)),
    ]
}

/// What only a cluster has; the names alone on a single node.
#[rustfmt::skip]
fn cluster(context: &Context) -> Vec<Family> {
    let (view, led) = (context.view(), context.led());
    let count = |count: &dyn Fn(&View) -> usize| view.iter().map(|view| (Vec::new(), count(view) as f64)).collect();
    let behind = view.iter().flat_map(|view| led.iter().flat_map(|(shard, led)| {
        led.copies.iter().map(|copy| {
            let node = view.topology.nodes.get(&copy.node);
            let replica = node.map_or_else(|| copy.node.short(), |node| node.client_address());
            (vec![("shard", shard.0.to_string()), ("replica", replica)], copy.behind as f64)
        })
    }));
    let (groups, now) = (context.groups.load(), Instant::now());
    let ages = groups.iter().filter_map(|(shard, group)| {
        let age = now.saturating_duration_since(group.as_of()?);
        Some((vec![("shard", shard.0.to_string())], age.as_secs_f64()))
    });
    let skews = groups.iter().filter_map(|(shard, group)| {
        Some((vec![("shard", shard.0.to_string())], group.clock()?.skew()? as f64 / 1000.0))
    });
    let leaderless = context.metrics.leaderless_millis.count() as f64 / 1000.0;
    vec![
        gauges("nodes", "Nodes of the cluster.", count(&|view| view.topology.nodes.len())),
        gauges("silent_nodes", "Nodes that do not answer this one.", count(&|view| view.unreachable.len())),
        gauges("shards", "Shards of the cluster.", count(&|view| view.topology.shards.len())),
        gauges("led_shards", "Shards that this node leads.", count(&|_| led.len())),
        gauges("leaderless_shards", "Shards that nobody leads with a majority, as far as this node knows.",
            count(&|view| view.topology.shards.keys().filter(|shard| context.is_leaderless(view, **shard)).count())),
        counters("leaderless_seconds", "How long shards were without a leader, added up.",
            view.iter().map(|_| (Vec::new(), leaderless)).collect()),
        gauges("under_replicated_shards", "Shards led here that lack a replica which answers and votes.",
            count(&|view| led.iter().filter(|(shard, led)| lacks_copies(view, shard, led)).count())),
        gauges("moving_slots", "Slots on their way to another shard.", 
            count(&|view| view.topology.migrations.left(&view.topology.slots))),
        gauges("moving_copies", "Replicas that are being replaced.",
            count(&|view| view.topology.shards.values().map(|shard| shard.leaving.len()).sum())),
        gauges("replica_behind_entries", "Entries that another node's replica of a shard led here lacks.", behind.collect()),
        gauges("copy_age_seconds", "How old this node's replica of a shard may be.", ages.collect()),
        gauges("clock_skew_seconds", "How far this machine's clock is ahead of the time by which a shard's keys expire.", skews.collect()),
    ]
}

fn lacks_copies(view: &View, shard: &slotcast_base::id::GroupId, led: &Led) -> bool {
    let wanted = view.topology.shards.get(shard).map_or(0, |shard| shard.voting().count());
    let good = led.copies.iter().filter(|copy| copy.votes && !view.unreachable.contains(&copy.node));
    good.count() + 1 < wanted
}

fn durations(context: &Context) -> [Sums; CLASSES.len()] {
    let mut classes: [Sums; CLASSES.len()] = Default::default();
    for (number, name) in (0..).zip(names()) {
        let flags = find_full(name.as_bytes()).map_or(Flags::NONE, |entry| entry.command.flags);
        let class = match (flags.has(Flags::READONLY), flags.has(Flags::WRITE)) {
            (true, _) => 0,
            (_, true) => 1,
            _ => 2,
        };
        classes[class].take_in(&context.metrics.calls.sums(number));
    }
    classes
}

#[derive(Debug)]
struct Page {
    families: Vec<Family>,
    durations: [Sums; CLASSES.len()],
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, help, kind, figures } in &self.families {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, figure) in figures {
                let mut one = family.encode_family(labels)?;
                match kind {
                    MetricType::Counter => one.encode_counter(figure, None::<&Exemplar<NoLabelSet, f64>>)?,
                    _ => one.encode_gauge(figure)?,
                }
            }
        }
        let help = "How long commands took to execute, without the time they waited.";
        let mut family = encoder.encode_descriptor("command_seconds", help, None, MetricType::Histogram)?;
        let mut classes = CLASSES.iter().zip(&self.durations);
        classes.try_for_each(|(class, sums)| histogram(family.encode_family(&[("class", *class)])?, sums))
    }
}

fn histogram(mut family: MetricEncoder<'_>, sums: &Sums) -> fmt::Result {
    let seconds = |bound: Option<Duration>| bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64());
    let buckets = sums.by_powers(SHORTEST, LONGEST).into_iter();
    let buckets: Vec<(f64, u64)> = buckets.map(|(bound, count)| (seconds(bound), count)).collect();
    let count = buckets.iter().map(|(_, count)| count).sum();
    family.encode_histogram::<NoLabelSet>(sums.timed.as_secs_f64(), count, &buckets, None)
}
