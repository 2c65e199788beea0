//! A pass that moves records, values and tables to new allocations, so that the allocator can give up its sparse pages.
//!
//! The keyspace knows no allocator: the caller says which allocations are [loose](IsLoose). Nothing changes that a client, a snapshot
//! or another replica could see, so there is no version, use or effect. References into a slot end with its lock, and what
//! outlives that is either a copy or an address that is only prefetched.

use parking_lot::MutexGuard;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::brief_wait::BriefWait;
use crate::lock_queue::Lock;
use crate::memory::loose::IsLoose;
use crate::memory::record::prefetch_record;
use crate::memory::slot::Slot;
use crate::memory::totals::Usage;
use crate::walk::occupied_in;

/// Buckets whose records are fetched together, and looked at under one lock.
const BUCKETS_AT_ONCE: usize = 32;
/// A step ends with the key that brings it to so many allocations.
const ALLOCATIONS_AT_ONCE: u64 = 64;
/// Rebuilding a table reads every key under the lock, so one with more keys is left as it is.
const MAX_REBUILT: usize = 4096;
/// A slot that so many steps in a row have found busy is left to the next pass, or it would keep this one from all slots behind it.
const MAX_BUSY_STEPS: u32 = 100;
/// After so many keys in a row have stayed, a [skimming](Relocation::skimming) pass looks at only this part of each table.
const SETTLED_KEYS: usize = 4096;
const SKIMMED_PART: usize = 32;

/// One pass over a keyspace.
#[derive(Debug, Default)]
pub struct Relocation {
    /// Whether tables also shrink to the size that they would have if their keys had just been loaded.
    fits_tables: bool,
    skims: bool,
    /// Keys in a row of which nothing has moved.
    stayed: usize,
    slot: usize,
    bucket: usize,
    /// Buckets that the slot's table had when `bucket` was reached.
    buckets: usize,
    /// The cursor in the collection at `bucket`, if that is begun.
    within: Option<usize>,
    /// Whether any allocation of the key at `bucket` has moved.
    has_moved: bool,
    /// Steps in a row that have found the slot busy.
    busy_steps: u32,
}

/// What steps have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Relocated {
    /// Allocations that have moved.
    pub hits: u64,
    /// Allocations that were looked at and have stayed.
    pub misses: u64,
    /// Keys of which something has moved.
    pub key_hits: u64,
    /// Keys of which nothing has.
    pub key_misses: u64,
}

impl Relocated {
    /// Asks about one allocation, and counts the answer.
    fn ask(&mut self, is_loose: &mut IsLoose<'_>, address: *const u8) -> bool {
        let moves = is_loose(address);
        self.hits += u64::from(moves);
        self.misses += u64::from(!moves);
        moves
    }
}

impl Relocation {
    /// From the first slot on.
    pub fn new(fits_tables: bool) -> Self {
        Self { fits_tables, ..Self::default() }
    }

    /// The same, but while no keys move it only samples them: each costs a cache miss, and the gaps may all lie between tables or
    /// buffers. It still looks at every table, and may miss a few loose keys among many others.
    pub fn skimming(self) -> Self {
        Self { skims: true, ..self }
    }

    /// Whether it has passed all slots.
    pub fn is_over(&self) -> bool {
        self.slot >= SLOTS
    }

    /// Whether the last step has found its slot busy. The caller should rest before the next one, which tries the same place.
    pub fn is_held_up(&self) -> bool {
        self.busy_steps > 0
    }

    /// Works under one slot's lock, for some microseconds as a rule.
    pub fn step(&mut self, keyspace: &Keyspace, is_loose: &mut IsLoose<'_>, done: &mut Relocated) {
        while !self.is_over() && keyspace.buckets(self.slot as u16) == 0 {
            self.leave_slot();
        }
        if self.is_over() {
            return;
        }
        // Parked requests only poll the lock, and would miss the moments between two steps.
        if keyspace.parked.0.lock().contains_key(&Lock::Slot(self.slot as u16)) {
            return self.note_busy();
        }
        let Some(mut slot) = BriefWait::default().lock(keyspace, self.slot as u16) else {
            return self.note_busy();
        };
        let Some(_totals) = keyspace.exchanging.try_lock() else { return self.note_busy() };
        self.busy_steps = 0;
        if slot.buckets() != self.buckets {
            self.bucket = 0;
            self.buckets = slot.buckets();
            self.within = None;
        }
        let mut grown = self.move_records(&mut slot, is_loose, done);
        if self.bucket >= self.wanted_buckets() {
            grown += self.move_table(keyspace, &mut slot, &mut |address| done.ask(is_loose, address));
            self.leave_slot();
        }
        keyspace.totals.add(Usage::of_bytes(grown));
        // The next step may want the same slot at once, and would get it before a thread that is blocked on it.
        MutexGuard::unlock_fair(slot);
    }

