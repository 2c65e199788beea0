//! What the process's memory is taken by, part by part: for INFO, MEMORY STATS and `/metrics`.
//!
//! Each part is counted by whoever holds it. What is left of the resident memory are small things that nobody counts: stacks,
//! the bus's buffers, scripts.

use std::sync::atomic::Ordering::Relaxed;

use hashbrown::{HashMap, HashSet};
use slotcast_base::platform::figures::Vitals;
use slotcast_keyspace::Keyspace;

use crate::context::Context;
use crate::shared::allocator::Allocator;

/// One part.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// Its field in INFO; Redis's where that has one.
    pub field: &'static str,
    /// Its name in MEMORY STATS, likewise.
    pub statistic: &'static str,
    /// Its label in `/metrics`.
    pub label: &'static str,
    /// What it takes.
    pub bytes: u64,
    /// It is allocated, and no key or value: Redis's overhead.
    pub is_overhead: bool,
}

/// All parts, as they are now.
#[rustfmt::skip] // a row reads as a row
pub fn parts(context: &Context, vitals: &Vitals, Allocator { allocated, active, resident }: Allocator) -> Vec<Part> {
    let keyspaces = context.keyspaces.load();
    let each = |bytes: &dyn Fn(&Keyspace) -> usize| {
        keyspaces.values().flat_map(|keyspace| keyspace.databases()).map(|keyspace| bytes(keyspace) as u64).sum()
    };
    let log = context.groups.load().values().map(|group| group.log_memory() as u64).sum();
    let invalidations = context.rings.sizes().iter().sum::<usize>() as u64;
    let part = |field, statistic, label, bytes| Part { field, statistic, label, bytes, is_overhead: true };
    let other = |field, statistic, label, bytes| Part { field, statistic, label, bytes, is_overhead: false };
    let mut parts = vec![
        other("used_memory_dataset", "dataset.bytes", "keys", context.used_memory()),
        part("mem_slot_tables", "overhead.slot-tables", "slot_tables", each(&|_| Keyspace::fixed_memory())),
        part("mem_expiry_index", "overhead.expiry-index", "expiry_index", each(&|keyspace| keyspace.deadlines.memory())),
        part("mem_eviction_history", "overhead.eviction-history", "eviction_history", each(&|keyspace| keyspace.uses.ghosts.memory())),
        part("mem_recent_removals", "overhead.recent-removals", "recent_removals", each(&|keyspace| keyspace.removals.memory())),
        part("mem_snapshot_buffers", "snapshot.buffers", "snapshot_buffers", each(&Keyspace::held_for_cut)),
        part("mem_total_replication_buffers", "replication.backlog", "raft_log", log),
        part("mem_invalidation_log", "invalidation.log", "invalidation_log", invalidations),
        part("mem_tracking_table", "tracking.table", "tracking_table", context.tracked.memory() as u64),
        part("mem_clients_normal", "clients.normal", "clients", context.clients.held()),
        other("allocator_frag_bytes", "allocator-fragmentation.bytes", "allocator_gaps", active.saturating_sub(allocated)),
        other("allocator_rss_bytes", "allocator-rss.bytes", "allocator_reserve", resident.saturating_sub(active)),
    ];
    if let Some(files) = vitals.resident_files {
        parts.push(part("used_memory_startup", "startup.allocated", "startup", context.metrics.startup_memory.load(Relaxed)));
        parts.push(other("mem_code", "code.bytes", "code", files));
    }
    parts
}

/// One size by another, which may be zero.
pub fn ratio(bytes: u64, of: u64) -> f64 {
    bytes as f64 / of.max(1) as f64
}

/// The scripts and functions that the node knows. One that several shards have counts once, and its text each time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scripts {
    /// What EVALSHA knows.
    pub scripts: usize,
    /// Of their texts.
    pub script_bytes: u64,
    /// What FUNCTION LOAD has brought.
    pub libraries: usize,
    /// Of their texts.
    pub function_bytes: u64,
    /// What FCALL knows.
    pub functions: usize,
}

impl Scripts {
    /// As they are now.
    pub fn of(context: &Context) -> Self {
        let (mut scripts, mut libraries, mut counted) = (HashSet::new(), HashMap::new(), Self::default());
        // A single node's databases share those of the first.
        for keyspace in context.keyspaces.load().values() {
            let usage = keyspace.scripts.usage();
            counted.script_bytes += usage.bytes as u64;
            counted.scripts = counted.scripts.max(usage.scripts);
            // INFO must not walk all loaded scripts. Where several shards have thousands, the count is a lower bound.
            scripts.extend(keyspace.scripts.recent());
            for library in keyspace.libraries.all() {
                counted.function_bytes += library.text.len() as u64;
                libraries.insert(library.name.clone(), library.functions.len());
            }
        }
        Self {
            scripts: scripts.len().max(counted.scripts),
            libraries: libraries.len(),
            functions: libraries.values().sum(),
            ..counted
        }
    }
}
