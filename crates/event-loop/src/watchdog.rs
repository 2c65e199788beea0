//! The thread that does nothing but look at the loop: it replaces threads that have stalled, and fits their number to the load.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::threads::Shared;
use crate::width::{Usage, Width};

/// A task that runs for longer stalls its thread. It is also the time between two looks, so others wait for at most twice as long.
const STALL: Duration = Duration::from_millis(5);
/// The same right behind a stall: every client that wants the same lock will stall a thread too, one after the other.
const NEXT_STALL: Duration = Duration::from_micros(250);
/// The watchdog rests when there was no request for so long: it looks only this often, until one comes.
const UNUSED: Duration = Duration::from_millis(100);

/// Runs for ever.
pub fn watch(shared: &Arc<Shared>, most: usize, is_always_wide: &dyn Fn() -> bool) {
    let (mut limit, mut last_use, mut last_stall) = (STALL, Instant::now(), Instant::now());
    let (mut width, mut has_failed) = (Width::new(most, last_use), false);
    loop {
        let least = if is_always_wide() { most } else { 1 };
        let (mut state, now) = (shared.state.lock(), Instant::now());
        let usage = Usage { busy: state.busy, processor: Duration::from_nanos(shared.used.load(Relaxed)) };
        let stalls = state.stalls;
        state.review(width.follow(usage, now).max(least), limit, now);
        let is_stalled = state.stalled() > 0;
        if state.stalls > stalls {
            last_stall = now;
        }
        limit = if is_stalled && now < last_stall + STALL { NEXT_STALL } else { STALL };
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