    /// How many of the slot's buckets are to be looked at. The first ones are a fair sample, since hashes place the keys.
    fn wanted_buckets(&self) -> usize {
        if self.skims && self.stayed >= SETTLED_KEYS && self.within.is_none() {
            self.buckets.div_ceil(SKIMMED_PART)
        } else {
            self.buckets
        }
    }

    fn note_busy(&mut self) {
        self.busy_steps += 1;
        if self.busy_steps >= MAX_BUSY_STEPS {
            self.leave_slot();
        }
    }

    fn leave_slot(&mut self) {
        *self = Self {
            slot: self.slot + 1,
            skims: self.skims,
            stayed: self.stayed,
            ..Self::new(self.fits_tables)
        };
    }

    /// Returns by how many bytes the values have grown.
    fn move_records(&mut self, slot: &mut Slot, is_loose: &mut IsLoose<'_>, done: &mut Relocated) -> i64 {
        let end = self.wanted_buckets().min(self.bucket + BUCKETS_AT_ONCE);
        let enough = done.hits + done.misses + ALLOCATIONS_AT_ONCE;
        let mut grown = 0;
        for (_, record) in slot.in_buckets(self.bucket..end) {
            prefetch_record(record);
        }
        while self.bucket < end && done.hits + done.misses < enough {
            if let Some(record) = slot.in_bucket_mut(self.bucket) {
                let hits = done.hits;
                let before = record.memory() as i64;
                self.within = record.relocate(self.within, &mut |address| done.ask(is_loose, address));
                self.has_moved |= done.hits > hits;
                grown += record.memory() as i64 - before;
                if self.within.is_some() {
                    break;
                }
                done.key_hits += u64::from(self.has_moved);
                done.key_misses += u64::from(!self.has_moved);
                self.stayed = if self.has_moved { 0 } else { self.stayed + 1 };
            }
            self.bucket += 1;
            self.within = None;
            self.has_moved = false;
        }
        grown
    }

    /// Returns by how many bytes the table has grown.
    fn move_table(&self, keyspace: &Keyspace, slot: &mut Slot, is_loose: &mut IsLoose<'_>) -> i64 {
        if slot.len() > MAX_REBUILT {
            return 0;
        }
        let shrinks = slot.is_empty() || self.fits_tables && fitting_buckets(slot.len()) < slot.buckets();
        if !shrinks && !slot.first_bucket().is_some_and(|(_, address)| is_loose(address as *const u8)) {
            return 0;
        }
        let before = slot.table_memory() as i64;
        // A table that is only moved keeps its size, which it may have grown to because keys come and go.
        let capacity = if shrinks { slot.len() } else { capacity_of(slot.buckets()) };
        slot.rebuild(capacity, |key| keyspace.hash(key));
        let grown = slot.table_memory() as i64 - before;
        keyspace.follow(self.slot as u16, slot, grown);
        keyspace.slots[self.slot].hint.follow(slot);
        grown
    }
}

/// Keys that a table of so many buckets takes.
fn capacity_of(buckets: usize) -> usize {
    if buckets < 8 { buckets - 1 } else { buckets / 8 * 7 }
}

/// Buckets of the smallest table that takes so many keys.
fn fitting_buckets(keys: usize) -> usize {
    let buckets = keys.next_power_of_two().max(4);
    if keys <= capacity_of(buckets) { buckets } else { 2 * buckets }
}

impl Keyspace {
    /// Bytes that a pass would save by fitting the tables. It takes no lock.
    pub fn table_slack(&self) -> u64 {
        let spare_buckets = |slot: u16| match self.slot_len(slot) {
            0 => self.buckets(slot),
            keys @ ..=MAX_REBUILT => self.buckets(slot).saturating_sub(fitting_buckets(keys)),
            _ => 0,
        };
        // A bucket is a pointer and a control byte.
        (occupied_in(self).map(spare_buckets).sum::<usize>() * (size_of::<usize>() + 1)) as u64
    }
}

#[cfg(test)]
mod tests;
