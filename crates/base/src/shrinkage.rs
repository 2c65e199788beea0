//! When files are written anew because the data in them has shrunk. Pure: it is told the sizes and the time.
//!
//! A start loads a snapshot and replays the log behind it, so it needs the most memory that the data has taken since that snapshot
//! began. The files' lengths do not tell how much: one short request can make a long value, or remove all. So every size here is
//! in bytes of memory.

use std::iter::Sum;

use crate::time::Millis;

/// Data has shrunk if a start would need more than it takes by so many bytes ...
const MIN_EXCESS: u64 = 16 << 20;
/// ... and by this part of it.
const EXCESS_PART: u64 = 8;
/// Data still drains if it loses this part while a snapshot is put off ...
const DRAIN_PART: u64 = 16;
/// ... and at least so many bytes.
const MIN_DRAIN: u64 = 1 << 20;
/// Data has to stay small for so long before a snapshot. Each snapshot doubles that ...
const FIRST_WAIT: Millis = 2_000;
/// ... up to this ...
const LONGEST_WAIT: Millis = 300_000;
/// ... until the data has not been found shrunk for so long.
const CALM: Millis = 600_000;

/// One look at the memory that data takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// At this moment.
    pub current: u64,
    /// The most since the reading before, this moment included.
    pub recent: u64,
}

/// The memory that data takes, and what its files would need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// What a start needs.
    pub at_start: u64,
    /// What the data takes.
    pub data: Reading,
}

impl Need {
    /// By how much a snapshot that began now would lower the need.
    pub fn excess(self) -> u64 {
        self.at_start.saturating_sub(self.data.current)
    }

    /// Whether that is worth a snapshot.
    pub fn has_shrunk(self) -> bool {
        is_far_below(self.data.current, self.at_start)
    }

    /// Whether a part's own snapshot is worth it, once the whole [has shrunk](Need::has_shrunk). The parts that this leaves out
    /// have too little excess together to keep the whole so.
    pub fn contributes(self) -> bool {
        self.excess() > self.data.current / (2 * EXCESS_PART)
    }
}

impl Sum for Need {
    fn sum<I: Iterator<Item = Need>>(parts: I) -> Need {
        let mut whole = Need::default();
        for part in parts {
            whole.at_start += part.at_start;
            whole.data.current += part.data.current;
            whole.data.recent += part.data.recent;
        }
        whole
    }
}

fn is_far_below(bytes: u64, peak: u64) -> bool {
    peak.saturating_sub(bytes) > MIN_EXCESS.max(bytes / EXCESS_PART)
}

/// The most memory that data has taken since its newest snapshot began. It has to get every [`Reading`], in order.
#[derive(Debug, Default)]
pub struct Peak {
    /// Since the beginning of the snapshot that is on disk.
    stored: u64,
    /// Since the beginning of the last one, which may be under way or have failed.
    begun: u64,
}

impl Peak {
    /// Takes a reading in.
    pub fn observe(&mut self, data: Reading) -> Need {
        self.stored = self.stored.max(data.recent);
        self.begun = self.begun.max(data.recent);
        Need { at_start: self.stored, data }
    }

    /// A snapshot begins at this reading, or a moment later.
    pub fn begin_snapshot(&mut self, data: Reading) {
        self.observe(data);
        self.begun = data.current;
    }

    /// The snapshot that began last is on disk.
    pub fn note_stored(&mut self) {
        self.stored = self.begun;
    }
}

/// Puts a snapshot off until data has stayed small for a while. The wait grows with each snapshot, so a queue that fills and empties
/// gets none once the wait is longer than its cycle.
#[derive(Debug, Default)]
pub struct Settling {
    /// Since when the data has been small and has not drained further, and what it took then.
    low: Option<(Millis, u64)>,
    /// When it was last found small.
    last_low: Millis,
    /// Snapshots since the last calm.
    attempts: u32,
}

