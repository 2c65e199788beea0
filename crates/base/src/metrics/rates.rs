//! How much is done a second, of late: INFO's `instantaneous_` figures. Upkeep takes a sample each time it runs.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Samples that count: the last second or two.
const SAMPLES: usize = 16;

/// What is counted: requests, bytes read, bytes written.
pub type Counts = [u64; 3];

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Rates(Mutex<VecDeque<(u64, Counts)>>);

impl Rates {
    /// Takes a sample at `now` (ms).
    pub fn sample(&self, now: u64, counts: Counts) {
        let mut samples = self.0.lock();
        samples.push_back((now, counts));
        if samples.len() > SAMPLES {
            samples.pop_front();
        }
    }

    /// Of each so many a second.
    pub fn a_second(&self) -> [f64; 3] {
        let samples = self.0.lock();
        let (Some((since, before)), Some((until, after))) = (samples.front(), samples.back()) else {
            return [0.0; 3];
        };
        let seconds = until.saturating_sub(*since).max(1) as f64 / 1000.0;
        // They begin anew with CONFIG RESETSTAT.
        std::array::from_fn(|at| after[at].saturating_sub(before[at]) as f64 / seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_last_samples() {
        let rates = Rates::default();
        assert_eq!(rates.a_second(), [0.0; 3]);
        (0..100).for_each(|n| rates.sample(n * 100, [if n < 50 { 0 } else { n * 20 }, n, 0]));
        assert_eq!(rates.a_second(), [200.0, 10.0, 0.0]);
    }
}
