//! When a writer has to wait for a cut's consumer, and when that consumer counts as stalled. Pure: it is told sizes and times.

use std::time::{Duration, Instant};

/// Bytes that all cuts of a process hold together before writers wait.
const MAX_HELD: usize = 32 << 20;
/// The least of it that each cut gets.
const MIN_SHARE: usize = 1 << 20;
/// Beyond the limit, writers may add one byte for so many that the consumer takes. Nothing can overtake a large value that is being
/// written, and they must not stand still for all of that time.
const CREDIT_RATIO: usize = 8;
/// A consumer is stalled if writers wait for so long, and it takes less than [`PROGRESS`]. Shorter than a write's timeout.
pub const PATIENCE: Duration = Duration::from_secs(2);
/// The same where a busy disk is the likely cause, and losing the snapshot again would be worse than the wait.
pub const LONG_PATIENCE: Duration = Duration::from_secs(10);
const PROGRESS: usize = 1 << 20;
/// The same for a consumer with [a patience of its own](Throttle::patience), which may not be slow either.
const BRISK_PROGRESS: usize = 4 << 20;
/// A waiting writer looks again after so long.
pub const LOOK: Duration = Duration::from_millis(20);

/// The limit of each of so many cuts.
pub fn share(cuts: usize) -> usize {
    (MAX_HELD / cuts.max(1)).max(MIN_SHARE)
}

/// Of one cut.
#[derive(Default)]
pub struct Throttle {
    /// [`LONG_PATIENCE`] counts.
    pub is_patient: bool,
    /// Takes the place of both kinds of patience.
    pub patience: Option<Duration>,
    /// See [`CREDIT_RATIO`].
    credit: usize,
    /// Since the last [`PROGRESS`]: bytes that were taken, and how long writers have waited.
    taken: usize,
    waited: Duration,
    /// Up to when waits are counted. Those of several writers overlap.
    counted: Option<Instant>,
}

impl Throttle {
    /// Whether a writer may add `cost` bytes to those that are held. Any one value may pass the limit.
    pub fn admits(&mut self, cost: usize, held: usize, limit: usize) -> bool {
        if held < limit {
            self.credit = 0;
            return true;
        }
        self.credit.checked_sub(cost).inspect(|left| self.credit = *left).is_some()
    }

    /// The consumer has taken so many bytes.
    pub fn note_taken(&mut self, bytes: usize) {
        self.credit = self.credit.saturating_add(bytes / CREDIT_RATIO);
        self.taken += bytes;
        if self.taken >= if self.patience.is_some() { BRISK_PROGRESS } else { PROGRESS } {
            (self.taken, self.waited) = (0, Duration::ZERO);
        }
    }

    /// A writer has waited for one [`LOOK`] at most. If it took longer, the whole process stood still.
    pub fn note_wait(&mut self, since: Instant, now: Instant) {
        let since = self.counted.replace(now).map_or(since, |counted| counted.max(since));
        self.waited += now.saturating_duration_since(since).min(2 * LOOK);
    }

    /// See [`PATIENCE`].
    pub fn is_stalled(&self) -> bool {
        self.waited >= self.patience.unwrap_or(if self.is_patient { LONG_PATIENCE } else { PATIENCE })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_writers_get_a_part_of_what_is_taken() {
        let mut throttle = Throttle::default();
        throttle.note_taken(8000);
        assert!(throttle.admits(1 << 30, 99, 100) && !throttle.admits(1, 100, 100));
        throttle.note_taken(8000);
        assert_eq!([600, 600, 400].map(|cost| throttle.admits(cost, 5000, 100)), [true, false, true]);
    }

    #[test]
    fn only_time_in_which_writers_wait_in_vain_counts() {
        let is_stalled = |looks: u32, each: Duration, taken: usize| {
            let (mut throttle, start) = (Throttle::default(), Instant::now());
            (0..looks).any(|n| {
                (0..3).for_each(|_| throttle.note_wait(start + each * n, start + each * (n + 1)));
                throttle.note_taken(taken);
                throttle.is_stalled()
            })
        };
        assert!(!is_stalled(99, LOOK, 0) && is_stalled(100, LOOK, 0));
        assert!(is_stalled(100, LOOK, 1000), "a trickle");
        assert!(!is_stalled(1000, LOOK, 20_000), "slow");
        assert!(!is_stalled(1, 10 * PATIENCE, 0), "a paused process");
    }
}
