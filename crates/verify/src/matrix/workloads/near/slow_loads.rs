//! When a cache may do without a cluster that is well: a load that waits beyond the soft timeout opens its breaker.

use std::time::{Duration, Instant};

/// The default of both libraries.
const SOFT_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest pause of an open breaker before it asks again.
const PAUSE: Duration = Duration::from_secs(1);

/// One cache's loads in one slot. They are timed whole, because only the cache sees their single replies.
#[derive(Default)]
pub struct SlowLoads {
    /// The starts of those under way.
    running: Vec<Instant>,
    /// When the last slow one ended.
    ended: Option<Instant>,
}

impl SlowLoads {
    pub fn begin(&mut self, now: Instant) {
        self.running.push(now);
    }

    pub fn end(&mut self, began: Instant, now: Instant) {
        if let Some(place) = self.running.iter().position(|other| *other == began) {
            self.running.swap_remove(place);
        }
        if now - began >= SOFT_TIMEOUT {
            self.ended = Some(now);
        }
    }

    /// Whether an open breaker explains a call that did without the cluster. It does not explain one that has waited in vain.
    pub fn explain(&self, began: Instant, now: Instant) -> bool {
        let is_open = self.running.iter().any(|load| now - *load >= SOFT_TIMEOUT)
            || self.ended.is_some_and(|ended| began < ended + PAUSE);
        is_open && now - began < PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_slow_load_explains_a_quick_call() {
        let (start, mut loads) = (Instant::now(), SlowLoads::default());
        let at = |ms| start + Duration::from_millis(ms);
        loads.begin(at(0));
        loads.end(at(0), at(99));
        loads.begin(at(200));
        assert!(!loads.explain(at(298), at(299)));
        assert!(loads.explain(at(299), at(300)));
        loads.end(at(200), at(400));
        assert!(loads.explain(at(1399), at(1400)));
        assert!(!loads.explain(at(1400), at(1401)));
        assert!(!loads.explain(at(300), at(5300)));
    }
}