impl Settling {
    /// Whether a snapshot is due. To be asked about once a second.
    pub fn is_due(&mut self, need: Need, now: Millis) -> bool {
        let bytes = need.data.recent;
        if !is_far_below(bytes, need.at_start) {
            self.low = None;
            if now >= self.last_low + CALM {
                self.attempts = 0;
            }
            return false;
        }
        self.last_low = now;
        self.low.take_if(|(_, then)| then.saturating_sub(bytes) > MIN_DRAIN.max(*then / DRAIN_PART));
        let (since, _) = *self.low.get_or_insert((now, bytes));
        now >= since + FIRST_WAIT.saturating_mul(2_u64.saturating_pow(self.attempts)).min(LONGEST_WAIT)
    }

    /// The snapshot that was due is tried. If it fails, the next is due after a longer wait.
    pub fn note_attempt(&mut self) {
        self.low = None;
        self.attempts = self.attempts.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn steady(megabytes: u64) -> Reading {
        Reading { current: megabytes * MB, recent: megabytes * MB }
    }

    /// The seconds at which snapshots are written, and the megabytes that a start needs in the end.
    fn follow(seconds: u64, data: impl Fn(u64) -> Reading) -> (Vec<u64>, u64) {
        let mut peak = Peak::default();
        let mut settling = Settling::default();
        let mut snapshots = Vec::new();
        for second in 0..seconds {
            if settling.is_due(peak.observe(data(second)), second * 1000) {
                settling.note_attempt();
                peak.begin_snapshot(data(second));
                peak.note_stored();
                snapshots.push(second);
            }
        }
        (snapshots, peak.stored / MB)
    }

    #[test]
    fn data_that_is_steady_grows_or_is_small_gets_no_snapshot() {
        assert_eq!(follow(3600, |second| steady(1000 - second / 60 % 2 * 100)).0, [0_u64; 0]);
        assert_eq!(follow(3600, steady).0, [0_u64; 0]);
        assert_eq!(follow(3600, |second| steady(second / 60 % 2 * 16)).0, [0_u64; 0]);
    }

    #[test]
    fn a_sudden_loss_gets_one_snapshot_also_if_no_look_saw_the_peak() {
        assert_eq!(follow(3600, |second| steady(if second < 10 { 400 } else { 50 })), (vec![12], 50));
        let spike = |second| Reading { current: 0, recent: if second == 9 { 400 * MB } else { 0 } };
        assert_eq!(follow(3600, spike), (vec![12], 0));
    }

    #[test]
    fn a_drain_gets_few_snapshots_and_one_at_its_end() {
        for (seconds, most) in [(10_u64, 1), (60, 3), (3600, 9)] {
            let left = |second: u64| steady(10_000 * seconds.saturating_sub(second) / seconds);
            let (snapshots, needed) = follow(seconds + 600, left);
            assert!(snapshots.len() <= most && needed == 0, "{seconds} s: {snapshots:?}, {needed} MB");
        }
    }

    #[test]
    fn a_queue_gets_snapshots_only_at_first_and_after_its_last_cycle() {
        let queue = |second| steady(if second < 7200 && second % 20 < 10 { 1500 } else { 1000 });
        assert_eq!(follow(8000, queue), (vec![12, 34, 58, 7206], 1000));
        let between_looks = |_| Reading { current: 0, recent: 500 * MB };
        assert_eq!(follow(3600, between_looks).0, [0_u64; 0]);
    }

    #[test]
    fn the_wait_is_short_again_after_a_calm() {
        let hourly = |second| steady(if second % 3600 < 10 { 400 } else { 50 });
        assert_eq!(follow(3 * 3600, hourly).0, [12, 3612, 7212]);
    }

    #[test]
    fn a_snapshot_counts_once_it_is_stored_and_with_what_happened_meanwhile() {
        let mut peak = Peak::default();
        peak.begin_snapshot(Reading { current: 10 * MB, recent: 400 * MB });
        assert_eq!(peak.observe(steady(90)).at_start, 400 * MB);
        peak.note_stored();
        assert_eq!(peak.observe(steady(10)).at_start, 90 * MB);
    }

    #[test]
    fn many_small_parts_shrink_together() {
        let part = Need { at_start: 10 * MB, data: steady(1) };
        assert!(!part.has_shrunk() && part.contributes());
        assert!([part; 16].into_iter().sum::<Need>().has_shrunk());
        assert!(!Need { at_start: 1010 * MB, data: steady(1000) }.contributes());
    }
}
