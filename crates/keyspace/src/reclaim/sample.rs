//! Drawing records so that each has the same chance, however they lie over the slots.
//!
//! The tables of all slots, laid end to end, are cut into *runs* of a few buckets. Every record lies in one run, so drawing
//! runs evenly draws records evenly: a hash tag with a million keys has as many more runs. Runs are taken in strides that meet
//! each once before any comes again, which samples better than independent draws.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::prefetch::prefetch;
use slotcast_wire::slot::SLOTS;
use smallvec::SmallVec;

use crate::Keyspace;
use crate::brief_wait::BriefWait;
use crate::memory::hint::{RUN, runs};
use crate::memory::record::Record;

/// Runs whose memory is fetched together.
const RUNS_AT_ONCE: usize = 16;
/// A draw ends when it has found the slots of so many runs busy: one write may hold them all.
const MAX_BUSY_RUNS: usize = 1024;
/// The runs are counted anew when this part of them has come or gone.
const OUTDATED_PART: u64 = 16;
/// Or when any has, after so many were drawn or all: then counting costs little beside drawing.
const DRAWN_BETWEEN: u64 = SLOTS as u64;
/// The stride over all runs, in thousandths: the golden section keeps consecutive draws far apart.
const STRIDE: u64 = 618;

/// Where a record lay when it was drawn.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// Its slot.
    pub slot: u16,
    /// Its bucket in the slot's table.
    pub bucket: usize,
}

/// Draws from one keyspace.
#[derive(Debug, Default)]
pub struct Sampler {
    /// The slots that have a table, each with the number of runs up to its end.
    slots: Vec<(u32, u16)>,
    /// [`Keyspace::resized`] when they were counted.
    resized: u64,
    /// Runs drawn since.
    drawn: u64,
    stride: u64,
    next: u64,
}

impl Sampler {
    /// Shows records until `is_enough` says so, or all have been shown; whether they have. It may be told of a few more than
    /// it wants. The records of busy slots are left out.
    pub fn draw(&mut self, keyspace: &Keyspace, mut is_enough: impl FnMut(Place, &Record) -> bool) -> bool {
        self.follow(keyspace);
        let (mut left, mut is_done) = (self.runs() as usize, false);
        let (mut wait, mut busy) = (BriefWait::default(), 0);
        while left > 0 && !is_done && busy < MAX_BUSY_RUNS {
            let drawn: SmallVec<Place, RUNS_AT_ONCE> =
                (0..left.min(RUNS_AT_ONCE)).filter_map(|_| self.next_run()).collect();
            left = left.saturating_sub(RUNS_AT_ONCE);
            drawn.iter().for_each(|run| keyspace.prefetch_slot(run.slot));
            drawn.iter().for_each(|run| keyspace.prefetch_position(run.slot, run.bucket));
            let mut each = |show: &mut dyn FnMut(Place, &Record)| {
                let mut shown = 0;
                for Place { slot, bucket } in drawn.iter().copied() {
                    let Some(locked) = wait.lock(keyspace, slot) else { continue };
                    let records = locked.in_buckets(bucket..bucket + RUN);
                    records.for_each(|(bucket, record)| show(Place { slot, bucket }, record));
                    shown += 1;
                }
                shown
            };
            each(&mut |_, record| prefetch(record.address()));
            busy += drawn.len() - each(&mut |place, record| is_done |= is_enough(place, record));
        }
        left == 0 && busy == 0
    }

    fn runs(&self) -> u64 {
        self.slots.last().map_or(0, |(end, _)| u64::from(*end))
    }

    fn next_run(&mut self) -> Option<Place> {
        self.drawn += 1;
        self.next = (self.next + self.stride).checked_rem(self.runs())?;
        let at = self.slots.partition_point(|(end, _)| u64::from(*end) <= self.next);
        let first = at.checked_sub(1).map_or(0, |before| self.slots[before].0);
        Some(Place { slot: self.slots.get(at)?.1, bucket: (self.next as usize - first as usize) * RUN })
    }

    /// Counts the runs, if the tables have changed enough since the last time.
    fn follow(&mut self, keyspace: &Keyspace) {
        let resized = keyspace.resized.load(Relaxed);
        let tolerated =
            if self.drawn >= self.runs().min(DRAWN_BETWEEN) { 0 } else { self.runs() / OUTDATED_PART };
        if resized.wrapping_sub(self.resized) <= tolerated {
            return;
        }
        (self.resized, self.drawn) = (resized, 0);
        self.slots.clear();
        let mut end = 0u32;
        for slot in 0..SLOTS as u16 {
            let here = runs(keyspace.buckets(slot)) as u32;
            end = end.saturating_add(here);
            self.slots.extend((here > 0).then_some((end, slot)));
        }
        let all = self.runs();
        self.stride = (all * STRIDE / 1000..).find(|stride| gcd(*stride, all) == 1).unwrap_or(1);
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};

    fn put(keyspace: &Keyspace, prefix: &str, keys: usize) {
        let mut locked = Locked::new(keyspace, &Needs::Everything, 0, 0, &Nobody);
        (0..keys).for_each(|n| locked.put_bytes(format!("{prefix}{n}").as_bytes(), b"", Deadline::Never));
    }

    #[test]
    fn keys_of_a_large_hash_tag_are_drawn_as_often_as_others() {
        let (keyspace, mut sampler) = (Keyspace::new(), Sampler::default());
        assert!(sampler.draw(&keyspace, |_, _| panic!("it is empty")));
        put(&keyspace, "alone", 3000);
        sampler.draw(&keyspace, |_, _| true);
        put(&keyspace, "{tag}", 27_000);
        let (mut drawn, mut tagged) = (0, 0);
        let has_shown_all = sampler.draw(&keyspace, |_, record| {
            (drawn, tagged) = (drawn + 1, tagged + usize::from(record.key().starts_with(b"{tag}")));
            drawn >= 3000
        });
        assert!(!has_shown_all && (87..=93).contains(&(100 * tagged / drawn)), "{tagged} of {drawn}");
    }

    #[test]
    fn a_few_new_keys_among_many_are_drawn_after_one_round() {
        let (keyspace, mut sampler) = (Keyspace::new(), Sampler::default());
        put(&keyspace, "{old}", 20_000);
        assert!(sampler.draw(&keyspace, |_, _| false));
        put(&keyspace, "{new}", 10);
        let mut new = 0;
        sampler.draw(&keyspace, |_, record| {
            new += usize::from(record.key().starts_with(b"{new}"));
            false
        });
        assert_eq!(new, 10);
    }

    #[test]
    fn every_record_comes_once_before_any_comes_again() {
        let (keyspace, mut sampler) = (Keyspace::new(), Sampler::default());
        put(&keyspace, "{tag}", 700);
        put(&keyspace, "alone", 300);
        let mut drawn = BTreeSet::new();
        assert!(sampler.draw(&keyspace, |_, record| !drawn.insert(record.key().to_vec())));
        assert_eq!(drawn.len(), 1000);
    }
}
