//! When a pass of defragmentation begins, and how much of a core it gets.

use std::time::Duration;

use slotcast_config::setting::Live;

/// A pass has gained something if it has moved this part of the gaps' bytes or closed this part of them ...
const GAIN_PART: u64 = 16;
/// ... and at least so many bytes: what lies in the slabs that are being filled moves in every pass.
const LEAST_GAIN: u64 = 1 << 20;
/// Gaps that no pass could close are tried again after so long, since a snapshot or a slow command may have held them. The time
/// doubles with each retry that fails.
const FIRST_RETRY: Duration = Duration::from_secs(10);
const LONGEST_RETRY: Duration = Duration::from_secs(3600);

/// A cache that evicts frees keys in batches, and the next writes fill their places. Up to this part of its memory is such gaps.
const TURNOVER_PART: u64 = 64;
/// A cache counts as evicting for so long after it has.
const EVICTING: Duration = Duration::from_secs(2);

/// Whether a cache is evicting.
#[derive(Debug, Default)]
pub struct Turnover {
    evicted: u64,
    until: Duration,
}

impl Turnover {
    /// Bytes of gaps that writes will close by themselves, on a node that has evicted so many keys since its start.
    pub fn gaps(&mut self, evicted: u64, allocated: u64, now: Duration) -> u64 {
        if std::mem::replace(&mut self.evicted, evicted) < evicted {
            self.until = now + EVICTING;
        }
        if now < self.until { allocated / TURNOVER_PART } else { 0 }
    }
}

/// The least and the greatest percentage of a core. The directives take any number, but a pass has to both work and rest.
pub fn effort_bounds(live: &Live) -> (u32, u32) {
    let most = live.active_defrag_cycle_max.clamp(1, 99);
    (live.active_defrag_cycle_min.clamp(1, most), most)
}

/// The percentage of a core that so many wasted bytes deserve; `None`: they are too few for a pass.
pub fn effort(live: &Live, waste: u64, allocated: u64) -> Option<u32> {
    let percent = waste as f64 * 100.0 / allocated.max(1) as f64;
    let lower = f64::from(live.active_defrag_threshold_lower);
    if waste < live.active_defrag_ignore_bytes.max(1) || percent < lower {
        return None;
    }
    let upper = f64::from(live.active_defrag_threshold_upper);
    let urgency = if percent >= upper { 1.0 } else { (percent - lower) / (upper - lower) };
    let (least, most) = effort_bounds(live);
    Some(least + (f64::from(most - least) * urgency) as u32)
}

/// Whether so many wasted bytes matter more than processor time: from half of the upper threshold on.
pub fn is_pressing(live: &Live, waste: u64, allocated: u64) -> bool {
    waste as f64 * 100.0 / allocated.max(1) as f64 >= f64::from(live.active_defrag_threshold_upper) / 2.0
}

/// How long to rest after working, to take this percentage of the time.
pub fn rest(worked: Duration, effort: u32) -> Duration {
    worked * 100u32.saturating_sub(effort) / effort.max(1)
}

/// What a pass has found and left, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    pub gaps_before: u64,
    pub gaps_after: u64,
    pub moved: u64,
}

/// Keeps passes from repeating for gaps that are not between keys, such as those between clients' buffers.
#[derive(Debug, Default)]
pub struct Backoff {
    /// The last pass has gained nothing, so the next one empties every slab that has a gap.
    is_thorough: bool,
    /// Bytes of gaps that a thorough pass has left, and until when they do not count.
    stuck: u64,
    until: Duration,
    retry: Duration,
}

impl Backoff {
    /// Whether the next pass is to spare no slab.
    pub fn is_thorough(&self) -> bool {
        self.is_thorough
    }

    /// The part of the gaps that a pass may close.
    pub fn closable(&mut self, gaps: u64, now: Duration) -> u64 {
        self.stuck = if now < self.until { self.stuck.min(gaps) } else { 0 };
        gaps - self.stuck
    }

