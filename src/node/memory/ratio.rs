//! How many bytes another node needs for one byte here, for the keys of one shard.
//!
//! A report does not say how much of the log its sender had applied. Its size may belong to any size that the replica here has had
//! lately, so it only bounds the ratio. The ratio moves no further than to those bounds, and so stands still while the keys are of
//! one kind.

use std::time::Duration;

use tokio::time::Instant;

/// A report may lag by so much. The ratio follows a change in the kind of keys as late.
const LAG: Duration = Duration::from_secs(1);
/// The sizes here during that time are remembered in so many periods.
const PERIODS: usize = 4;
/// A replica with less than this part of the bytes here lacks keys.
const MIN_RATIO: f64 = 0.5;
/// More than any release needs for another's byte. It bounds what a wrong report can have evicted.
const MAX_RATIO: f64 = 32.0;
/// In a smaller replica, a few writes that only one node has applied would decide the ratio.
const MIN_BYTES: u64 = 32 << 10;
/// A replica that is being rebuilt gains on the one here by at least this factor within [`LAG`].
const MIN_GAIN: f64 = 1.001;
/// The replica here has had a [`Fall`] if it has lost more than this part.
const FALL_PART: u64 = 4;
/// A size here explains a report that is larger than the ratio says by up to this factor.
const SLACK: f64 = 1.125;
/// A rise has had its evictions within this time, and a replica that applies entries has reported another size.
const RESPONSE: Duration = Duration::from_secs(3);
/// A replica whose size has kept changing for so long after a [`Fall`] is taken to have keys of another kind.
const CATCH_UP: Duration = Duration::from_secs(30);

/// The two replicas at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Of this node's.
    pub own: u64,
    /// Of the other node's, by its last report.
    pub reported: u64,
    /// This node leads the shard, so the other replica is never ahead.
    pub leads: bool,
}

/// The estimate, and what it rests on.
#[derive(Debug)]
pub struct Ratio {
    value: f64,
    seen: Option<Seen>,
    /// The greatest size here since the reported size last changed.
    peak: u64,
    fall: Option<Fall>,
    /// When the value last rose.
    risen: Option<Instant>,
}

/// A loss of keys here that the reports have not followed. The other replica may still have those keys, so the ratio does not rise.
#[derive(Debug)]
struct Fall {
    /// The size here before it.
    from: u64,
    /// The keys may have been evicted for a rise of the ratio. A further rise would feed on that.
    follows_rise: bool,
    /// When the reported size last changed, and since when it has done so without a pause.
    changed: Instant,
    changing_since: Instant,
    /// Since when the size here explains the reports.
    followed_since: Option<Instant>,
    /// When the reported size last fell.
    dropped: Option<Instant>,
}

#[derive(Debug)]
struct Seen {
    change: Change,
    /// The sizes here in the present period, and in those before it.
    ranges: [Range; 1 + PERIODS],
    period_began: Instant,
    /// While the other replica may be in the middle of a rebuild: its bytes for each one here when it last gained, and when that was.
    rebuild: Option<(f64, Instant)>,
}

/// The last change of the reported size.
#[derive(Clone, Copy, Debug)]
struct Change {
    from: u64,
    to: u64,
    /// The size here at that time. A replica that stands still is compared with this, whatever has happened here since.
    own: u64,
    at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Range {
    least: u64,
    most: u64,
}

impl Range {
    fn of(bytes: u64) -> Self {
        Self { least: bytes, most: bytes }
    }

    fn join(self, other: Self) -> Self {
        Self { least: self.least.min(other.least), most: self.most.max(other.most) }
    }
}

impl Seen {
    fn new(Sizes { own, reported, .. }: Sizes, now: Instant) -> Self {
        let change = Change { from: 0, to: reported, own, at: now };
        // The first report may come in the middle of a rebuild.
        Self { change, ranges: [Range::of(own); 1 + PERIODS], period_began: now, rebuild: Some((0.0, now)) }
    }

