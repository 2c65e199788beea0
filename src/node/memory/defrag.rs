//! Active defragmentation: a thread that moves keys out of the allocator's sparse slabs, in every replica of this node.
//!
//! [`pace`] says when and how fast, [`sparse`] from which slabs, [`tables`] when tables shrink, and the keyspace's [`Relocation`]
//! moves. The work has a thread of its own because that can do without the allocator's cache, which would hand each region that is
//! freed out again at once.

#![allow(unsafe_code)]

mod pace;
mod sparse;
mod tables;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::thread::{sleep, yield_now};
use std::time::{Duration, Instant};

use slotcast_base::chores::{self, Chore};
use slotcast_event_loop::class::Class;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::memory::discard;
use slotcast_keyspace::memory::record::keep_spares;
use slotcast_keyspace::memory::relocation::{Relocated, Relocation};
use slotcast_keyspace::memory::totals::Usage;
use slotcast_session::context::Context;
use slotcast_session::shared::allocator::{Allocator, Slabs, flush_thread_cache, purge, size_classes};
use tokio::runtime::Handle;
use tracing::{debug, warn};

use crate::node::memory::defrag::pace::{
    Backoff, Outcome, Turnover, effort, effort_bounds, is_pressing, rest,
};
use crate::node::memory::defrag::sparse::Sparse;
use crate::node::memory::defrag::tables::Tables;

/// Between two looks at the allocator.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while the keys' usage stays as it is. A look takes each of the allocator's locks.
const IDLE_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Work between two rests. It is short for the sake of requests that wait for this thread's core.
const SLICE: Duration = Duration::from_micros(100);
/// Slices of one step in the node's budget. Chores take turns by steps, so a single slice would get little beside a snapshot's chunk.
const SLICES_A_STEP: u64 = 16;
/// A pass returns free pages to the system whenever it has emptied slabs of so many bytes. That takes several times as long as
/// moving the keys, and the allocator's own thread would do it without a rest.
const PURGE_BYTES: usize = 256 << 10;
/// A slice that took longer was held up by something else, such as pages that others have freed, and earns no longer rest.
const LONGEST_SLICE: Duration = Duration::from_millis(2);
/// A busy machine wakes the thread late. Up to so much of that is taken off the next rests, or a pass would get a fraction of its effort.
const MAX_OVERSLEPT: Duration = Duration::from_millis(3);
/// In place of a rest that is taken off, the thread offers its core to others, unless it is further behind than this.
const MAX_YIELDING: Duration = Duration::from_millis(2);
/// The least rest at a busy slot, in which a parked request gets to poll its lock.
const BUSY_REST: Duration = Duration::from_millis(2);

