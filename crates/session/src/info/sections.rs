//! INFO's sections: names as Redis has them, because dashboards and clients read them.

use slotcast_base::metrics::calls::Sums;
use slotcast_base::platform;
use slotcast_base::platform::figures::Vitals;

use crate::info::facts::Facts;
use crate::info::memory::ratio;
use crate::introspection::modules::{self, MODULES};
use crate::shared::allocator::Allocator;
use crate::shared::copies::{Followed, Replica};
use crate::{REDIS_VERSION, VERSION};

/// A section's lines.
pub type Lines = fn(&Facts) -> Vec<(String, String)>;

/// The sections, in the order they are printed.
pub const SECTIONS: &[(&str, Lines)] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Import", import),
    ("CPU", cpu),
    ("Modules", modules),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Latencystats", latency_stats),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

/// Those with a line a command, which are shown only if they are asked for.
pub const BY_COMMAND: &[&str] = &["Commandstats", "Latencystats"];

/// A line `"name" if figure: value` is left out if that `Option` is `None`. Its value sees the figure unwrapped.
macro_rules! lines {
    ($($name:literal $(if $figure:ident)?: $value:expr),* $(,)?) => {{
        let mut lines = Vec::new();
        $($(if let Some($figure) = $figure)? {
            lines.push(($name.to_owned(), $value.to_string()));
        })*
        lines
    }};
}

fn server(facts: &Facts) -> Vec<(String, String)> {
    let executable = std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default();
    lines! {
        "redis_version": REDIS_VERSION,
        "slotcast_version": VERSION,
        "redis_mode": if facts.clustered { "cluster" } else { "standalone" },
        "os": facts.vitals.os,
        "arch_bits": usize::BITS,
        "multiplexing_api": platform::POLLER,
        "process_id": std::process::id(),
        "run_id": facts.run_id,
        "tcp_port": facts.port,
        "server_time_usec": facts.now_micros,
        "uptime_in_seconds": facts.uptime_seconds,
        "uptime_in_days": facts.uptime_seconds / 86_400,
        "hz": facts.hz,
        "configured_hz": facts.hz,
        "executable": executable,
        // Valkey's clients find the replicas near to them by it, so a region stands in for a zone.
        "availability_zone": if facts.zone.is_empty() { &facts.region } else { &facts.zone },
    }
}

fn clients(facts: &Facts) -> Vec<(String, String)> {
    lines! {
        "connected_clients": facts.clients,
        "maxclients": facts.max_clients,
        "blocked_clients": facts.blocked_clients,
        "tracking_clients": facts.tracking_clients,
        "pubsub_clients": facts.pubsub_clients,
    }
}

fn memory(facts: &Facts) -> Vec<(String, String)> {
    let used = facts.memory;
    let Vitals { resident, resident_peak, machine_memory, .. } = facts.vitals;
    let (Allocator { allocated, active, resident: held }, scripts) = (facts.allocator, facts.scripts);
    let mut lines = lines! {
        "used_memory": used,
        "used_memory_human": human(used),
        "used_memory_peak": facts.memory_peak,
        "used_memory_peak_human": human(facts.memory_peak),
        "used_memory_peak_perc": format!("{:.2}%", used as f64 * 100.0 / facts.memory_peak.max(1) as f64),
        "used_memory_accounted": facts.memory_parts.iter().map(|part| part.bytes).sum::<u64>(),
        "used_memory_overhead": facts.overhead(),
        "used_memory_dataset_perc": format!("{:.2}%", facts.dataset_percentage()),
        "used_memory_rss" if resident: resident,
        "used_memory_rss_human" if resident: human(resident),
        "used_memory_rss_peak" if resident_peak: resident_peak,
        "total_system_memory" if machine_memory: machine_memory,
        "total_system_memory_human" if machine_memory: human(machine_memory),
        "used_memory_scripts_eval": scripts.script_bytes,
        "number_of_cached_scripts": scripts.scripts,
        "number_of_functions": scripts.functions,
        "number_of_libraries": scripts.libraries,
        "used_memory_functions": scripts.function_bytes,
        "used_memory_scripts": scripts.script_bytes + scripts.function_bytes,
        "used_memory_scripts_human": human(scripts.script_bytes + scripts.function_bytes),
        "maxmemory": facts.max_memory,
        "maxmemory_human": human(facts.max_memory),
        "maxmemory_policy": facts.policy,
        "maxmemory_import": facts.import_limit,
        "maxmemory_machine": facts.machine_limit,
        "replica_slots": facts.replica_slots,
        "allocator_allocated": allocated,
        "allocator_active": active,
        "allocator_resident": held,
        "allocator_frag_ratio": format!("{:.2}", ratio(active, allocated)),
        "allocator_rss_ratio": format!("{:.2}", ratio(held, active)),
        "rss_overhead_ratio" if resident: format!("{:.2}", ratio(resident, held)),
        "rss_overhead_bytes" if resident: resident as i64 - held as i64,
        "mem_fragmentation_ratio" if resident: format!("{:.2}", ratio(resident, used)),
        "mem_fragmentation_bytes" if resident: resident.saturating_sub(used),
        // No client is a replica.
        "mem_clients_slaves": 0,
        "mem_aof_buffer": facts.journal_buffer(),
        "mem_allocator": "jemalloc",
        "active_defrag_running": facts.defrag_effort,
        "lazyfree_pending_objects": facts.freed.waiting,
        "lazyfreed_objects": facts.freed.freed,
    };
    lines.extend(facts.memory_parts.iter().map(|part| (part.field.to_owned(), part.bytes.to_string())));
    lines
}

