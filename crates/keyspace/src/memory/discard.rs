//! Freeing much memory without holding anybody up.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};

/// What may wait to be freed; what comes when that many wait is freed where it is.
const MAX_WAITING: usize = 1024;

static WAITING: AtomicU64 = AtomicU64::new(0);
static FREED: AtomicU64 = AtomicU64::new(0);
static BEFORE_SLEEP: OnceLock<fn()> = OnceLock::new();

/// How much was left to the freeing thread. A value counts as one, and so do all keys of a flush.
#[derive(Clone, Copy, Debug, Default)]
pub struct Discarded {
    /// It has yet to free so many.
    pub waiting: u64,
    /// It has freed so many.
    pub freed: u64,
}

/// As of now, in the whole process.
pub fn discarded() -> Discarded {
    Discarded { waiting: WAITING.load(Relaxed), freed: FREED.load(Relaxed) }
}

/// Has the freeing thread call this whenever nothing is left to free. Only the first call counts.
pub fn before_sleep(call: fn()) {
    let _ = BEFORE_SLEEP.set(call);
}

/// The queue of the freeing thread. If the system refuses that thread, the next call tries again.
fn freeing_thread() -> Option<&'static SyncSender<Box<dyn Send>>> {
    static FREEING: OnceLock<SyncSender<Box<dyn Send>>> = OnceLock::new();
    if FREEING.get().is_none() {
        let (sender, waiting) = sync_channel::<Box<dyn Send>>(MAX_WAITING);
        let free = move || {
            for rubbish in waiting {
                drop(rubbish);
                FREED.fetch_add(1, Relaxed);
                if WAITING.fetch_sub(1, Relaxed) == 1
                    && let Some(call) = BEFORE_SLEEP.get()
                {
                    call();
                }
            }
        };
        std::thread::Builder::new().name("discard".into()).spawn(free).ok()?;
        // The loser of a race drops its sender, which ends its thread.
        let _ = FREEING.set(sender);
    }
    FREEING.get()
}

/// Drops `rubbish` on a thread for that; here and now if there is no thread to be had or too much waits for it.
pub fn discard(rubbish: impl Send + 'static) {
    let Some(freeing) = freeing_thread() else { return };
    WAITING.fetch_add(1, Relaxed);
    if freeing.try_send(Box::new(rubbish)).is_err() {
        WAITING.fetch_sub(1, Relaxed);
    }
}
