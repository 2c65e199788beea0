//! Active defragmentation: a thread that moves keys out of the allocator's sparse slabs, in every replica of this node.
//!
//! [`pace`] says when and how fast, [`sparse`] from which slabs, and the keyspace's [`Relocation`] moves. The work has a thread of
//! its own because that can do without the allocator's cache, which would hand each region that is freed out again at once.

#![allow(unsafe_code)]

mod pace;
mod sparse;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::thread::sleep;
use std::time::{Duration, Instant};

use slotcast_event_loop::class::Class;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::memory::record::keep_spares;
use slotcast_keyspace::memory::relocation::{Relocated, Relocation};
use slotcast_session::context::Context;
use slotcast_session::shared::allocator::{Allocator, Slabs, flush_thread_cache, size_classes};
use tokio::runtime::Handle;
use tracing::{debug, warn};

use crate::node::memory::defrag::pace::{Backoff, Outcome, effort, rest};
use crate::node::memory::defrag::sparse::Sparse;

/// Between two looks at the allocator.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Work between two rests. It is short for the sake of requests that wait for this thread's core.
const SLICE: Duration = Duration::from_micros(250);
/// A slice that took longer was held up by something else, and earns no longer rest.
const LONGEST_SLICE: Duration = Duration::from_millis(2);
/// A busy machine wakes the thread late. Up to so much of that is taken off the next rests, or a pass would get a fraction of its effort.
const MAX_OVERSLEPT: Duration = Duration::from_millis(1);
/// Tables are fitted once the number of keys has fallen by this part. While it stays, they would only grow again.
const FALLEN_PART: u64 = 16;
/// Between two counts of the tables' slack, which read every slot.
const SLACK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread. To be called in the runtime that keeps the house.
pub fn start(context: Arc<Context>) -> Result<(), String> {
    let housekeeping = Handle::current();
    let run = move || {
        let Some(slabs) = Slabs::for_this_thread() else {
            return warn!("activedefrag has no effect: the allocator does not tell where its gaps are");
        };
        let started = Instant::now();
        let tables = Tables::default();
        Defrag { context, slabs, housekeeping, started, backoff: Backoff::default(), tables }.run();
    };
    let spawned = std::thread::Builder::new().name("defrag".into()).spawn(run);
    spawned.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

struct Defrag {
    context: Arc<Context>,
    slabs: Slabs,
    housekeeping: Handle,
    started: Instant,
    backoff: Backoff,
    tables: Tables,
}

/// What the slots' tables take too much since keys have gone.
#[derive(Default)]
struct Tables {
    /// The most keys since the tables were last fitted.
    most_keys: u64,
    /// The last count: when, for how many keys, and the bytes.
    counted: Option<(Instant, u64, u64)>,
}

impl Tables {
    /// The bytes that fitting them would save; 0 unless the number of keys has fallen.
    fn slack(&mut self, keyspaces: &[Arc<Keyspace>], now: Instant) -> u64 {
        let keys = keyspaces.iter().map(|keyspace| keyspace.usage().keys.max(0) as u64).sum();
        self.most_keys = self.most_keys.max(keys);
        if keys >= self.most_keys - self.most_keys / FALLEN_PART {
            return 0;
        }
        if self.counted.is_none_or(|(at, then, _)| then != keys && now - at >= SLACK_INTERVAL) {
            self.counted = Some((now, keys, keyspaces.iter().map(|keyspace| keyspace.table_slack()).sum()));
        }
        self.counted.map_or(0, |(_, _, slack)| slack)
    }
}

/// One pass over all keyspaces.
struct Pass {
    /// A replica that is closed meanwhile must not keep its keys for the pass.
    left: Vec<(Weak<Keyspace>, Relocation)>,
    sparse: Sparse,
    /// Percent of a core. It only rises, as in Redis: slabs become free towards the end of a pass.
    effort: u32,
    /// Bytes.
    moved: u64,
    begun: Instant,
    /// Milliseconds since then that the metrics have.
    reported: u64,
}

impl Defrag {
    fn run(mut self) {
        loop {
            if !self.pass_if_due() {
                sleep(LOOK_INTERVAL);
            }
        }
    }

    fn keyspaces(&self) -> Vec<Arc<Keyspace>> {
        self.context.keyspaces.load().values().flat_map(|first| first.databases().cloned()).collect()
    }

    /// Whether a pass was due.
    fn pass_if_due(&mut self) -> bool {
        let live = Arc::clone(&self.context.config.live());
        let begun = Instant::now();
        let keyspaces = self.keyspaces();
        let slack = self.tables.slack(&keyspaces, begun);
        if !live.activedefrag {
            self.backoff = Backoff::default();
            return false;
        }
        let before = Allocator::read();
        let waste = self.backoff.closable(before.gaps(), begun - self.started) + slack;
        let Some(effort) = effort(&live, waste, before.allocated) else { return false };
        if slack > 0 {
            let keys = keyspaces.iter().map(|keyspace| keyspace.usage().keys.max(0) as u64).sum();
            self.tables = Tables { most_keys: keys, counted: None };
        }
        let left =
            keyspaces.into_iter().map(|keyspace| (Arc::downgrade(&keyspace), Relocation::new(slack > 0)));
        let mut pass =
            Pass { left: left.collect(), sparse: Sparse::default(), effort, moved: 0, begun, reported: 0 };

        keep_spares(false);
        while !pass.left.is_empty() && self.adjust(&mut pass) {
            self.work_until(&mut pass, Instant::now() + LOOK_INTERVAL);
        }
        keep_spares(true);
        self.flush_caches();
        self.context.metrics.defrag.effort.store(0, Relaxed);
        self.context.metrics.defrag.current_millis.store(0, Relaxed);

        let outcome =
            Outcome { gaps_before: before.gaps(), gaps_after: Allocator::read().gaps(), moved: pass.moved };
        debug!(?outcome, took = ?begun.elapsed(), effort = pass.effort, "a pass of defragmentation has ended");
        self.backoff.note(outcome, self.started.elapsed());
        true
    }

    /// Fits a pass to the settings and the gaps as they are now; false if it is to end.
    fn adjust(&mut self, pass: &mut Pass) -> bool {
        let live = self.context.config.live();
        let allocator = Allocator::read();
        let gaps = self.backoff.closable(allocator.gaps(), self.started.elapsed());
        let due = effort(&live, gaps, allocator.allocated).unwrap_or(live.active_defrag_cycle_min);
        pass.effort = pass.effort.max(due).min(live.active_defrag_cycle_max);
        pass.sparse.follow(&size_classes(), self.backoff.is_thorough());
        self.context.metrics.defrag.effort.store(pass.effort.into(), Relaxed);
        live.activedefrag
    }

    fn work_until(&self, pass: &mut Pass, end: Instant) {
        let mut overslept = Duration::ZERO;
        while !pass.left.is_empty() && Instant::now() < end {
            let begun = Instant::now();
            let done = self.work_slice(pass, begun + SLICE);
            let ended = Instant::now();
            let due = rest((ended - begun).min(LONGEST_SLICE), pass.effort);
            if due > overslept {
                sleep(due - overslept);
            }
            overslept = (overslept + ended.elapsed()).saturating_sub(due).min(MAX_OVERSLEPT);
            self.report(pass, done);
        }
    }

    fn work_slice(&self, Pass { left, sparse, moved, .. }: &mut Pass, end: Instant) -> Relocated {
        let mut done = Relocated::default();
        let mut is_loose = |address| {
            // SAFETY: the keyspace asks only about allocations that it owns, under their slot's lock (see `IsLoose`).
            let bytes = sparse.leaving(unsafe { self.slabs.of(address) });
            *moved += bytes.unwrap_or(0) as u64;
            bytes.is_some()
        };
        while let Some((keyspace, relocation)) = left.last_mut() {
            if let Some(keyspace) = keyspace.upgrade() {
                while !relocation.is_over() {
                    relocation.step(&keyspace, &mut is_loose, &mut done);
                    if Instant::now() >= end {
                        return done;
                    }
                }
            }
            left.pop();
        }
        done
    }

    fn report(&self, pass: &mut Pass, done: Relocated) {
        let metrics = &self.context.metrics.defrag;
        metrics.hits.add(done.hits);
        metrics.misses.add(done.misses);
        metrics.key_hits.add(done.key_hits);
        metrics.key_misses.add(done.key_misses);
        let millis = pass.begun.elapsed().as_millis() as u64;
        metrics.millis.add(millis - std::mem::replace(&mut pass.reported, millis));
        metrics.current_millis.store(millis, Relaxed);
    }

    /// The regions in the caches of the threads that remove keys may be the last ones of slabs that the pass has emptied.
    fn flush_caches(&self) {
        self.housekeeping.spawn(async { flush_thread_cache() });
        slotcast_event_loop::spawn(Class::Client, async { flush_thread_cache() });
    }
}
