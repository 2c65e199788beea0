//! Which hits are reported, and when; without I/O or a clock.
//!
//! A key is reported after its first hit, and then rests. After each rest it is reported again for one of its further hits, until
//! none is left. Time is counted in *ticks*: changes that the cache has heard of, or milliseconds where those are few. A full cluster
//! replaces all its keys in twice as many changes as it has keys, so reports keep up with eviction at any speed. An eviction counts
//! as two changes for a cache that does not hear them all. While nothing is evicted, reports are few and small.

use std::collections::VecDeque;
use std::time::Duration;

use crate::memory::first_hit::FirstHit;
use crate::memory::l1::L1;

/// So many hits of an entry count, so a key that is no longer read is reported at most so often.
const MAX_HITS: u8 = 15;
const TICK_MS: u64 = 2;
/// Keys that a lane reports for each tick, and in one round, at most; the others wait.
const KEYS_PER_TICK: u64 = 2;
const MAX_BATCH: usize = 512;
/// Keys of a queue that one round looks at.
const MAX_LOOKS: usize = 4096;
/// The shortest rest, in ticks. For values it grows with the number of entries, up to the second figure.
const MIN_REST: usize = 128;
const MIN_VALUE_REST: usize = 1024;
/// Keys that may wait for their first report, beyond one for each entry. A further key is taken at a later hit.
const SPARE_PLACES: usize = 1024;

/// While nothing is evicted, a report is due after so long or so many heard changes, which may be filling the cluster.
const QUIET_INTERVAL: Duration = Duration::from_secs(4);
const QUIET_CHANGES: u64 = 512;
/// Keys of a lane in such a report.
const QUIET_BATCH: usize = 16;

/// The keys in use. A scope is lost with its token, so tokens do not wait behind values.
#[derive(Default)]
pub struct Schedule {
    tokens: Lane,
    values: Lane,
    /// The cluster's, as last measured.
    pub evictions_per_second: u64,
    /// Since the last quiet report.
    quiet_for: Duration,
    quiet_changes: u64,
}

/// What is to be reported now.
pub struct Round {
    pub tokens: Vec<FirstHit>,
    pub values: Vec<FirstHit>,
    /// Heard of since the last round.
    pub changes: u64,
}

impl Schedule {
    /// The next round in a cluster that may be full, so long after the last.
    pub fn round(&mut self, l1: &L1, elapsed: Duration) -> Round {
        let evicted = (self.evictions_per_second as f64 * elapsed.as_secs_f64()).ceil() as u64;
        let changes = self.advance(l1, elapsed, evicted.min(u32::MAX.into()) * 2);
        let values = self.values.take(l1, l1.entries().clamp(MIN_REST, MIN_VALUE_REST), MAX_BATCH, 0);
        Round { tokens: self.tokens.take(l1, MIN_REST, MAX_BATCH, 0), values, changes }
    }

    /// The same in a cluster that evicts nothing. Most such rounds are empty.
    pub fn quiet_round(&mut self, l1: &L1, elapsed: Duration) -> Round {
        let changes = self.advance(l1, elapsed, 0);
        self.quiet_for += elapsed;
        self.quiet_changes += changes;
        if self.quiet_for < QUIET_INTERVAL && self.quiet_changes < QUIET_CHANGES {
            return Round { tokens: Vec::new(), values: Vec::new(), changes };
        }
        self.quiet_for = Duration::ZERO;
        self.quiet_changes = 0;
        let values = self.values.take(l1, MIN_REST, QUIET_BATCH, QUIET_BATCH / 2);
        Round { tokens: self.tokens.take(l1, MIN_REST, QUIET_BATCH, QUIET_BATCH / 2), values, changes }
    }

    /// Takes in the first hits and lets time pass. Gives the number of changes, which is at least `known_changes`.
    fn advance(&mut self, l1: &L1, elapsed: Duration, known_changes: u64) -> u64 {
        let mut changes = 0;
        for stripe in l1.stripes() {
            let (first_hits, heard) = stripe.lock().take_activity();
            changes += heard;
            for hit in first_hits {
                let lane = if hit.is_token { &mut self.tokens } else { &mut self.values };
                lane.add(l1, hit);
            }
        }
        let changes = changes.max(known_changes);
        for lane in [&mut self.tokens, &mut self.values] {
            lane.advance(changes.max(elapsed.as_millis() as u64 / TICK_MS), changes > 0);
        }
        changes
    }
}

