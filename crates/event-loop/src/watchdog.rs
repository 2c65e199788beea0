//! The thread that does nothing but look at the loop: it replaces threads that have stalled, and fits their number to the load.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use nix::unistd::Pid;
use parking_lot::MutexGuard;
use tracing::warn;

use crate::state::STALL;
use crate::threads::{Locked, Shared};
use crate::width::{Usage, Width};

/// Between two looks there is a [`STALL`], so others wait for at most twice as long. This takes its place, for clients, once one is found
/// waiting: every other that wants the same lock will stall a thread too, one after the other.
const NEXT_STALL: Duration = Duration::from_micros(250);
/// Clients that were found waiting are looked at again so often: they may have waited only for the allocator, or another brief lock.
const RECOUNT: Duration = Duration::from_millis(20);
/// The watchdog rests when there was no request for so long: it looks only this often, until one comes.
const UNUSED: Duration = Duration::from_millis(100);

/// Runs for ever.
pub fn watch(shared: &Arc<Shared>, most: usize, is_always_wide: &dyn Fn() -> bool) {
    let (mut limit, mut last_use, mut last_waiter) = (STALL, Instant::now(), Instant::now());
    let (mut width, mut has_failed, mut last_recount) = (Width::new(most, last_use), false, last_use);
    loop {
        let least = if is_always_wide() { most } else { 1 };
        let (mut state, now) = (shared.state.lock(), Instant::now());
        let usage = Usage { busy: state.busy, processor: Duration::from_nanos(shared.used.load(Relaxed)) };
        state.review(width.follow(usage, now).max(least), limit, now);
        let is_stalled = state.stalled() > 0;
        shared.has_stalled.store(is_stalled, Relaxed);
        let mut threads = state.computing.clone();
        if is_stalled && now >= last_recount + RECOUNT {
            (threads, last_recount) = (state.in_requests().collect(), now);
        }
        if note_waiters(&mut state, threads) {
            last_waiter = now;
        }
        limit = if is_stalled && now < last_waiter + STALL { NEXT_STALL } else { STALL };
        if std::mem::take(&mut state.is_in_use) || is_stalled {
            last_use = now;
        }
        let rests = now >= last_use + UNUSED && state.width == least;
        state.resting = rests.then(thread::current);
        match shared.wake_if_needed(state) {
            Err(error) if !std::mem::replace(&mut has_failed, true) => {
                warn!(%error, "cannot start a thread: a slow request may hold up all others, and cause an election");
            }
            woken => has_failed = woken.is_err(),
        }
        thread::park_timeout(if rests { UNUSED } else { limit });
    }
}

/// Finds which of these clients wait, most likely for a slot's lock; whether any of those was taken to compute.
fn note_waiters(state: &mut MutexGuard<'_, Locked>, threads: BTreeSet<usize>) -> bool {
    let ids =
        Vec::from_iter(threads.into_iter().filter_map(|thread| {
            Some((thread, *state.ids.get(&thread)?, state.computing.contains(&thread)))
        }));
    if ids.is_empty() {
        return false;
    }
    let (waiting, computing): (Vec<_>, Vec<_>) =
        MutexGuard::unlocked(state, || ids.into_iter().partition(|(_, id, _)| is_waiting(*id)));
    computing.into_iter().for_each(|(thread, ..)| state.note_computing(thread));
    // One that has begun to count meanwhile has got its lock since it was looked at.
    waiting.iter().filter(|(thread, _, counted)| *counted && state.computing.remove(thread)).count() > 0
}

/// Processor time would not tell: a thread gets none while it waits for a core either. Where `/proc` cannot be read it counts as
/// waiting, or two clients at a lock would stop all others.
fn is_waiting(thread: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with('S'))
}