    /// Learns from a pass that has ended. While writes open new gaps, only the moved bytes show that it was of use.
    pub fn note(&mut self, pass: Outcome, now: Duration) {
        let gain = pass.moved.max(pass.gaps_before.saturating_sub(pass.gaps_after));
        let closable = pass.gaps_before.saturating_sub(self.stuck);
        if gain >= (closable / GAIN_PART).max(LEAST_GAIN) {
            self.is_thorough = false;
            self.retry = Duration::ZERO;
        } else if self.is_thorough {
            // A pass before the wait has ended is for new gaps. Dozens of those fail while the keys of moved slots are being freed.
            let wait = if now < self.until { self.retry } else { 2 * self.retry };
            self.retry = wait.clamp(FIRST_RETRY, LONGEST_RETRY);
            // Gaps that opened during the pass have not been tried yet.
            self.stuck = pass.gaps_before;
            self.until = now + self.retry;
        } else {
            self.is_thorough = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn live(thresholds: (u32, u32), cycles: (u32, u32)) -> Live {
        Live {
            active_defrag_ignore_bytes: 4 * MB,
            active_defrag_threshold_lower: thresholds.0,
            active_defrag_threshold_upper: thresholds.1,
            active_defrag_cycle_min: cycles.0,
            active_defrag_cycle_max: cycles.1,
            ..Live::default()
        }
    }

    #[test]
    fn the_gaps_of_eviction_are_left_to_writes_until_it_ends() {
        let mut turnover = Turnover::default();
        let looks = [(0, 0), (5, 1), (5, 2), (9, 3), (9, 4), (9, 5)];
        let gaps =
            looks.map(|(evicted, second)| turnover.gaps(evicted, 640 * MB, Duration::from_secs(second)) / MB);
        assert_eq!(gaps, [0, 10, 10, 10, 10, 0]);
    }

    #[test]
    fn effort_rises_with_the_gaps_between_the_thresholds() {
        let live = live((2, 10), (5, 75));
        let efforts = [19, 20, 60, 100, 5000].map(|gaps| effort(&live, gaps * MB, 1000 * MB));
        assert_eq!(efforts, [None, Some(5), Some(40), Some(75), Some(75)]);
        assert_eq!(effort(&live, 3 * MB, MB), None);
        assert_eq!([5, 50, 75].map(|effort| rest(Duration::from_millis(3), effort).as_millis()), [57, 3, 1]);
    }

    #[test]
    fn gaps_press_from_half_of_the_upper_threshold() {
        let live = live((1, 10), (5, 75));
        assert_eq!([49, 50].map(|gaps| is_pressing(&live, gaps * MB, 1000 * MB)), [false, true]);
    }

    #[test]
    fn settings_that_contradict_each_other_keep_the_greatest_effort() {
        for (thresholds, cycles) in [((10, 10), (1, 25)), ((10, 0), (1, 25)), ((0, 100), (60, 25))] {
            assert_eq!(effort(&live(thresholds, cycles), 10 * MB, 100 * MB), Some(25));
        }
    }

    #[test]
    fn extreme_settings_leave_both_work_and_rest() {
        assert_eq!(effort_bounds(&live((2, 10), (0, 0))), (1, 1));
        let live = Live { active_defrag_ignore_bytes: 0, ..live((0, 10), (0, 100)) };
        assert_eq!([0, 1, 100 * MB].map(|waste| effort(&live, waste, 100 * MB)), [None, Some(1), Some(99)]);
    }

    #[test]
    fn passes_that_gain_nothing_become_rare_and_new_gaps_still_count() {
        let mut backoff = Backoff::default();
        let mut passes = Vec::new();
        for second in 0..10_000 {
            let now = Duration::from_secs(second);
            if backoff.closable(50 * MB, now) > 0 {
                passes.push((second, backoff.is_thorough()));
                backoff.note(Outcome { gaps_before: 50 * MB, gaps_after: 50 * MB, moved: MB / 2 }, now);
            }
        }
        assert_eq!(passes[..4], [(0, false), (1, true), (11, true), (31, true)]);
        assert_eq!(passes.len(), 12);
        let now = Duration::from_secs(10_000);
        assert_eq!([70, 10, 30].map(|gaps| backoff.closable(gaps * MB, now) / MB), [20, 0, 20]);
    }

    #[test]
    fn gaps_that_open_pass_after_pass_are_tried_again_soon_after_the_last() {
        let mut backoff = Backoff::default();
        for second in 1..=30 {
            let gaps_before = 10 * second * MB;
            let pass = Outcome { gaps_before, gaps_after: gaps_before + 10 * MB, moved: 0 };
            backoff.note(pass, Duration::from_secs(second));
        }
        assert_eq!(
            [39, 40].map(|second| backoff.closable(20 * MB, Duration::from_secs(second)) / MB),
            [0, 20]
        );
    }

    #[test]
    fn passes_go_on_while_writes_open_more_gaps_than_they_close() {
        let mut backoff = Backoff::default();
        for _ in 0..3 {
            backoff
                .note(Outcome { gaps_before: 50 * MB, gaps_after: 60 * MB, moved: 40 * MB }, Duration::ZERO);
        }
        assert!(backoff.closable(60 * MB, Duration::ZERO) == 60 * MB && !backoff.is_thorough());
    }
}