#[derive(Default)]
struct Lane {
    /// Keys that wait for their first report.
    waiting: VecDeque<FirstHit>,
    /// With the tick of their last report, the oldest first.
    resting: VecDeque<(FirstHit, u64)>,
    now: u64,
    changed_at: u64,
    budget: usize,
}

impl Lane {
    fn add(&mut self, l1: &L1, hit: FirstHit) {
        if self.waiting.len() < l1.entries() + SPARE_PLACES {
            self.waiting.push_back(hit);
        } else {
            update_hits(l1, &hit, |_| 0);
        }
    }

    fn advance(&mut self, ticks: u64, has_changes: bool) {
        self.now += ticks;
        if has_changes {
            self.changed_at = self.now;
        }
        self.budget = (self.budget as u64 + ticks * KEYS_PER_TICK).min(MAX_BATCH as u64) as usize;
    }

    /// Gives up to `most` keys. `reserved` of these places are kept for first reports, which rested keys could crowd out.
    fn take(&mut self, l1: &L1, min_rest: usize, most: usize, reserved: usize) -> Vec<FirstHit> {
        let room = self.budget.min(most);
        // Less than the two ticks a key in which the cluster would replace them all.
        let rest = min_rest.max(self.resting.len().min(l1.entries()) * 3 / 2);
        let mut due =
            self.take_rested(l1, rest as u64, room.saturating_sub(reserved.min(self.waiting.len())));
        // The hit of an entry that has gone since counts too, unless it would hold up others.
        let is_behind = due.len() + self.waiting.len() > room;
        let waiting = std::iter::from_fn(|| self.waiting.pop_front()).take(MAX_LOOKS);
        let wanted = waiting.filter(|hit| !is_behind || update_hits(l1, hit, |hits| hits) > 0);
        due.extend(wanted.take(room - due.len()));
        self.resting.extend(due.iter().map(|hit| (hit.clone(), self.now)));
        self.budget -= due.len();
        due
    }

    fn take_rested(&mut self, l1: &L1, rest: u64, most: usize) -> Vec<FirstHit> {
        let rested = std::iter::from_fn(|| {
            self.resting.front().filter(|(_, since)| self.now >= since + rest)?;
            self.resting.pop_front()
        });
        let with_hits = rested.take(MAX_LOOKS).filter(|(hit, since)| {
            // A cluster without changes evicts nothing, so one report stands for all hits.
            let kept = if self.changed_at > *since { MAX_HITS - 1 } else { 1 };
            update_hits(l1, hit, |hits| hits.saturating_sub(1).min(kept)) > 0
        });
        with_hits.take(most).map(|(hit, _)| hit).collect()
    }
}

