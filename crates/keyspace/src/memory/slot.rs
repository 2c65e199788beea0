//! One slot: a hash table of records, and the versions that WATCH compares.
//!
//! Every change of a key takes the slot's next version; a record carries the version of its last change, the slot
//! the version of its last removal. So two equal stamps of a key mean that nothing happened to it in between, at a
//! cost of four bytes a key. Versions are part of the replicated state. A slot doesn't know its number.

use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::memory::record::{Record, prefetch_record};

/// Records that are on their way from memory during a walk.
const FETCHED_AHEAD: usize = 16;
/// A table that grows reads every key. Up to so many are fetched together first; more would push each other out of the cache.
const FETCHED_TO_GROW: usize = 4096;
/// The highest bits of a hash, which hashbrown keeps beside each bucket: its tag.
const TAG_BITS: u32 = 7;
/// Buckets that it reads at once, which depends on the processor.
const NARROWEST_GROUP: usize = size_of::<usize>();
const WIDEST_GROUP: usize = 16;

/// The records of one hash slot.
#[derive(Default)]
pub struct Slot {
    table: HashTable<Record>,
    version: u32,
    removed: u32,
}

/// How far a sweep over all slots has come.
#[derive(Debug, Default)]
pub struct Position {
    pub(crate) slot: usize,
    pub(crate) bucket: usize,
    /// Buckets that the slot's table had when `bucket` was reached.
    pub(crate) buckets: usize,
    /// Steps that have found the slot busy.
    pub(crate) busy_steps: u32,
}

/// What a key's state was: equal stamps, unchanged key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyVersion {
    /// Present since this version.
    Present(u32),
    /// Absent, and the slot's last removal had this version.
    Absent(u32),
}

impl Slot {
    /// Number of records.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether it holds no record.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Finds a record.
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<&Record> {
        self.table.find(hash, |record| record.key() == key)
    }

    /// Finds a record whose key is not known.
    pub fn find_by(&self, hash: u64, is_meant: impl Fn(&Record) -> bool) -> Option<&Record> {
        self.table.find(hash, is_meant)
    }

    /// Finds a record to change it.
    pub fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Record> {
        self.table.find_mut(hash, |record| record.key() == key)
    }

    /// Puts a record in, returning the one it replaces. The caller has stamped it with [`Slot::next_version`].
    pub fn insert(&mut self, hash: u64, record: Record, rehash: impl Fn(&[u8]) -> u64) -> Option<Record> {
        if self.table.len() == self.table.capacity() && self.table.len() <= FETCHED_TO_GROW {
            self.table.iter().for_each(prefetch_record);
        }
        match self.table.entry(hash, |other| other.key() == record.key(), |other| rehash(other.key())) {
            Entry::Occupied(mut found) => Some(std::mem::replace(found.get_mut(), record)),
            Entry::Vacant(free) => {
                free.insert(record);
                None
            }
        }
    }

    /// Takes a record out.
    pub fn remove(&mut self, hash: u64, key: &[u8], rehash: impl Fn(&[u8]) -> u64) -> Option<Record> {
        let (record, _) = self.table.find_entry(hash, |record| record.key() == key).ok()?.remove();
        self.shrink(rehash);
        Some(record)
    }

    /// Takes all records out, as they are. Their removal is to be [counted](Slot::count_removal) afterwards: that may
    /// renumber records.
    pub fn clear(&mut self) -> HashTable<Record> {
        std::mem::take(&mut self.table)
    }

    /// Whoever has seen a key absent so far is to see that it has changed.
    pub fn count_removal(&mut self) {
        self.removed = self.next_version();
    }

    /// The same of a record whose time had come, taken out: who has seen it absent since then has missed nothing.
    pub fn count_expiry(&mut self, record: &Record) {
        self.removed = self.removed.max(record.version());
    }

