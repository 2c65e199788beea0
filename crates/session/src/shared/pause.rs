//! CLIENT PAUSE: all requests of a node, or those that may change something, are held back for a while.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use slotcast_base::time::{Clock, Millis};
use tokio::sync::Notify;

/// See the module's documentation.
#[derive(Default)]
pub struct Pause {
    /// Unix ms; past: nothing is held back.
    until: AtomicU64,
    /// Reads too.
    all: AtomicBool,
    ended: Notify,
}

impl Pause {
    /// Holds requests back until then: all, or those that may change something.
    pub fn begin(&self, until: Millis, all: bool) {
        self.all.store(all, Relaxed);
        self.until.store(until, Relaxed);
        // Whoever waits looks at the new end.
        self.ended.notify_waiters();
    }

    /// Lets them go on.
    pub fn end(&self) {
        self.begin(0, false);
    }

    /// Whether anything is held back.
    #[inline]
    pub fn is_on(&self, now: Millis) -> bool {
        now < self.until.load(Relaxed)
    }

    /// Whether a request is held back that `changes` something, or doesn't.
    pub fn holds(&self, changes: bool, now: Millis) -> bool {
        self.is_on(now) && (changes || self.all.load(Relaxed))
    }

    /// Ends when there may be nothing more to wait for.
    pub async fn over(&self, clock: &Clock) {
        let ended = self.ended.notified();
        let left = self.until.load(Relaxed).saturating_sub(clock.now());
        let _ = tokio::time::timeout(Duration::from_millis(left), ended).await;
    }
}
