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
    /// Holds requests back for so long: all, or those that may change something. A pause that is on gets neither shorter nor
    /// narrower by it, as in Redis: somebody else relies on that one.
    pub fn begin(&self, now: Millis, time: Millis, all: bool) {
        self.all.store(all || self.holds(false, now), Relaxed);
        self.until.fetch_max(now.saturating_add(time), Relaxed);
    }

    /// Lets them go on.
    pub fn end(&self) {
        self.until.store(0, Relaxed);
        self.ended.notify_waiters();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_further_pause_takes_nothing_from_the_first() {
        let pause = Pause::default();
        pause.begin(0, 1000, true);
        pause.begin(10, 10, false);
        assert!(pause.holds(false, 999) && !pause.is_on(1000));
        pause.begin(1000, 10, false);
        assert!(pause.holds(true, 1005) && !pause.holds(false, 1005));
        pause.end();
        assert!(!pause.is_on(1005));
    }
}
