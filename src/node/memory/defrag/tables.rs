//! When the bytes that the slots' tables take too much count as gaps.
//!
//! While keys come and go, fitted tables would only grow again. So their slack counts once keys have become fewer, or stand still.

use std::time::Duration;

use slotcast_keyspace::memory::totals::Usage;

/// Keys have become fewer when their number has fallen by this part.
const FALLEN_PART: i64 = 16;
/// They stand still when their usage has been the same for so long.
const STILL: Duration = Duration::from_secs(5);
/// Between two counts, which read every slot, while the usage changes. The time doubles until the tables are fitted.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_INTERVAL: Duration = Duration::from_secs(60);

/// Follows the usage of all keyspaces together.
#[derive(Debug, Default)]
pub struct Tables {
    /// The most keys since the tables were last fitted.
    most_keys: i64,
    usage: Usage,
    changed_at: Duration,
    /// The last count, and whether the usage has changed since.
    slack: u64,
    is_stale: bool,
    counted_at: Duration,
    interval: Duration,
}

impl Tables {
    /// The bytes that a pass should save by fitting the tables. `count` finds out how many it can.
    pub fn slack(&mut self, usage: Usage, now: Duration, count: impl FnOnce() -> u64) -> u64 {
        if usage != self.usage {
            self.usage = usage;
            self.changed_at = now;
            self.is_stale = true;
        }
        self.most_keys = self.most_keys.max(usage.keys);
        let has_fallen = usage.keys < self.most_keys - self.most_keys / FALLEN_PART;
        let is_still = now >= self.changed_at + STILL;
        if !has_fallen && !is_still {
            return 0;
        }
        if self.is_stale && (is_still || now >= self.counted_at + self.interval) {
            self.slack = count();
            self.is_stale = false;
            self.counted_at = now;
            self.interval = (2 * self.interval).clamp(FIRST_INTERVAL, LONGEST_INTERVAL);
        }
        self.slack
    }

    /// A pass begins that fits the tables. What it leaves counts only after a change, or passes could repeat for ever.
    pub fn note_fitting(&mut self, now: Duration) {
        *self = Self { most_keys: self.usage.keys, usage: self.usage, changed_at: now, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(keys: i64, bytes: u64) -> Usage {
        Usage { keys, ..Usage::of_bytes(bytes as i64) }
    }

    #[test]
    fn slack_counts_once_after_churn_has_ended() {
        let mut tables = Tables::default();
        let mut passes = Vec::new();
        for second in 0..100 {
            let now = Duration::from_secs(second);
            if tables.slack(usage(1000, second.min(20)), now, || 7) > 0 {
                passes.push(second);
                tables.note_fitting(now);
            }
        }
        assert_eq!(passes, [25]);
    }

    #[test]
    fn counts_that_lead_to_no_pass_become_rare() {
        let mut tables = Tables::default();
        assert_eq!(tables.slack(usage(1000, 0), Duration::ZERO, || 7), 0);
        let mut counts = Vec::new();
        for second in 1..200 {
            let count = || {
                counts.push(second);
                7
            };
            assert_eq!(tables.slack(usage(900, second), Duration::from_secs(second), count), 7);
        }
        assert_eq!(counts, [1, 2, 4, 8, 16, 32, 64, 124, 184]);
    }
}