    /// All records, in no order that means anything.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.table.iter()
    }

    /// The same, to change anything but their keys.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        self.table.iter_mut()
    }

    /// The same for who reads them all: the next ones are fetched meanwhile.
    pub fn iter_fetching(&self) -> impl Iterator<Item = &Record> {
        let mut ahead = self.table.iter();
        ahead.by_ref().take(FETCHED_AHEAD).for_each(prefetch_record);
        self.table.iter().inspect(move |_| ahead.next().into_iter().for_each(prefetch_record))
    }

    /// The records in some buckets of the table, each with its bucket.
    pub fn in_buckets(&self, buckets: Range<usize>) -> impl Iterator<Item = (usize, &Record)> {
        let buckets = buckets.start..buckets.end.min(self.table.num_buckets());
        buckets.filter_map(|bucket| Some((bucket, self.table.get_bucket(bucket)?)))
    }

    /// The record in a bucket, to change anything but its key.
    pub(crate) fn in_bucket_mut(&mut self, bucket: usize) -> Option<&mut Record> {
        self.table.get_bucket_mut(bucket)
    }

    /// Puts the records into a new table of at least this capacity.
    pub(crate) fn rebuild(&mut self, capacity: usize, rehash: impl Fn(&[u8]) -> u64) {
        self.table.iter().for_each(prefetch_record);
        for record in std::mem::replace(&mut self.table, HashTable::with_capacity(capacity)) {
            self.table.insert_unique(rehash(record.key()), record, |record| rehash(record.key()));
        }
    }

    /// The records whose hashes lead to one of these buckets, wherever they have found room, and some others; each once.
    ///
    /// A lookup reads a group of buckets from there on, and stops if one of them is empty. Where that is certain, the group holds
    /// them all. Elsewhere the table is asked, which tells only of hashes that also have the same tag: so once for each tag.
    pub(crate) fn reached_from(&self, homes: impl Iterator<Item = usize>) -> impl Iterator<Item = &Record> {
        let size = self.table.num_buckets();
        // A removal may leave a tombstone, which looks empty here and does not stop a lookup. Each lowers the capacity.
        let has_tombstones = self.table.capacity() != size / 8 * 7;
        let is_free = |bucket: usize| self.table.get_bucket(bucket & (size - 1)).is_none();
        let (mut buckets, mut listed) = (Vec::new(), 0..0);
        for home in homes {
            if !has_tombstones && (home..home + NARROWEST_GROUP).any(is_free) {
                let first = if listed.contains(&home) { listed.end } else { home };
                listed = home..home + WIDEST_GROUP;
                buckets.extend((first..listed.end).map(|bucket| bucket & (size - 1)));
                continue;
            }
            for tag in 0..1 << TAG_BITS {
                let hash = home | tag << (usize::BITS - TAG_BITS);
                self.table.iter_hash_buckets(hash as u64).for_each(|bucket| buckets.push(bucket));
            }
        }
        buckets.sort_unstable();
        buckets.dedup();
        buckets.iter().filter_map(|bucket| self.table.get_bucket(*bucket)).for_each(prefetch_record);
        buckets.into_iter().filter_map(|bucket| self.table.get_bucket(bucket))
    }

    /// The version for a change that happens now.
    pub fn next_version(&mut self) -> u32 {
        if self.version == u32::MAX {
            self.renumber();
        }
        self.version += 1;
        self.version
    }

    /// Counts from the beginning again after 2^32 changes, so that no record is ever newer than its slot. A WATCH would
    /// have to stay open over all of them to be fooled.
    #[cold]
    fn renumber(&mut self) {
        self.table.iter_mut().for_each(|record| record.set_version(1));
        (self.version, self.removed) = (1, 1);
    }

    /// Whether one of the next few changes will renumber all records.
    pub fn renumbers_soon(&self) -> bool {
        self.version >= u32::MAX - 16
    }

    /// The state of a key, to compare later. `record` is what `find` returned; `is_live`: it is not past its deadline.
    pub fn stamp(&self, record: Option<&Record>, is_live: bool) -> KeyVersion {
        match record {
            Some(record) if is_live => KeyVersion::Present(record.version()),
            // Absent already, and to be removed: whoever saw the key absent before it was set sees that it has changed.
            Some(record) => KeyVersion::Absent(record.version().max(self.removed)),
            None => KeyVersion::Absent(self.removed),
        }
    }

    /// The slot's counters, for a snapshot.
    pub fn versions(&self) -> (u32, u32) {
        (self.version, self.removed)
    }

    /// Takes over the counters of a snapshot, after its records went in.
    pub fn set_versions(&mut self, (version, removed): (u32, u32)) {
        (self.version, self.removed) = (version, removed);
    }

    /// Bytes of the table itself.
    pub fn table_memory(&self) -> usize {
        self.table.allocation_size()
    }

    /// Number of buckets of the table.
    pub fn buckets(&self) -> usize {
        self.table.num_buckets()
    }

    /// The index and the address of the first bucket in use.
    pub fn first_bucket(&self) -> Option<(usize, usize)> {
        let first = (0..self.table.num_buckets())
            .find_map(|bucket| Some((bucket, self.table.get_bucket(bucket)?)))?;
        Some((first.0, std::ptr::from_ref(first.1).addr()))
    }

    /// Where the record lies that a hash most likely leads to.
    #[inline]
    pub fn likely_address(&self, hash: u64) -> Option<*const u8> {
        self.table.find(hash, |_| true).map(Record::address)
    }

    /// Gives memory back after mass removals; the factor of eight keeps it from thrashing.
    fn shrink(&mut self, rehash: impl Fn(&[u8]) -> u64) {
        if self.table.capacity() > 16 && self.table.len() * 8 < self.table.capacity() {
            self.table.shrink_to(self.table.len() * 2, |record| rehash(record.key()));
        }
    }
}
