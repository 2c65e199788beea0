//! When a subscriber may get its next push: a token bucket, so that changes are batched only under load.

use std::time::Duration;

use tokio::time::Instant;

/// Lets `burst` pushes go at once, and earns one more per `interval`.
#[derive(Debug)]
pub struct Pace {
    interval: Duration,
    burst: u32,
    /// When the bucket is full again; none: no push has gone yet.
    full: Option<Instant>,
}

impl Pace {
    /// With a full bucket.
    pub fn new(interval: Duration, burst: u32) -> Self {
        Self { interval, burst, full: None }
    }

    /// How long changes have to wait; at most the interval.
    pub fn delay(&self, now: Instant) -> Duration {
        let debt = self.full.map_or(Duration::ZERO, |full| full.saturating_duration_since(now));
        debt.saturating_sub(self.interval * self.burst.saturating_sub(1))
    }

    /// A push has gone. One that went early, with a heartbeat, leaves the bucket empty and no more than that.
    pub fn note_push(&mut self, now: Instant) {
        let full = self.full.map_or(now, |full| full.max(now)) + self.interval;
        self.full = Some(full.min(now + self.interval * self.burst));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    #[test]
    fn a_burst_goes_at_once_and_no_later_change_waits_longer_than_the_interval() {
        let now = Instant::now();
        let mut pace = Pace::new(INTERVAL, 3);
        let delays = [(); 6].map(|()| {
            let delay = pace.delay(now).as_millis();
            pace.note_push(now);
            delay
        });
        assert_eq!(delays, [0, 0, 0, 10, 10, 10]);
        assert_eq!(pace.delay(now + INTERVAL), Duration::ZERO);
    }

    #[test]
    fn pushes_that_are_rarer_than_the_interval_never_wait() {
        let begun = Instant::now();
        let mut pace = Pace::new(INTERVAL, 1);
        for now in (0..100).map(|n| begun + INTERVAL * n) {
            assert_eq!(pace.delay(now), Duration::ZERO);
            pace.note_push(now);
        }
    }
}
