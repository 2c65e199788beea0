//! The age of the oldest unfinished entry of a log, from samples of the log's end. Writes need no timestamps for it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Samples that are kept. Further entries count as being as old as the last sample.
const MAX_SAMPLES: usize = 256;

/// Ends that the log has had and that are not reached yet, and when each was first seen.
#[derive(Default)]
pub struct Backlog(VecDeque<(u64, Instant)>);

impl Backlog {
    /// Notes where the log ends now. Returns for how long the oldest unfinished entry has been seen.
    pub fn age(&mut self, end: u64, is_reached: impl Fn(u64) -> bool, now: Instant) -> Duration {
        let is_full = self.0.len() == MAX_SAMPLES;
        match self.0.back_mut() {
            Some((last, _)) if is_full || *last == end => *last = end,
            _ => self.0.push_back((end, now)),
        }
        self.0.retain(|(position, _)| *position <= end && !is_reached(*position));
        self.0.front().map_or(Duration::ZERO, |(_, seen)| now - *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_log_is_young_and_a_stuck_one_grows_old() {
        let start = Instant::now();
        let mut backlog = Backlog::default();
        let mut age = |second: u64, end: u64, reached: u64| {
            backlog.age(end, |position| position <= reached, start + Duration::from_secs(second)).as_secs()
        };
        for second in 1..=10 {
            assert_eq!(age(second, second, second - 1), 0);
        }
        for second in 11..1000 {
            assert_eq!(age(second, second, 9), second - 10);
        }
        assert_eq!(age(1000, 9, 9), 0, "the log was truncated");
    }
}
