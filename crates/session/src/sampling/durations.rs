//! A histogram of sampled durations, right within a sixteenth.

use std::collections::BTreeMap;
use std::time::Duration;

/// The leading bits of a duration's nanoseconds that tell buckets apart. With them there are fewer than 1024 buckets.
const BITS: u32 = 5;

/// Weights by the least nanoseconds of their bucket.
#[derive(Debug, Default)]
pub struct Durations(BTreeMap<u64, u64>);

impl Durations {
    /// Adds a sample that stands for `weight` requests.
    pub fn add(&mut self, took: Duration, weight: u32) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let dropped = (u64::BITS - nanos.leading_zeros()).saturating_sub(BITS);
        *self.0.entry(nanos >> dropped << dropped).or_default() += u64::from(weight);
    }

    /// The time within which so many of a hundred were done; `None`: there is no sample.
    pub fn percentile(&self, percent: u64) -> Option<Duration> {
        let (wanted, mut seen) = ((self.0.values().sum::<u64>() * percent).div_ceil(100), 0);
        self.0.iter().find_map(|(nanos, weight)| {
            seen += weight;
            (seen >= wanted).then(|| Duration::from_nanos(*nanos))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_follow_the_weights() {
        let mut durations = Durations::default();
        assert_eq!(durations.percentile(50), None);
        durations.add(Duration::from_nanos(1_030), 98);
        durations.add(Duration::from_nanos(1 << 20), 2);
        let nanos = [50, 98, 99].map(|percent| durations.percentile(percent).unwrap().as_nanos());
        assert_eq!(nanos, [1_024, 1_024, 1 << 20]);
    }
}
