//! What the process's memory is taken by, part by part: for INFO, MEMORY STATS and `/metrics`.
//!
//! Each part is counted by whoever holds it. What is left of the resident memory are small things that nobody counts: stacks,
//! the bus's buffers, scripts.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_keyspace::Keyspace;
use tikv_jemalloc_ctl::{epoch, stats};

use crate::context::Context;
use crate::info::vitals::Vitals;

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
}

/// All parts, as they are now.
#[rustfmt::skip] // a row reads as a row
pub fn parts(context: &Context, vitals: &Vitals) -> Vec<Part> {
    let keyspaces = context.keyspaces.load();
    let each = |bytes: &dyn Fn(&Keyspace) -> usize| {
        keyspaces.values().flat_map(|keyspace| keyspace.databases()).map(|keyspace| bytes(keyspace) as u64).sum()
    };
    let log = context.groups.load().values().map(|group| group.log_memory() as u64).sum();
    let invalidations = context.rings.all().values().map(|ring| ring.extent().bytes as u64).sum();
    let [allocated, active, resident] = allocator().unwrap_or_default().map(|bytes| bytes as u64);
    let part = |field, statistic, label, bytes| Part { field, statistic, label, bytes };
    vec![
        part("used_memory_dataset", "dataset.bytes", "keys", context.used_memory()),
        part("mem_slot_tables", "overhead.slot-tables", "slot_tables", each(&|_| Keyspace::fixed_memory())),
        part("mem_expiry_index", "overhead.expiry-index", "expiry_index", each(&|keyspace| keyspace.deadlines.memory())),
        part("mem_eviction_history", "overhead.eviction-history", "eviction_history", each(&|keyspace| keyspace.uses.ghosts.memory())),
        part("mem_snapshot_buffers", "snapshot.buffers", "snapshot_buffers", each(&Keyspace::held_for_cut)),
        part("mem_total_replication_buffers", "replication.backlog", "raft_log", log),
        part("mem_invalidation_log", "invalidation.log", "invalidation_log", invalidations),
        part("mem_tracking_table", "tracking.table", "tracking_table", context.tracked.memory() as u64),
        part("mem_clients_normal", "clients.normal", "clients", context.clients.held()),
        part("allocator_frag_bytes", "allocator-fragmentation.bytes", "allocator_gaps", active.saturating_sub(allocated)),
        part("allocator_rss_bytes", "allocator-rss.bytes", "allocator_reserve", resident.saturating_sub(active)),
        part("used_memory_startup", "startup.allocated", "startup", context.metrics.startup_memory.load(Relaxed)),
        part("mem_code", "code.bytes", "code", vitals.resident_files),
    ]
}

/// Bytes in use, in pages that are in use, and in all that the allocator has: also free pages and its own tables.
fn allocator() -> tikv_jemalloc_ctl::Result<[usize; 3]> {
    epoch::advance()?;
    Ok([stats::allocated::read()?, stats::active::read()?, stats::resident::read()?])
}
