//! The thread that does nothing but look at the loop: it replaces threads that have stalled, and fits their number to the load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use slotcast_base::platform;
use tracing::warn;

use crate::state::STALL;
use crate::threads::{Locked, Shared};
use crate::width::{Usage, Width};

/// The watchdog rests when there was no request for so long: it looks only this often, until one comes.
const UNUSED: Duration = Duration::from_millis(100);

/// Whether any thread was stalled at the last look. Every request reads it, so it is no field behind a pointer.
pub static HAS_STALLED: AtomicBool = AtomicBool::new(false);

/// Runs for ever.
pub fn watch(shared: &Arc<Shared>, most: usize, is_always_wide: &dyn Fn() -> bool) {
    let mut last_use = Instant::now();
    let mut width = Width::new(most, last_use);
    let mut has_failed = false;
    loop {
        let least = if is_always_wide() { most } else { 1 };
        let (mut state, now) = (shared.state.lock(), Instant::now());
        let usage = Usage {
            busy: state.busy,
            spun: state.spin.spent,
            processor: Duration::from_nanos(shared.used.load(Relaxed)),
        };
        state.review(width.follow(usage, now).max(least), now);
        let is_stalled = state.stalled() > 0;
        HAS_STALLED.store(is_stalled, Relaxed);
        count_computing(&mut state);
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
        thread::park_timeout(if rests { UNUSED } else { STALL });
    }
}

/// Finds which stalled clients compute. The others have lost a race for a lock, or wait for something else that they cannot park for.
fn count_computing(state: &mut MutexGuard<'_, Locked>) {
    for thread in Vec::from_iter(state.in_requests()) {
        let Some(&id) = state.ids.get(&thread) else { continue };
        if MutexGuard::unlocked(state, || is_waiting(id)) {
            state.computing.remove(&thread);
        } else {
            state.note_computing(thread);
        }
    }
}

/// Processor time would not tell: a thread gets none while it waits for a core either. Where the system does not say, it counts as
/// waiting, or two clients at a lock would stop all others.
fn is_waiting(thread: Option<i32>) -> bool {
    thread.and_then(platform::is_thread_waiting).unwrap_or(true)
}
