//! The lag in time: the age of the oldest write that the target lacks. The stream has no timestamps, so a write is dated by when the
//! tool first learnt of its offset, from the stream or from the master's INFO. The latter shows what is stuck on the way.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Dated offsets that are kept. Beyond that neighbours are merged, which can only overstate the lag.
const MAX_MARKS: usize = 4096;
/// A master that has not told its offset for so long may have taken any number of writes.
const SILENCE: Duration = Duration::from_secs(1);

/// The lag behind one master.
pub struct Lag {
    /// Rising offsets that the target has not reached, each with the time of its first sighting.
    marks: VecDeque<(u64, Instant)>,
    answered: Instant,
}

impl Lag {
    /// For a master that has just answered.
    pub fn new(now: Instant) -> Self {
        Self { marks: VecDeque::new(), answered: now }
    }

    /// The master's stream was at least so long at that time.
    pub fn saw(&mut self, offset: u64, at: Instant) {
        if self.marks.len() == MAX_MARKS {
            self.marks = self
                .marks
                .make_contiguous()
                .as_chunks::<2>()
                .0
                .iter()
                .map(|pair| (pair[1].0, pair[0].1))
                .collect();
        }
        if self.marks.back().is_none_or(|(last, _)| *last < offset) {
            self.marks.push_back((offset, at));
        }
    }

    /// The master has told where its stream ends. After a failover that may be before offsets seen earlier.
    pub fn sampled(&mut self, offset: u64, asked: Instant) {
        self.marks.iter_mut().filter(|(_, at)| *at < asked).for_each(|(mark, _)| *mark = offset.min(*mark));
        self.answered = asked;
        self.saw(offset, asked);
    }

    /// For how long the master has not answered, if that is unusual.
    pub fn silence(&self, now: Instant) -> Option<Duration> {
        Some(now - self.answered).filter(|silence| *silence >= SILENCE)
    }

    /// The lag of a target that has everything up to `committed`.
    pub fn at(&mut self, committed: u64, now: Instant) -> Duration {
        self.marks.drain(..self.marks.partition_point(|(offset, _)| *offset <= committed));
        self.marks.front().map(|(_, at)| now - *at).max(self.silence(now)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_age_of_the_oldest_missing_write_or_of_the_last_answer() {
        let start = Instant::now();
        let (mut lag, at) = (Lag::new(start), |ms| start + Duration::from_millis(ms));
        lag.saw(10, at(100));
        lag.sampled(90, at(200));
        lag.saw(20, at(300));
        assert_eq!([9, 10, 20].map(|committed| lag.at(committed, at(500)).as_millis()), [400, 300, 300]);
        lag.sampled(20, at(600));
        assert_eq!(lag.at(20, at(700)).as_millis(), 0, "a new master has no more than that");
        assert_eq!(lag.at(20, at(5600)).as_millis(), 5000);
        (6000..20_000).for_each(|ms| lag.saw(ms, at(ms)));
        lag.sampled(20_000, at(20_000));
        assert!(lag.marks.len() <= MAX_MARKS);
        assert!((10_000..10_100).contains(&lag.at(9999, at(20_000)).as_millis()));
    }
}
