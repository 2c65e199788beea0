//! The index of the deadlines that come soon: writers add to it, and `keyspace::reclaim::expiry` takes out what is due.
//!
//! The leader keeps the deadlines before a *horizon* some seconds ahead, eight bytes each. So a key that expires next week costs no
//! memory, and its writer one comparison. An entry is a hint, checked against the record when it is due: a deadline that is put
//! off needs no report, since its old entry leads to it. The index can be dropped at any time, and is built anew then.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use slotcast_base::time::Millis;

use crate::memory::slot::Position;
use crate::memory::totals::{STRIPES, Usage, stripe_of_this_thread};

/// Deadlines are rounded up to so many milliseconds.
pub const TICK: Millis = 16;
/// Deadlines that one thread reports between two calls; with more the index is dropped.
const MAX_REPORTED: usize = 1 << 19;
/// The index is dropped too when it has so many entries more than ...
const MAX_STALE: i64 = 1 << 16;
/// ... so many for each key that expires: keys that were removed early leave theirs behind.
const ENTRIES_PER_KEY: i64 = 3;
/// ... and one for so many of all keys, which the sweep that builds it anew has to look at.
const KEYS_PER_ENTRY: i64 = 4;

/// A key's slot, and the bits of its hash by which the slot's table finds it: the highest seven and the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry(u64);

impl Entry {
    const LOW: u64 = (1 << 43) - 1;

    pub fn new(slot: u16, hash: u64) -> Self {
        Self(u64::from(slot) << 50 | (hash >> 57) << 43 | hash & Self::LOW)
    }

    pub fn slot(self) -> u16 {
        (self.0 >> 50) as u16
    }

    pub fn hash(self) -> u64 {
        (self.0 >> 43) << 57 | self.0 & Self::LOW
    }
}

#[derive(Default)]
#[repr(align(128))]
struct Reported(Mutex<Vec<(Millis, Entry)>>);

/// The index of one keyspace.
#[derive(Default)]
pub struct Deadlines {
    /// Writers report deadlines before this; 0 on a follower.
    pub(crate) horizon: AtomicU64,
    /// Some were not reported.
    is_outdated: AtomicBool,
    reported: [Reported; STRIPES],
    index: Mutex<Index>,
}

/// The deadlines, in order.
#[derive(Default)]
pub(crate) struct Index {
    ticks: BTreeMap<u64, Vec<Entry>>,
    /// Entries in `ticks`.
    len: usize,
    /// Of the ticks that have come.
    pub due: Vec<Entry>,
    /// Every deadline before this is in it.
    pub complete: Millis,
    /// The sweep that brings `complete` to the horizon, and when it last went on.
    pub sweep: Option<(Position, Millis)>,
}

impl Deadlines {
    /// A record that was to change by itself at `before` will do so at `after`. To be called with its slot locked.
    #[inline]
    pub(crate) fn note(
        &self,
        (slot, hash): (u16, u64),
        before: Option<Millis>,
        after: Option<Millis>,
        now: Millis,
    ) {
        let Some(after) = after.filter(|after| *after < self.horizon.load(Relaxed)) else { return };
        if before.is_none_or(|before| before <= now || after < before) {
            self.report(after, Entry::new(slot, hash));
        }
    }

    fn report(&self, deadline: Millis, entry: Entry) {
        let mut reported = self.reported[stripe_of_this_thread()].0.lock();
        match reported.len() < MAX_REPORTED {
            true => reported.push((deadline, entry)),
            false => self.outdate(),
        }
    }

    /// The index with all that was reported, of a keyspace with these keys.
    pub(crate) fn index(&self, keys: Usage) -> MutexGuard<'_, Index> {
        let mut index = self.index.lock();
        for reported in &self.reported {
            let reported = std::mem::take(&mut *reported.0.lock());
            reported.into_iter().for_each(|(deadline, entry)| index.add(deadline, entry));
        }
        let most = MAX_STALE + ENTRIES_PER_KEY * (keys.volatile + keys.dated) + keys.keys / KEYS_PER_ENTRY;
        // The first sweep has to come to its end, or the keys of the last slots would never be found.
        let is_bloated = index.complete > 0 && index.len as i64 > most;
        if self.is_outdated.swap(false, Relaxed) || is_bloated {
            self.clear(&mut index);
        }
        index
    }

    /// The index lacks something: the next call builds it anew.
    pub fn outdate(&self) {
        self.is_outdated.store(true, Relaxed);
    }

    /// Drops the index, until keys are asked for again.
    pub fn stop(&self) {
        if self.horizon.load(Relaxed) != 0 {
            self.clear(&mut self.index.lock());
        }
    }

    fn clear(&self, index: &mut Index) {
        self.horizon.store(0, Relaxed);
        self.reported.iter().for_each(|reported| *reported.0.lock() = Vec::new());
        *index = Index::default();
    }

    /// Bytes of the index, about.
    pub fn memory(&self) -> usize {
        let index = self.index.lock();
        (index.ticks.values().map(Vec::capacity).sum::<usize>() + index.due.capacity()) * size_of::<Entry>()
    }
}

impl Index {
    pub fn add(&mut self, deadline: Millis, entry: Entry) {
        self.ticks.entry(deadline.div_ceil(TICK)).or_default().push(entry);
        self.len += 1;
    }

    /// Takes out at most so many entries that are due.
    pub fn take(&mut self, now: Millis, most: usize) -> Vec<Entry> {
        while self.due.len() < most
            && let Some(tick) = self.ticks.first_entry().filter(|tick| *tick.key() <= now / TICK)
        {
            let mut entries = tick.remove();
            self.len -= entries.len();
            entries.sort_unstable();
            entries.dedup();
            entries.append(&mut self.due);
            self.due = entries;
        }
        match self.due.len().checked_sub(most) {
            Some(left) => self.due.split_off(left),
            None => std::mem::take(&mut self.due),
        }
    }
}