/// A cluster's log is no AOF and has no lines here.
fn persistence(facts: &Facts) -> Vec<(String, String)> {
    let saves = &facts.saves;
    let seconds = |millis: Option<u64>| millis.map_or(-1, |millis| (millis / 1000) as i64);
    let age = |since: u64| (facts.now_micros / 1000).saturating_sub(since);
    let (running, rewrites) = (saves.since.map(age), &facts.rewrites);
    let mut lines = lines! {
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": saves.changes(),
        "rdb_bgsave_in_progress": u8::from(running.is_some()),
        "rdb_last_save_time": saves.succeeded / 1000,
        "rdb_last_bgsave_status": if saves.failed.is_some() { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec": seconds(saves.took),
        "rdb_current_bgsave_time_sec": seconds(running),
        "aof_enabled": u8::from(facts.journal.is_some()),
        "aof_rewrite_in_progress": u8::from(rewrites.since.is_some()),
    };
    if let Some(sizes) = facts.journal {
        lines.extend(lines! {
            "aof_rewrite_scheduled": u8::from(rewrites.since.is_none() && sizes.base == 0),
            "aof_last_rewrite_time_sec": seconds(rewrites.took),
            "aof_current_rewrite_time_sec": seconds(rewrites.since.map(age)),
            "aof_last_bgrewrite_status": if rewrites.failed.is_some() { "err" } else { "ok" },
            "aof_last_write_status": if facts.is_journal_failing { "err" } else { "ok" },
            "aof_current_size": sizes.base + sizes.log,
            "aof_base_size": sizes.base,
            "aof_buffer_length": sizes.buffered,
        });
    }
    lines
}

fn stats(facts: &Facts) -> Vec<(String, String)> {
    let mut lines = lines! {
        "total_connections_received": facts.connections,
        "total_commands_processed": facts.commands,
        "instantaneous_ops_per_sec": format!("{:.0}", facts.rates[0]),
        "total_net_input_bytes": facts.input,
        "total_net_output_bytes": facts.output,
        "instantaneous_input_kbps": format!("{:.2}", facts.rates[1] / 1024.0),
        "instantaneous_output_kbps": format!("{:.2}", facts.rates[2] / 1024.0),
        "rejected_connections": facts.rejected_connections,
        "expired_keys": facts.expired,
        "evicted_keys": facts.evicted,
        "evicted_clients": facts.evicted_clients,
        "keyspace_hits": facts.hits,
        "keyspace_misses": facts.misses,
        "pubsub_channels": facts.channels,
        "pubsub_patterns": facts.patterns,
        "pubsubshard_channels": facts.shard_channels,
        "pubsub_dropped_messages": facts.dropped_messages,
        // Each MIGRATE has a connection of its own.
        "migrate_cached_sockets": 0,
        "active_defrag_hits": facts.defrag_hits,
        "active_defrag_misses": facts.defrag_misses,
        "active_defrag_key_hits": facts.defrag_key_hits,
        "active_defrag_key_misses": facts.defrag_key_misses,
        "total_active_defrag_time": facts.defrag_millis,
        "current_active_defrag_time": facts.defrag_current_millis,
        "tracking_total_keys": facts.tracked_keys,
        "tracking_total_items": facts.tracked_items,
        "tracking_total_prefixes": facts.tracked_prefixes,
        "client_output_buffer_limit_disconnections": facts.output_limit_disconnections,
        "total_error_replies": facts.error_replies,
        "early_fills": facts.early_fills,
        "total_request_waits": facts.request_waits,
        "eventloop_threads": facts.event_loop.width,
        "eventloop_stalls": facts.event_loop.stalls,
        "cross_shard_holds": facts.cross_shard.open_holds,
        "cross_shard_oldest_hold_ms": facts.cross_shard.oldest_hold_millis,
        "cross_shard_recovered_holds": facts.cross_shard.recovered_holds,
    };
    let attempts = facts.cross_shard.attempts.iter();
    lines.extend(attempts.map(|(outcome, count)| (format!("cross_shard_{outcome}"), count.to_string())));
    lines
}

/// Redis's form of what a leader knows of its followers. Their addresses are other masters' addresses, which is why CLUSTER
/// NODES and its kin don't say the same (see `session::cluster`); who reads this looks for how far replicas are behind.
fn replication(facts: &Facts) -> Vec<(String, String)> {
    let replica = |(at, replica): (usize, &Replica)| {
        let Replica { host, port, offset, silent, .. } = replica;
        let state = if replica.votes { "online" } else { "send_bulk" };
        (format!("slave{at}"), format!("ip={host},port={port},state={state},offset={offset},lag={silent}"))
    };
    if let Some(Followed { host, port, answers, offset }) = &facts.followed {
        return lines! {
            "role": "slave",
            "master_host": host,
            "master_port": port,
            "master_link_status": if *answers { "up" } else { "down" },
            "slave_read_repl_offset": offset,
            "slave_repl_offset": offset,
            "slave_priority": 100,
            "slave_read_only": 1,
            "replica_announced": 1,
            "connected_slaves": 0,
            "master_failover_state": "no-failover",
            "master_repl_offset": offset,
        };
    }
    let mut lines = lines! { "role": "master", "connected_slaves": facts.replicas.nodes.len() };
    lines.extend(facts.replicas.nodes.iter().enumerate().map(replica));
    lines.extend(lines! {
        "master_failover_state": "no-failover",
        "master_replid": facts.run_id,
        "master_repl_offset": facts.replicas.written,
    });
    lines
}

/// The cause of a broken import names a key, which INFO never does.
fn import(facts: &Facts) -> Vec<(String, String)> {
    let Some(import) = &facts.import else {
        return lines! { "import_state": if facts.has_no_replica { "unknown" } else { "none" } };
    };
    let mut lines = lines! { "import_state": import.phase.word(), "import_idle_ms": import.idle };
    lines.extend(lines! { "import_full": u8::from(facts.is_import_full) });
    lines.extend(import.percent.into_iter().flat_map(|percent| lines! { "import_copied_percent": percent }));
    lines.extend(import.lag.into_iter().flat_map(|lag| lines! { "import_lag_ms": lag }));
    lines
}

fn modules(_: &Facts) -> Vec<(String, String)> {
    let line =
        |name| format!("name={name},ver={},api=1,filters=0,usedby=[],using=[],options=[]", modules::VERSION);
    MODULES.iter().map(|module| ("module".to_owned(), line(module.name))).collect()
}

fn cpu(facts: &Facts) -> Vec<(String, String)> {
    let Vitals { cpu_system, cpu_user, .. } = facts.vitals;
    let mut lines = lines! {
        "used_cpu_sys" if cpu_system: format!("{cpu_system:.6}"),
        "used_cpu_user" if cpu_user: format!("{cpu_user:.6}"),
    };
    for (chore, time) in &facts.chores {
        lines.push((format!("used_cpu_{chore}"), format!("{:.6}", time.as_secs_f64())));
    }
    for (stage, time) in &facts.stages {
        lines.push((format!("stage_cpu_us_{stage}"), time.as_micros().to_string()));
    }
    lines
}

fn command_stats(facts: &Facts) -> Vec<(String, String)> {
    let line = |(name, sums): &(&str, Sums)| {
        let (calls, micros) = (sums.calls, sums.time().as_nanos() as f64 / 1000.0);
        let figures = format!(
            "calls={calls},usec={micros:.0},usec_per_call={:.2},rejected_calls={},failed_calls={}",
            micros / calls.max(1) as f64,
            sums.rejections,
            sums.failures
        );
        (format!("cmdstat_{name}"), figures)
    };
    facts.calls.iter().map(line).collect()
}

fn latency_stats(facts: &Facts) -> Vec<(String, String)> {
    let line = |(name, sums): &(&str, Sums)| {
        let micros = |percent| Some(sums.percentile(percent)?.as_nanos() as f64 / 1000.0);
        let (half, most, nearly_all) = (micros(50.0)?, micros(99.0)?, micros(99.9)?);
        let figures = format!("p50={half:.3},p99={most:.3},p99.9={nearly_all:.3}");
        Some((format!("latency_percentiles_usec_{name}"), figures))
    };
    facts.calls.iter().filter_map(line).collect()
}

fn error_stats(facts: &Facts) -> Vec<(String, String)> {
    facts.errors.iter().map(|(code, count)| (format!("errorstat_{code}"), format!("count={count}"))).collect()
}

fn cluster(facts: &Facts) -> Vec<(String, String)> {
    let waits = facts.waits.iter().map(|waits| ("cluster_waits_for".to_owned(), waits.clone()));
    let enabled = lines! { "cluster_enabled": u8::from(facts.clustered) };
    enabled.into_iter().chain(waits).collect()
}

/// An empty database has no line: `redis-cli --cluster` takes any line for data.
fn keyspace(facts: &Facts) -> Vec<(String, String)> {
    let line = |(number, (keys, volatile)): (&u32, &(u64, u64))| {
        (format!("db{number}"), format!("keys={keys},expires={volatile},avg_ttl=0"))
    };
    facts.keys.iter().map(line).collect()
}

/// Bytes for people: `1.50M`.
fn human(bytes: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match UNITS.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, letter)) => format!("{:.2}{letter}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_for_people() {
        let cases = [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1_600_000, "1.53M"), (3 << 30, "3.00G")];
        for (bytes, text) in cases {
            assert_eq!(human(bytes), text);
        }
    }
}
