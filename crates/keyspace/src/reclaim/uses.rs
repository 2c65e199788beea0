//! How uses of records are counted, for eviction.
//!
//! Every record has the time of its last use and a count ([`LastUse`]); what the count means depends on `maxmemory-policy`, so
//! after a change of that it takes a while until it is right. For LFU it rises the more slowly the higher it is and falls with
//! time (Morris's approximate counting), as in Redis. For the adaptive policies it is the number of uses, up to a few.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use slotcast_base::time::Millis;

use crate::memory::record::Record;
use crate::reclaim::ghosts::{Ghosts, MAX_COUNT};
use crate::reclaim::last_use::LastUse;

/// What is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Counting {
    /// Nothing: the time of the last use is all.
    #[default]
    Recency,
    /// Uses, on a logarithmic scale.
    Frequency {
        /// How slowly the count rises (`lfu-log-factor`).
        log_factor: u32,
        /// Minutes in which it falls by one; 0: it doesn't (`lfu-decay-time`).
        decay: u32,
    },
    /// Uses after the first, also those before an eviction.
    Adaptive,
}

/// Where the frequency of a new record begins, so that it doesn't go at once.
const FIRST: u8 = 5;
const MINUTE: Millis = 60_000;

impl Counting {
    /// How frequently a record is used, on a logarithmic scale up to 255; `None`: that isn't counted.
    pub fn frequency(self, used: LastUse, now: Millis) -> Option<u8> {
        let Counting::Frequency { decay, .. } = self else { return None };
        let minutes = now / MINUTE - now.saturating_sub(used.idle(now).unwrap_or(0)) / MINUTE;
        let fallen = minutes.checked_div(decay.into()).unwrap_or(0);
        Some(used.count().saturating_sub(fallen.try_into().unwrap_or(u8::MAX)))
    }
}

/// What another server has remembered of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// Seconds since the last use.
    pub idle: Option<u64>,
    /// How frequent uses are, as [`Counting::frequency`] says it.
    pub frequency: Option<u8>,
}

/// A moment at which records are used.
#[derive(Clone, Copy)]
pub struct Use<'k> {
    /// Those of the records' keyspace.
    pub uses: &'k Uses,
    /// When.
    pub now: Millis,
    /// Draws whether a frequency rises.
    pub lot: u64,
    /// Only this replica sees it.
    pub is_read: bool,
}

impl Use<'_> {
    /// Notes the use of a record.
    #[inline]
    pub fn note(self, record: &Record) {
        record.touch(self.after(record.last_use()));
        if self.is_read && !self.uses.has_unshared.load(Relaxed) {
            self.uses.has_unshared.store(true, Relaxed);
        }
    }

    /// Notes the first use of a record, whose key has this hash, that takes the place of another or of none.
    pub fn begin<'a>(self, record: &Record, hash: u64, replaced: impl FnOnce() -> Option<&'a Record>) {
        let counting = self.uses.counting();
        let first = |count| LastUse::new(self.now, count, false);
        record.touch(match (counting, (counting != Counting::Recency).then(replaced).flatten()) {
            (_, Some(replaced)) => self.after(replaced.last_use()),
            (Counting::Recency, None) => first(0),
            (Counting::Frequency { .. }, None) => first(FIRST),
            (Counting::Adaptive, None) => {
                first(self.uses.ghosts.raise(hash).map_or(0, |count| MAX_COUNT.min(count + 1)))
            }
        });
    }

    /// Takes over what another server has remembered, as far as it counts here.
    pub fn go_on(self, record: &Record, past: Past) {
        let (idle, count) = match (self.uses.counting(), past) {
            (Counting::Frequency { .. }, Past { frequency: Some(frequency), .. }) => (0, frequency),
            (Counting::Recency | Counting::Adaptive, Past { idle: Some(idle), .. }) => (idle, 0),
            _ => return,
        };
        record.touch(LastUse::before(self.now, idle.saturating_mul(1000), count, false));
    }

    #[inline]
    fn after(self, before: LastUse) -> LastUse {
        let count = match self.uses.counting() {
            Counting::Recency => 0,
            // Uses within one millisecond are one: a command may look a key up several times, and so may a page view.
            Counting::Adaptive => {
                before.count().saturating_add((before.idle(self.now) != Some(0)).into()).min(MAX_COUNT)
            }
            counting @ Counting::Frequency { log_factor, .. } => {
                let count = counting.frequency(before, self.now).unwrap_or(0);
                let steps = u64::from(count.saturating_sub(FIRST)) * u64::from(log_factor) + 1;
                count.saturating_add((mixed(self.lot).saturating_mul(steps) < 1 << 32).into())
            }
        };
        LastUse::new(self.now, count, self.is_read || before.is_unshared())
    }
}

