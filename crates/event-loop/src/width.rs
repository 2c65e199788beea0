//! How many threads run the loop. Pure: it is told what they have used, and when.
//!
//! A further thread costs wake-ups and cold caches, so it is added only when the others have no time left. That is judged by
//! processor time: threads that are always busy but wait for a core, or for each other, gain nothing from one more.

use std::time::{Duration, Instant};

/// Between two decisions.
const PERIOD: Duration = Duration::from_millis(50);
/// Threads are added when each uses this much of a core.
const SATURATED: f64 = 0.9;
/// One goes when the others would each use less than this ...
const RELAXED: f64 = 0.75;
/// ... or when tasks have had a processor for less than this part of their time.
const CONTENDED: f64 = 0.8;
/// After that none is added for so long; twice as long each time that it happens again at once.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));

/// Sums over all threads of the loop, since its start.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// Time in tasks.
    pub busy: Duration,
    /// Time on a processor.
    pub processor: Duration,
    /// The part of that which was [spun](crate::spin), and so is free for more work.
    pub spun: Duration,
}

/// The number of active threads, and what it was last judged by.
pub struct Width {
    width: usize,
    most: usize,
    last: (Usage, Instant),
    paused_until: Instant,
    pause: Duration,
}

impl Width {
    /// One thread of so many.
    pub fn new(most: usize, now: Instant) -> Width {
        Width { width: 1, most, last: (Usage::default(), now), paused_until: now, pause: PAUSE.0 }
    }

    /// How many are to be active from now on.
    pub fn follow(&mut self, usage: Usage, now: Instant) -> usize {
        let (before, since) = self.last;
        if now < since + PERIOD {
            return self.width;
        }
        self.last = (usage, now);
        let worked = (usage.processor - before.processor).saturating_sub(usage.spun - before.spun);
        let cores = worked.div_duration_f64(now - since);
        let busy = (usage.busy - before.busy).div_duration_f64(now - since);
        if self.width > 1 && cores < CONTENDED * busy {
            let is_repeated = now < self.paused_until + self.pause;
            self.pause = if is_repeated { (2 * self.pause).min(PAUSE.1) } else { PAUSE.0 };
            (self.width, self.paused_until) = (self.width - 1, now + self.pause);
        } else if cores < RELAXED * (self.width - 1) as f64 {
            self.width -= 1;
        } else if cores >= SATURATED * self.width as f64 && now >= self.paused_until {
            self.width = (self.width + self.width.div_ceil(2)).min(self.most);
        }
        self.width
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The width in each period, on a machine with so many free cores, under loads that would keep so many busy.
    fn widths(free: f64, loads: impl IntoIterator<Item = f64>) -> Vec<usize> {
        let (mut now, mut usage) = (Instant::now(), Usage::default());
        let mut width = Width::new(8, now);
        let period = |load: f64| {
            let busy = load.min(width.width as f64);
            usage.busy += PERIOD.mul_f64(busy);
            usage.processor += PERIOD.mul_f64(busy.min(free));
            now += PERIOD;
            width.follow(usage, now)
        };
        loads.into_iter().map(period).collect()
    }

    #[test]
    fn threads_come_and_go_with_the_load() {
        assert_eq!(widths(16.0, [0.8, 20.0, 20.0, 20.0, 20.0, 20.0]), [1, 2, 3, 5, 8, 8]);
        assert_eq!(widths(16.0, [2.8, 2.8, 2.8, 2.8, 2.8, 0.5, 0.5, 0.5, 0.0]), [2, 3, 5, 4, 4, 3, 2, 1, 1]);
    }

    #[test]
    fn without_a_free_core_a_second_thread_is_tried_ever_more_rarely() {
        assert_eq!(widths(0.7, [5.0; 100]), [1; 100]);
        let tries = widths(1.0, [5.0; 400]).into_iter().filter(|width| *width > 1).count();
        assert_eq!(tries, 5);
    }
}