    /// Takes in the sizes, and returns those here that the report may belong to.
    fn note(&mut self, Sizes { own, reported, .. }: Sizes, now: Instant) -> Range {
        if reported != self.change.to {
            self.change = Change { from: self.change.to, to: reported, own, at: now };
        }
        // All periods that have passed end, or a node that looks seldom would remember for longer.
        let passed = (now - self.period_began).as_millis() * PERIODS as u128 / LAG.as_millis();
        for _ in 0..passed.min(PERIODS as u128) {
            self.ranges.rotate_right(1);
            self.ranges[0] = Range::of(own);
            self.period_began = now;
        }
        self.ranges[0] = self.ranges[0].join(Range::of(own));
        self.ranges.into_iter().fold(Range::of(self.change.own), Range::join)
    }
}

impl Default for Ratio {
    fn default() -> Self {
        Self { value: 1.0, seen: None, peak: 0, fall: None, risen: None }
    }
}

impl Ratio {
    /// The other node's bytes for each one here.
    pub fn get(&self) -> f64 {
        self.value
    }

    /// The replica here is out of date, so its sizes say nothing about the other's.
    pub fn interrupt(&mut self) {
        self.seen = None;
    }

    /// Takes in how it is now. The same report may be given any number of times.
    pub fn observe(&mut self, sizes: Sizes, now: Instant) {
        let seen = self.seen.get_or_insert_with(|| Seen::new(sizes, now));
        let Range { least, most } = seen.note(sizes, now);
        self.watch_fall(sizes, most, now);
        let Some(seen) = &mut self.seen else { return };
        let Change { from, to, own, at } = seen.change;
        if own < MIN_BYTES {
            return;
        }
        let lowest = to as f64 / most as f64;
        // Where the other replica may be ahead, a ratio that is too high for that reason must not last.
        let highest = to as f64 / if sizes.leads { least.max(1) } else { own } as f64;
        let is_moving = now < at + LAG;
        let has_collapsed = is_moving && to < from / 2 && highest < self.value / 2.0;
        let reached = to as f64 / own as f64;
        let has_gained = seen.rebuild.is_some_and(|(before, _)| reached > before * MIN_GAIN);
        if highest < MIN_RATIO || has_collapsed || has_gained {
            seen.rebuild = Some((reached, now));
        }
        seen.rebuild.take_if(|(_, gained)| *gained + LAG <= now);
        // A replica that shrinks may still have evictions to apply, however long ago they were made here.
        let is_shrinking = is_moving && to < from;
        if lowest > self.value && !is_shrinking && self.fall.is_none() {
            self.value = lowest.min(MAX_RATIO);
            self.risen = Some(now);
        } else if highest < self.value && seen.rebuild.is_none() {
            self.value = highest;
        }
    }