/// 32 bits of which each depends on all of `lot`: consecutive ones belong to consecutive requests.
pub(crate) fn mixed(lot: u64) -> u64 {
    let mixed = lot.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

/// What a keyspace knows of uses besides what its records do.
#[derive(Default)]
pub struct Uses {
    /// A [`Counting`], shared with its siblings. Many threads read it, so it has a cache line of its own.
    counting: Arc<Packed>,
    /// Some record was read since this was last taken.
    has_unshared: AtomicBool,
    /// Of evicted keys.
    pub ghosts: Ghosts,
}

#[derive(Default)]
#[repr(align(64))]
struct Packed(AtomicU64);

/// Beside it stand the two numbers of [`Counting::Frequency`], 31 bits each.
const FREQUENCY: u64 = 1 << 63;
const ADAPTIVE: u64 = 1;
const NUMBER_BITS: u32 = 31;
const NUMBER: u32 = (1 << NUMBER_BITS) - 1;

impl Uses {
    /// For another keyspace, which always counts the same as this one.
    pub fn sibling(&self) -> Self {
        Self { counting: self.counting.clone(), ..Self::default() }
    }

    /// What is counted now.
    #[inline]
    pub fn counting(&self) -> Counting {
        match self.counting.0.load(Relaxed) {
            0 => Counting::Recency,
            ADAPTIVE => Counting::Adaptive,
            packed => Counting::Frequency {
                log_factor: (packed >> NUMBER_BITS) as u32 & NUMBER,
                decay: packed as u32 & NUMBER,
            },
        }
    }

    /// Counts something else from now on, and so do its siblings.
    pub fn count(&self, counting: Counting) {
        if self.counting() != counting {
            self.counting.0.store(
                match counting {
                    Counting::Recency => 0,
                    Counting::Adaptive => ADAPTIVE,
                    Counting::Frequency { log_factor, decay } => {
                        FREQUENCY | u64::from(log_factor & NUMBER) << NUMBER_BITS | u64::from(decay & NUMBER)
                    }
                },
                Relaxed,
            );
        }
    }

    /// Whether a record was read since this was last asked.
    pub fn take_unshared(&self) -> bool {
        self.has_unshared.load(Relaxed) && self.has_unshared.swap(false, Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::totals::Usage;
    use crate::reclaim::last_use::LONGEST_IDLE;

    fn at(uses: &Uses, now: Millis) -> Use<'_> {
        Use { uses, now, lot: 0, is_read: true }
    }

    fn used(record: &Record, uses: &Uses, now: Millis, times: u64) -> u8 {
        (0..times).for_each(|lot| Use { lot, ..at(uses, now) }.note(record));
        uses.counting().frequency(record.last_use(), now).unwrap()
    }

    #[test]
    fn a_frequency_rises_ever_more_slowly_and_falls_with_time() {
        let uses = Uses::default();
        assert_eq!(uses.counting(), Counting::Recency);
        uses.count(Counting::Frequency { log_factor: 10, decay: 1 });
        assert_eq!(uses.counting(), Counting::Frequency { log_factor: 10, decay: 1 });
        let record = Record::inline(b"k", b"v", None);
        at(&uses, 70_000 * MINUTE).begin(&record, 0, || None);
        assert_eq!(used(&record, &uses, 70_000 * MINUTE, 0), 5);
        // Redis's documentation has 10 after 100 uses, 18 after 1000, 142 after 100,000.
        for (times, from, to) in [(1, 6, 6), (99, 7, 13), (900, 14, 26), (99_000, 125, 160)] {
            let frequency = used(&record, &uses, 70_000 * MINUTE, times);
            assert!((from..=to).contains(&frequency), "{frequency} after {times} more");
        }
        let before = used(&record, &uses, 70_000 * MINUTE, 0);
        assert_eq!(used(&record, &uses, 70_007 * MINUTE, 0), before - 7);
        assert_eq!(used(&record, &uses, 70_900 * MINUTE, 0), 0);
        uses.count(Counting::Frequency { log_factor: 0, decay: 0 });
        assert_eq!(used(&record, &uses, 70_900 * MINUTE, 0), before);
        assert_eq!(used(&record, &uses, 70_900 * MINUTE, 300), 255, "each use counts without a factor");
    }

    #[test]
    fn an_adaptive_count_rises_once_a_millisecond_and_outlasts_an_eviction() {
        let (uses, record) = (Uses::default(), Record::inline(b"k", b"v", None));
        uses.count(Counting::Adaptive);
        at(&uses, 1).begin(&record, 800, || None);
        [1, 2, 2, 3].into_iter().for_each(|now| at(&uses, now).note(&record));
        assert_eq!(record.last_use().count(), 2);
        uses.ghosts.fit(Usage { keys: 9, bytes: 9000, ..Usage::default() });
        uses.ghosts.bury(800, 2);
        at(&uses, 4).begin(&record, 800, || None);
        assert_eq!(record.last_use().count(), 3);
        (5..30).for_each(|now| at(&uses, now).note(&record));
        assert_eq!(record.last_use().count(), MAX_COUNT);
    }

    #[test]
    fn what_another_server_knew_is_taken_over_if_it_is_what_counts_here() {
        let (uses, record) = (Uses::default(), Record::inline(b"k", b"v", None));
        let past = |idle, frequency| Past { idle: Some(idle), frequency: Some(frequency) };
        at(&uses, 100_000).go_on(&record, past(900, 7));
        assert_eq!(record.last_use().idle(101_000), Some(901_000));
        at(&uses, 100_000).go_on(&record, past(u64::MAX, 7));
        assert_eq!(record.last_use().idle(100_000), Some(LONGEST_IDLE));
        uses.count(Counting::Frequency { log_factor: 10, decay: 1 });
        at(&uses, 100_000).go_on(&record, past(900, 7));
        assert_eq!([100_000, 220_000].map(|now| used(&record, &uses, now, 0)), [7, 5]);
    }
}