/// Starts the thread. To be called in the runtime that keeps the house.
pub fn start(context: Arc<Context>) -> Result<(), String> {
    // What a sleeping thread has in its cache would hold slabs that no pass can empty.
    discard::before_sleep(flush_thread_cache);
    let housekeeping = Handle::current();
    let run = move || {
        let Some(slabs) = Slabs::for_this_thread() else {
            return warn!("activedefrag has no effect: the allocator does not tell where its gaps are");
        };
        let started = Instant::now();
        let tables = Tables::default();
        Defrag {
            context,
            slabs,
            housekeeping,
            started,
            backoff: Backoff::default(),
            turnover: Turnover::default(),
            tables,
            last_look: None,
        }
        .run();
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
    turnover: Turnover,
    tables: Tables,
    /// When no pass was due, and at what usage.
    last_look: Option<(Duration, Usage)>,
}

/// One pass over all keyspaces.
struct Pass {
    /// A replica that is closed meanwhile must not keep its keys for the pass.
    left: Vec<(Weak<Keyspace>, Relocation)>,
    sparse: Sparse,
    /// Percent of a core. It only rises, as in Redis: slabs become free towards the end of a pass.
    effort: u32,
    /// Whether the gaps have been too large for the node's budget to hold it back. That lasts too.
    is_pressing: bool,
    slices: u64,
    /// Bytes.
    moved: u64,
    /// Bytes of the slabs that it has emptied since the last purge.
    emptied: usize,
    begun: Instant,
    /// Milliseconds since then that the metrics have.
    reported: u64,
}

impl Pass {
    /// Returns the rest that the node's budget asks for.
    fn note_slice(&mut self) -> Duration {
        self.slices += 1;
        if !self.slices.is_multiple_of(SLICES_A_STEP) {
            return Duration::ZERO;
        }
        chores::measure_thread(Chore::Defrag);
        chores::rest(Chore::Defrag, self.is_pressing)
    }
}

fn usage_of(keyspaces: &[Arc<Keyspace>]) -> Usage {
    keyspaces.iter().fold(Usage::default(), |sum, keyspace| sum + keyspace.usage())
}

impl Defrag {
    fn run(mut self) {
        loop {
            if !self.pass_if_due() {
                chores::measure_thread(Chore::Defrag);
                sleep(LOOK_INTERVAL.max(chores::rest(Chore::Defrag, false)));
            }
        }
    }

    fn keyspaces(&self) -> Vec<Arc<Keyspace>> {
        self.context.keyspaces.load().values().flat_map(|first| first.databases().cloned()).collect()
    }

    /// Whether a pass was due.
    fn pass_if_due(&mut self) -> bool {
        let live = Arc::clone(&self.context.config.live());
        if !live.activedefrag {
            self.backoff = Backoff::default();
            return false;
        }
        let begun = Instant::now();
        let now = begun - self.started;
        let keyspaces = self.keyspaces();
        let usage = usage_of(&keyspaces);
        if self.last_look.is_some_and(|(at, then)| then == usage && now < at + IDLE_LOOK_INTERVAL) {
            return false;
        }
        let count = || keyspaces.iter().map(|keyspace| keyspace.table_slack()).sum::<u64>();
        let slack = self.tables.slack(usage, now, count);
        let before = Allocator::read();
        let evicted = self.context.metrics.evicted_keys.count();
        let passing = self.turnover.gaps(evicted, before.allocated, now);
        let waste = self.backoff.closable(before.gaps(), now).saturating_sub(passing) + slack;
        let Some(effort) = effort(&live, waste, before.allocated) else {
            self.last_look = Some((now, usage));
            return false;
        };
        if slack > 0 {
            self.tables.note_fitting(now);
        }
        let is_pressing = is_pressing(&live, waste, before.allocated);
        let skims = !is_pressing && !self.backoff.is_thorough();
        let relocation = || {
            let whole = Relocation::new(slack > 0);
            if skims { whole.skimming() } else { whole }
        };
        let left = keyspaces.into_iter().map(|keyspace| (Arc::downgrade(&keyspace), relocation()));
        let sparse = Sparse::default();
        let mut pass = Pass {
            left: left.collect(),
            sparse,
            effort,
            is_pressing,
            slices: 0,
            moved: 0,
            emptied: 0,
            begun,
            reported: 0,
        };

        keep_spares(false);
        while !pass.left.is_empty() && self.adjust(&mut pass) {
            self.work_until(&mut pass, Instant::now() + LOOK_INTERVAL);
        }
        keep_spares(true);
        self.flush_caches();
        self.context.metrics.defrag.effort.store(0, Relaxed);
        self.context.metrics.defrag.current_millis.store(0, Relaxed);

        // Keys that stood still have opened no gaps, so moves that have closed none were of no use.
        let moved = if !is_pressing && usage_of(&self.keyspaces()) == usage { 0 } else { pass.moved };
        let outcome = Outcome { gaps_before: before.gaps(), gaps_after: Allocator::read().gaps(), moved };
        debug!(?outcome, took = ?begun.elapsed(), effort = pass.effort, "a pass of defragmentation has ended");
        self.backoff.note(outcome, self.started.elapsed());
        true
    }

    /// Fits a pass to the settings and the gaps as they are now; false if it is to end.
    fn adjust(&mut self, pass: &mut Pass) -> bool {
        let live = self.context.config.live();
        let allocator = Allocator::read();
        let gaps = self.backoff.closable(allocator.gaps(), self.started.elapsed());
        let (least, most) = effort_bounds(&live);
        let due = effort(&live, gaps, allocator.allocated).unwrap_or(least);
        pass.effort = pass.effort.max(due).min(most);
        pass.is_pressing |= is_pressing(&live, gaps, allocator.allocated);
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
            let owed = pass.note_slice();
            let due = rest((ended - begun).min(LONGEST_SLICE), pass.effort).max(owed);
            if pass.left.last().is_some_and(|(_, relocation)| relocation.is_held_up()) {
                sleep(due.max(BUSY_REST));
            } else if due > overslept {
                sleep(due - overslept);
            } else if overslept < MAX_YIELDING {
                yield_now();
            }
            overslept = (overslept + ended.elapsed()).saturating_sub(due).min(MAX_OVERSLEPT);
            self.report(pass, done);
        }
    }

    fn work_slice(&self, Pass { left, sparse, moved, emptied, .. }: &mut Pass, end: Instant) -> Relocated {
        let mut done = Relocated::default();
        while let Some((keyspace, relocation)) = left.last_mut() {
            if let Some(keyspace) = keyspace.upgrade() {
                while !relocation.is_over() {
                    let mut is_loose = |address| {
                        // SAFETY: the keyspace asks only about allocations that it owns, under their slot's lock (see `IsLoose`).
                        let slab = unsafe { self.slabs.of(address) };
                        let Some(bytes) = sparse.leaving(slab) else { return false };
                        *moved += bytes as u64;
                        if slab.free + 1 == slab.regions {
                            *emptied += slab.bytes;
                        }
                        true
                    };
                    relocation.step(&keyspace, &mut is_loose, &mut done);
                    if *emptied >= PURGE_BYTES {
                        *emptied = 0;
                        purge();
                    }
                    if relocation.is_held_up() || Instant::now() >= end {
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
