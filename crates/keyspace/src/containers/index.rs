//! A hash table that grows a small part at a time, so that no insertion waits for millions of entries to be moved (one
//! table with a million entries stopped its slot for 40 ms and more).
//!
//! Some bits of an entry's hash name its part; a part that is full splits in two (extendible hashing). What is in the
//! entries, and how to hash them again, the caller knows.

use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock};

use hashbrown::HashTable;

/// Entries of a part before it splits: what a table of 512 buckets takes.
const FULL: usize = 448;
/// The lowest of the hash's bits that name a part: hashbrown uses those at both ends.
const FIRST_BIT: u32 = 24;
/// Bits that name a part, at most. Beyond that (or if very many hashes were equal) parts just grow.
const MAX_DEPTH: u32 = 24;

/// A hash of a member, seeded anew by each process, against crafted collisions: nothing that shows depends on it.
#[inline]
pub fn hash(member: &[u8]) -> u64 {
    static STATE: LazyLock<foldhash::fast::RandomState> = LazyLock::new(Default::default);
    STATE.hash_one(member)
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Index<T> {
    /// The part for each value of the bits.
    directory: Vec<u32>,
    /// How many bits.
    depth: u32,
    parts: Vec<Part<T>>,
    /// Of the parts' tables.
    memory: usize,
}

#[derive(Clone, Debug)]
struct Part<T> {
    /// How many of the bits its entries share.
    depth: u32,
    table: Arc<HashTable<T>>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            directory: vec![0],
            depth: 0,
            parts: vec![Part { depth: 0, table: Arc::default() }],
            memory: 0,
        }
    }
}

impl<T: Clone> Index<T> {
    #[inline]
    fn part(&self, hash: u64) -> usize {
        self.directory[(hash >> FIRST_BIT) as usize & ((1 << self.depth) - 1)] as usize
    }

    fn table_mut(&mut self, part: usize) -> &mut HashTable<T> {
        Arc::make_mut(&mut self.parts[part].table)
    }

    /// Finds an entry.
    #[inline]
    pub fn find(&self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        self.parts[self.part(hash)].table.find(hash, is_it)
    }

    /// Finds an entry to change it; its hash must stay the same.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&mut T> {
        let part = self.part(hash);
        self.table_mut(part).find_mut(hash, is_it)
    }

    /// Takes an entry out.
    pub fn remove(&mut self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<T> {
        let part = self.part(hash);
        self.table_mut(part).find_entry(hash, is_it).ok().map(|found| found.remove().0)
    }

    /// Puts an entry in that is not there yet; `rehash` tells the hash of others.
    pub fn insert(&mut self, hash: u64, entry: T, rehash: impl Fn(&T) -> u64) {
        let mut part = self.part(hash);
        while self.parts[part].table.len() >= FULL && self.parts[part].depth < MAX_DEPTH {
            self.split(part, &rehash);
            part = self.part(hash);
        }
        let table = self.table_mut(part);
        let before = table.allocation_size();
        table.insert_unique(hash, entry, rehash);
        self.memory += table.allocation_size() - before;
    }

    #[cold]
    fn split(&mut self, part: usize, rehash: &impl Fn(&T) -> u64) {
        let depth = self.parts[part].depth;
        if depth == self.depth {
            self.directory.extend_from_within(..);
            self.depth += 1;
        }
        let full = std::mem::take(self.table_mut(part));
        self.memory -= full.allocation_size();
        let mut halves = [HashTable::with_capacity(FULL), HashTable::with_capacity(FULL)];
        for entry in full {
            let hash = rehash(&entry);
            halves[(hash >> (FIRST_BIT + depth)) as usize & 1].insert_unique(hash, entry, rehash);
        }
        self.memory += halves.iter().map(HashTable::allocation_size).sum::<usize>();
        let [low, high] = halves.map(|table| Part { depth: depth + 1, table: Arc::new(table) });
        let new = self.parts.len() as u32;
        self.parts[part] = low;
        self.parts.push(high);
        let named = self.directory.iter_mut().enumerate();
        named
            .filter(|(bits, of)| **of == part as u32 && bits >> depth & 1 == 1)
            .for_each(|(_, of)| *of = new);
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        self.memory
            + self.directory.capacity() * size_of::<u32>()
            + self.parts.capacity() * size_of::<Part<T>>()
    }
}