/// Returns the entry's new count of hits, or 0 if it is gone.
fn update_hits(l1: &L1, hit: &FirstHit, update: impl FnOnce(u8) -> u8) -> u8 {
    let mut stripe = l1.place(&hit.key).0.lock();
    let Some(entry) = stripe.find(&hit.key).filter(|entry| entry.taken_at == hit.taken_at) else { return 0 };
    entry.hits = update(entry.hits);
    entry.hits
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use bytes::Bytes;
    use slotcast_wire::invalidation::Push;
    use slotcast_wire::position::Position;

    use super::*;
    use crate::memory::l1::{Limits, Value};
    use crate::memory::told::{Start, Subscribed};

    const AT: Position = Position { shard: 1, lineage: 7, index: 100 };
    const NOW: Duration = Duration::ZERO;
    const SECOND: Duration = Duration::from_secs(1);

    fn cache(max_entries: usize) -> (L1, Schedule) {
        let l1 =
            L1::new(Limits { max_entries, max_bytes: 1 << 30, max_staleness: SECOND, prefixes: Vec::new() });
        l1.subscribed(&Subscribed { start: Start::Fresh, position: AT, epoch: 1, slots: vec![(0, 16383)] });
        l1.take(&Push::Heartbeat(vec![(AT, 0)]), Some(NOW)).unwrap();
        (l1, Schedule::default())
    }

    fn read(l1: &L1, key: &str, value: Option<&'static str>, hits: usize) {
        let content = value.map(|value| Bytes::from(value).into());
        assert!(l1.fill(key.as_bytes(), Value { content, stamp: AT, expires_at: None, taken_at: NOW }));
        (0..hits).for_each(|_| drop(l1.hit(key.as_bytes(), NOW)));
    }

    fn change(l1: &L1, count: usize) {
        let keys = vec![(b"other".to_vec(), AT.index); count];
        l1.take(&Push::Keys { to: AT, from: AT.index, keys }, None).unwrap();
    }

    #[test]
    fn hits_are_spread_over_rests_while_the_cluster_changes() {
        for (hits, changes, reports) in [(0, 200, 0), (1, 200, 1), (3, 200, 3), (999, 200, 15), (999, 0, 2)] {
            let (l1, mut schedule) = cache(10);
            read(&l1, "key", Some("v"), hits);
            read(&l1, "absent", None, hits);
            let rounds = (0..30).map(|_| {
                change(&l1, changes);
                schedule.round(&l1, if changes == 0 { SECOND } else { NOW }).values.len()
            });
            assert_eq!(rounds.sum::<usize>(), reports, "{hits} hits, {changes} changes");
            l1.find(b"key", NOW).unwrap();
            assert_eq!(schedule.round(&l1, SECOND).values.len(), 1, "a later hit is a first one again");
        }
    }

    #[test]
    fn every_key_gets_its_turn_within_the_budget_and_tokens_do_not_wait() {
        let (l1, mut schedule) = cache(10_000);
        (0..3000).for_each(|n| read(&l1, &n.to_string(), Some("v"), 2));
        read(&l1, "scope", Some("0123456789abcdef"), 1);
        let rounds = Vec::from_iter((0..60).map(|_| schedule.round(&l1, SECOND / 10)));
        assert_eq!(rounds[0].tokens.len(), 1);
        assert!(rounds.iter().all(|round| round.values.len() <= 100));
        let keys: HashSet<_> = rounds.iter().flat_map(|round| &round.values).map(|hit| &hit.key).collect();
        assert_eq!(keys.len(), 3000);
    }

    #[test]
    fn without_evictions_reports_are_few_and_small_and_every_key_gets_its_turn() {
        let (l1, mut schedule) = cache(100);
        (0..40).for_each(|n| read(&l1, &n.to_string(), Some("v"), 0));
        let mut reports = Vec::new();
        for _ in 0..80 {
            (0..40).for_each(|n| drop(l1.hit(n.to_string().as_bytes(), NOW)));
            reports.push(schedule.quiet_round(&l1, SECOND / 4).values);
        }
        reports.retain(|report| !report.is_empty());
        assert_eq!(Vec::from_iter(reports.iter().map(Vec::len)), [QUIET_BATCH; 5]);
        assert_eq!(reports.iter().flatten().map(|hit| &hit.key).collect::<HashSet<_>>().len(), 40);
    }

    #[test]
    fn evictions_set_the_pace_of_a_cache_that_hears_no_changes() {
        let (l1, mut schedule) = cache(1000);
        (0..1000).for_each(|n| read(&l1, &n.to_string(), Some("v"), 1));
        assert_eq!(schedule.round(&l1, SECOND / 100).values.len(), 10);
        schedule.evictions_per_second = 10_000;
        assert_eq!(schedule.round(&l1, SECOND / 100).values.len(), 400);
    }

    #[test]
    fn keys_that_pass_through_a_small_cache_do_not_pile_up() {
        let (l1, mut schedule) = cache(100);
        (0..5000).for_each(|n| read(&l1, &n.to_string(), Some("v"), 1));
        schedule.round(&l1, NOW);
        assert_eq!(schedule.values.waiting.len(), l1.entries() + SPARE_PLACES);
        schedule.round(&l1, SECOND);
        schedule.round(&l1, SECOND);
        assert!(schedule.values.waiting.is_empty() && schedule.values.resting.is_empty());
    }
}