    /// Begins and ends a [`Fall`]. `most` is the greatest size here that a timely report may belong to.
    fn watch_fall(&mut self, Sizes { own, reported, .. }: Sizes, most: u64, now: Instant) {
        let Some(seen) = &self.seen else { return };
        let changed = seen.change.at;
        let peak = self.peak.max(most);
        self.peak = if changed == now { most } else { peak };
        if self.fall.is_none() && peak >= MIN_BYTES && own < peak - peak / FALL_PART {
            let follows_rise = self.risen.is_some_and(|risen| now < risen + RESPONSE);
            self.fall = Some(Fall {
                from: peak,
                follows_rise,
                changed,
                changing_since: now,
                followed_since: None,
                dropped: None,
            });
        }
        let Some(fall) = &mut self.fall else { return };
        fall.from = fall.from.max(peak);
        if now >= fall.changed + RESPONSE {
            fall.changing_since = now;
        }
        fall.changed = changed;
        if changed == now && seen.change.to < seen.change.from {
            fall.dropped = Some(now);
        }
        // The other replica has applied the evictions. What it has too much of then, it really needs.
        let has_evicted = fall.follows_rise
            && seen.rebuild.is_none()
            && fall.dropped.is_some_and(|at| now >= at + RESPONSE);
        let value = self.value;
        let explains = |bytes: u64| reported as f64 <= bytes.max(MIN_BYTES) as f64 * value * SLACK;
        // A replica that loads its former keys passes today's size on the way.
        let is_followed = explains(own) && (own < MIN_BYTES || seen.rebuild.is_none());
        fall.followed_since = is_followed.then_some(fall.followed_since.unwrap_or(now));
        let has_followed = fall.followed_since.is_some_and(|since| now >= since + LAG);
        let has_other_keys = !fall.follows_rise && !explains(fall.from);
        if has_followed || has_evicted || has_other_keys || now >= fall.changing_since + CATCH_UP {
            self.fall = None;
            self.peak = own;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;
    const STEP: Duration = Duration::from_millis(100);

    /// A leader that gets a report at every [`STEP`].
    struct Leader {
        ratio: Ratio,
        now: Instant,
    }

    impl Leader {
        /// Both replicas have stood at these sizes for long.
        fn settled(own: u64, reported: u64) -> Self {
            let mut leader = Self { ratio: Ratio::default(), now: Instant::now() };
            leader.stays(own, reported);
            leader
        }

        fn sees(&mut self, own: u64, reported: u64) -> f64 {
            self.now += STEP;
            self.ratio.observe(Sizes { own, reported, leads: true }, self.now);
            self.ratio.get()
        }

        fn stays(&mut self, own: u64, reported: u64) -> f64 {
            for _ in 0..50 {
                self.sees(own, reported);
            }
            self.ratio.get()
        }
    }

    #[test]
    fn a_larger_replica_counts_from_its_first_report_and_a_smaller_one_later() {
        let first = |reported| Leader::settled(0, 0).sees(8 * MB, reported);
        assert_eq!([96 * MB, 8 * MB, 7 * MB, 0, u64::MAX].map(first), [12.0, 1.0, 1.0, 1.0, MAX_RATIO]);
        let settled = |reported| Leader::settled(8 * MB, reported).ratio.get();
        assert_eq!([96 * MB, 7 * MB, MB].map(settled), [12.0, 0.875, 1.0]);
        assert_eq!(Leader::settled(100, MB).ratio.get(), 1.0);
    }

    #[test]
    fn a_smaller_replica_counts_while_both_grow() {
        let mut ratio = Ratio::default();
        let begun = Instant::now();
        for step in 0..20 {
            let own = u64::from(step) * 8 * MB;
            ratio.observe(Sizes { own, reported: own / 8 * 7, leads: false }, begun + STEP * step);
        }
        assert_eq!(ratio.get(), 0.875);
    }

    #[test]
    fn a_follower_that_lags_changes_nothing() {
        let mut leader = Leader::settled(10 * MB, 120 * MB);
        let sizes = Vec::from_iter([10; 9].into_iter().chain(10..60).chain((5..60).rev()).chain(5..30));
        for (own, lagging) in sizes[9..].iter().zip(&sizes) {
            assert_eq!(leader.sees(own * MB, 12 * lagging * MB), 12.0, "at {own} MB");
        }
    }

    #[test]
    fn a_follower_that_is_slow_to_apply_evictions_causes_no_more() {
        let mut leader = Leader::settled(10 * MB, 120 * MB);
        for reported in (60..120).rev() {
            assert_eq!(leader.sees(5 * MB, reported * MB), 12.0, "at {reported} MB");
        }
    }

    #[test]
    fn a_stale_report_changes_nothing() {
        let mut leader = Leader::settled(10 * MB, 120 * MB);
        assert_eq!([MB, 0, 100 * MB].map(|own| leader.stays(own, 120 * MB)), [12.0; 3]);
    }

    #[test]
    fn a_replica_that_returns_with_its_former_keys_changes_nothing() {
        // Its last report is kept while it is away, or forgotten.
        for is_kept in [true, false] {
            let mut leader = Leader::settled(400 * MB, 400 * MB);
            if is_kept {
                leader.stays(50 * MB, 400 * MB);
            }
            leader.now += 10 * CATCH_UP;
            assert_eq!(leader.stays(50 * MB, 401 * MB), 1.0);
            for reported in (5..=40).rev() {
                assert_eq!(leader.sees(50 * MB, 10 * reported * MB), 1.0, "at {reported}0 MB");
            }
            assert_eq!(leader.stays(50 * MB, 50 * MB), 1.0);
            assert_eq!(leader.stays(50 * MB, 100 * MB), 2.0, "it has followed");
        }
    }

    #[test]
    fn evictions_for_a_rise_cause_no_second_one_until_they_are_reported() {
        let mut leader = Leader::settled(40 * MB, 40 * MB);
        assert_eq!(leader.sees(40 * MB, 160 * MB), 4.0);
        for reported in 161..260 {
            assert_eq!(leader.sees(10 * MB, reported * MB), 4.0, "at {reported} MB");
        }
        assert_eq!(leader.stays(10 * MB, 40 * MB), 4.0);
        assert_eq!(leader.stays(10 * MB, 50 * MB), 5.0);
    }

    #[test]
    fn keys_of_another_kind_count_after_a_fall_if_they_outgrow_the_former_ones_or_last() {
        let mut leader = Leader::settled(400 * MB, 400 * MB);
        assert_eq!([leader.stays(50 * MB, 300 * MB), leader.stays(50 * MB, 600 * MB)], [1.0, 12.0]);
        let mut leader = Leader::settled(400 * MB, 400 * MB);
        for step in 0..400 {
            leader.sees(50 * MB, 100 * MB + step);
        }
        assert_eq!(leader.ratio.get().round(), 2.0);
    }

    #[test]
    fn a_rebuild_changes_nothing() {
        for first in [0, 30] {
            let mut leader = Leader::settled(10 * MB, 120 * MB);
            assert_eq!(leader.sees(10 * MB, first * MB), 12.0);
            if first == 0 {
                assert_eq!(leader.stays(10 * MB, 0), 12.0);
            }
            for reported in first..=120 {
                assert_eq!(leader.sees(10 * MB, reported * MB), 12.0, "at {reported} MB");
            }
            assert_eq!(leader.stays(10 * MB, 110 * MB), 11.0);
        }
    }

    #[test]
    fn a_replica_that_was_behind_another_corrects_itself_with_the_next_report() {
        let mut ratio = Ratio::default();
        let begun = Instant::now();
        let mut sees = |step, own, reported| {
            ratio.observe(Sizes { own, reported, leads: false }, begun + LAG * step / 2);
            ratio.get()
        };
        assert_eq!([sees(0, MB, MB), sees(2, MB, MB), sees(3, MB, 4 * MB)], [1.0, 1.0, 4.0]);
        assert_eq!(sees(4, 5 * MB, 5 * MB), 1.0);
    }

    /// A full cache replaces all its keys every two minutes, and evicts the oldest by the estimate.
    #[test]
    fn a_full_cache_keeps_the_followers_limit_while_its_keys_change_their_kind() {
        const LIMIT: u64 = 1200 * MB;
        const BATCH: u64 = LIMIT / 1200;
        let mut leader = Leader::settled(0, 0);
        let mut batches = std::collections::VecDeque::new();
        let mut reports = std::collections::VecDeque::from([0; 2]);
        for (phase, ratio) in [12, 1, 12, 3].into_iter().enumerate() {
            for step in 0..2000 {
                batches.push_back(BATCH / ratio);
                let estimate = leader.sees(batches.iter().sum(), reports.pop_front().unwrap());
                while batches.iter().sum::<u64>() as f64 * estimate > LIMIT as f64 {
                    batches.pop_front();
                }
                let held = batches.len() as u64 * BATCH;
                reports.push_back(held);
                let percent = held * 100 / LIMIT;
                let expected = match (phase, step) {
                    (_, 1800..) => 99..=101,
                    (0, _) => 0..=101,
                    _ => 88..=108,
                };
                assert!(expected.contains(&percent), "{percent} % in step {step} of phase {phase}");
            }
        }
    }

    #[test]
    fn a_rise_that_was_too_small_goes_on_once_its_evictions_are_applied() {
        let mut leader = Leader::settled(400 * MB, 400 * MB);
        leader.sees(420 * MB, 640 * MB);
        let first = leader.sees(263 * MB, 640 * MB);
        assert!((1.5..1.6).contains(&first), "{first}");
        leader.stays(263 * MB, 483 * MB);
        let second = leader.stays(263 * MB, 483 * MB);
        assert!((1.8..1.9).contains(&second), "{second}");
    }
}
