//! How fast a node's shards evict keys, from the counter that comes with each proof of freshness.

use std::time::Duration;

/// Of one connection: another node's counter has other values.
#[derive(Debug, Default)]
pub struct EvictionRate {
    /// The last count, and when it was asked for.
    last: Option<(i64, Duration)>,
    per_second: u64,
}

impl EvictionRate {
    /// The counter may have begun again, which counts as no eviction.
    pub fn note(&mut self, count: i64, asked_at: Duration) {
        let Some((before, since)) = self.last.replace((count, asked_at)) else { return };
        let evicted = u64::try_from(count.saturating_sub(before)).unwrap_or(0);
        let millis = u64::try_from(asked_at.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        self.per_second = evicted.saturating_mul(1000).div_ceil(millis.max(1));
    }

    /// Between the last two counts. It is rounded up, so that only a node without evictions has 0.
    pub fn per_second(&self) -> u64 {
        self.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_growth_of_the_counter_counts() {
        let mut rate = EvictionRate::default();
        let rates = [(500, 0), (600, 250), (600, 500), (3, 750), (4, 9000)].map(|(count, ms)| {
            rate.note(count, Duration::from_millis(ms));
            rate.per_second()
        });
        assert_eq!(rates, [0, 400, 0, 0, 1]);
    }
}
