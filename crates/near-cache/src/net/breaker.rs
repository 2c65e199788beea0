//! A circuit breaker a shard: one that has failed to answer isn't waited for by everybody.
//!
//! After a failure a shard is left alone for a pause that grows. Whoever comes then does without it at once; the first who
//! comes after the pause asks, and an answer closes the breaker. No I/O; times come from the caller.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::events::{Event, Events};
use crate::follow::pause::Pause;

/// The longest pause.
const LONGEST: Duration = Duration::from_secs(1);
/// Where the shard isn't known.
pub const SOMEWHERE: u32 = u32::MAX;

/// After the pause one is let through, and the next after this, should nothing have come of it.
const PROBE: Duration = Duration::from_millis(100);

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Breaker {
    /// Where it is told that one opens or closes.
    pub events: Events,
    /// Shards that failed and have not answered since.
    open: Mutex<HashMap<u32, Open>>,
}

#[derive(Debug, Default)]
struct Open {
    pause: Pause,
    /// When somebody was let through.
    probed: Option<Duration>,
}

impl Breaker {
    /// Whether it has failed and not answered since.
    pub fn is_open(&self, shard: u32) -> bool {
        self.open.lock().contains_key(&shard)
    }

    /// Whether whoever asks this is to ask the shard.
    pub fn admits(&self, shard: u32, now: Duration) -> bool {
        let mut open = self.open.lock();
        let Some(open) = open.get_mut(&shard) else { return true };
        let admits = open.pause.is_over(now) && open.probed.is_none_or(|at| now >= at + PROBE);
        if admits {
            open.probed = Some(now);
        }
        admits
    }

    /// It did not answer, or nobody served it.
    pub fn failed(&self, shard: u32, now: Duration) {
        let mut all = self.open.lock();
        let is_new = !all.contains_key(&shard);
        let open = all.entry(shard).or_default();
        // Of many who have waited together one counts.
        if open.pause.is_over(now) {
            open.pause.fail(now, LONGEST, &mut rand::rng());
            open.probed = None;
        }
        if is_new {
            self.tell(shard, true);
        }
    }

    /// It has answered.
    pub fn answered(&self, shard: u32) {
        let mut open = self.open.lock();
        if open.remove(&shard).is_some() {
            self.tell(shard, false);
        }
    }

    fn tell(&self, shard: u32, is_open: bool) {
        let shard = Some(shard).filter(|shard| *shard != SOMEWHERE);
        self.events.tell(|| Event::Breaker { shard, is_open });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_has_failed_is_asked_by_one_now_and_then_until_it_answers() {
        let (breaker, mut now, mut asked) = (Breaker::default(), Duration::from_secs(1), 0);
        while now < Duration::from_secs(11) {
            if breaker.admits(1, now) {
                asked += 1;
                breaker.failed(1, now);
            }
            assert!(breaker.is_open(1) && breaker.admits(2, now));
            now += Duration::from_millis(1);
        }
        assert!((10..=30).contains(&asked), "{asked} times in 10 s");
        breaker.answered(1);
        assert!(!breaker.is_open(1) && breaker.admits(1, now));
    }
}
