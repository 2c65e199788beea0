//! A hash table that grows a small part at a time, so that no insertion waits for millions of entries to be moved (one
//! table with a million entries stopped its slot for 40 ms and more).
//!
//! The highest bits of an entry's position name its part; a part that is full splits in two (extendible hashing). So the parts
//! are in the order of positions. What is in the entries, and how to hash them again, the caller knows.

use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock};

use hashbrown::HashTable;

use crate::containers::allocation::{granted, granted_to, granted_to_arc, relocate_arc, step};
use crate::memory::loose::{IsLoose, relocate_vec};

/// Entries of a part before it splits: what a table of 512 buckets takes.
const FULL: usize = 448;
/// The lowest of the hash's bits that serve as a position: hashbrown uses those at both ends.
const FIRST_BIT: u32 = 24;
/// Entries for each place of the directory, at least, before it doubles. So a part whose positions were crafted to be alike
/// just grows.
const ENTRIES_A_PLACE: usize = 32;
/// Buckets for each entry beyond which a part's table shrinks.
const SPARSE_TABLE: usize = 5;

/// Where an entry belongs.
#[derive(Clone, Copy, Debug)]
pub struct Spot {
    /// Chooses the part. It may be predictable.
    pub position: u32,
    /// Finds the entry in the part. It must be seeded.
    pub hash: u64,
}

impl Spot {
    /// Of a member, in an index whose order does not matter.
    #[inline]
    pub fn of(member: &[u8]) -> Self {
        Spot::of_hash(hash(member))
    }

    /// The same by the member's [`hash`].
    #[inline]
    pub fn of_hash(hash: u64) -> Self {
        Spot { position: (hash >> FIRST_BIT) as u32, hash }
    }
}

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
    len: usize,
    /// Of the parts' tables.
    memory: usize,
}

#[derive(Clone, Debug)]
struct Part<T> {
    /// How many of the bits its entries share.
    depth: u32,
    table: Arc<HashTable<T>>,
}

fn memory_of<T>(table: &HashTable<T>) -> usize {
    granted(table.allocation_size())
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            directory: vec![0],
            depth: 0,
            parts: vec![Part { depth: 0, table: Arc::default() }],
            len: 0,
            memory: 0,
        }
    }
}

impl<T: Clone> Index<T> {
    /// The place of a position in the directory.
    #[inline]
    fn place(&self, position: u32) -> usize {
        (u64::from(position) >> (u32::BITS - self.depth)) as usize
    }

    #[inline]
    fn part(&self, position: u32) -> usize {
        self.directory[self.place(position)] as usize
    }

    fn table_mut(&mut self, part: usize) -> &mut HashTable<T> {
        Arc::make_mut(&mut self.parts[part].table)
    }

    /// The entries that may be the one at a spot.
    #[inline]
    pub fn candidates(&self, spot: Spot) -> impl Iterator<Item = &T> {
        self.parts[self.part(spot.position)].table.iter_hash(spot.hash)
    }

    /// Finds an entry.
    #[inline]
    pub fn find(&self, spot: Spot, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        self.parts[self.part(spot.position)].table.find(spot.hash, is_it)
    }

    /// Finds an entry to change it; its spot must stay the same.
    #[inline]
    pub fn find_mut(&mut self, spot: Spot, is_it: impl FnMut(&T) -> bool) -> Option<&mut T> {
        let part = self.part(spot.position);
        self.table_mut(part).find_mut(spot.hash, is_it)
    }

    /// Takes an entry out.
    pub fn remove(&mut self, spot: Spot, is_it: impl FnMut(&T) -> bool) -> Option<T> {
        let part = self.part(spot.position);
        let (removed, _) = self.table_mut(part).find_entry(spot.hash, is_it).ok()?.remove();
        self.len -= 1;
        Some(removed)
    }

    /// Gives memory back after a removal at a spot; `spot_of` tells the spot of others.
    pub fn trim(&mut self, spot: Spot, spot_of: impl Fn(&T) -> Spot) {
        let table = self.table_mut(self.part(spot.position));
        if table.len() < table.num_buckets() / SPARSE_TABLE {
            let before = memory_of(table);
            table.shrink_to(table.len() + table.len() / 2, |entry| spot_of(entry).hash);
            let after = memory_of(table);
            self.memory = self.memory - before + after;
        }
    }

    /// Puts an entry in that is not there yet; `spot_of` tells the spot of others.
    pub fn insert(&mut self, spot: Spot, entry: T, spot_of: impl Fn(&T) -> Spot) {
        let mut part = self.part(spot.position);
        while self.parts[part].table.len() >= FULL && self.may_split(part) {
            self.split(spot.position, &spot_of);
            part = self.part(spot.position);
        }
        let table = self.table_mut(part);
        let before = memory_of(table);
        table.insert_unique(spot.hash, entry, |entry| spot_of(entry).hash);
        self.memory += memory_of(table) - before;
        self.len += 1;
    }

    fn may_split(&self, part: usize) -> bool {
        let may_double = self.depth < u32::BITS && self.directory.len() <= self.len / ENTRIES_A_PLACE;
        self.parts[part].depth < self.depth || may_double
    }

    /// Splits the part of a position.
    #[cold]
    fn split(&mut self, position: u32, spot_of: &impl Fn(&T) -> Spot) {
        let part = self.part(position);
        let depth = self.parts[part].depth + 1;
        if depth > self.depth {
            self.directory = self.directory.iter().flat_map(|part| [*part; 2]).collect();
            self.depth = depth;
        }
        let full = std::mem::take(self.table_mut(part));
        self.memory -= memory_of(&full);
        let spotted = full.into_iter().map(|entry| (spot_of(&entry), entry));
        let (low, high): (Vec<_>, _) =
            spotted.partition(|(spot, _)| spot.position >> (u32::BITS - depth) & 1 == 0);
        let [low, high] = [low, high].map(|entries| {
            let mut table = HashTable::with_capacity(if entries.len() > FULL / 4 { FULL } else { 0 });
            for (spot, entry) in entries {
                table.insert_unique(spot.hash, entry, |entry| spot_of(entry).hash);
            }
            self.memory += memory_of(&table);
            Part { depth, table: Arc::new(table) }
        });
        let half = 1 << (self.depth - depth);
        let upper = self.place(position) / (2 * half) * (2 * half) + half;
        self.directory[upper..upper + half].fill(self.parts.len() as u32);
        self.parts[part] = low;
        self.parts.push(high);
    }

    /// The entries of the part of a position, and the first position of the next part.
    pub fn part_at(&self, position: u32) -> (impl Iterator<Item = &T>, Option<u32>) {
        let part = &self.parts[self.part(position)];
        let last = position | u32::MAX.checked_shr(part.depth).unwrap_or(0);
        (part.table.iter(), last.checked_add(1))
    }

    /// Whether nearly all the entries that its parts were made for are gone. Parts never join.
    pub fn is_sparse(&self) -> bool {
        self.len < (self.parts.len() - 1) * (FULL / 64)
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let parts = granted_to(&self.parts) + self.parts.len() * granted_to_arc::<HashTable<T>>();
        self.memory + granted_to(&self.directory) + parts
    }

    /// One step of [`Collection::relocate`](crate::types::collection::Collection::relocate).
    pub fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_vec(&mut self.directory, is_loose);
            relocate_vec(&mut self.parts, is_loose);
        }
        let (parts, next) = step(from, self.parts.len());
        for part in &mut self.parts[parts] {
            // A table that has outgrown a part has pages of its own.
            if let Some(table) = relocate_arc(&mut part.table, is_loose).filter(|table| table.len() <= FULL)
                && table.iter().next().is_some_and(|entry| is_loose(std::ptr::from_ref(entry).cast()))
            {
                *table = table.clone();
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crafted_positions_take_no_more_memory_than_others() {
        let memory = |position: fn(u32) -> u32| {
            let spot_of = |n: &u32| Spot { position: position(*n), hash: hash(&n.to_le_bytes()) };
            let mut index = Index::default();
            (0..5000).for_each(|n| index.insert(spot_of(&n), n, spot_of));
            assert!((0..5000).all(|n| index.find(spot_of(&n), |other| *other == n).is_some()));
            index.memory()
        };
        let spread = memory(u32::reverse_bits);
        assert!(memory(|_| 7) < 2 * spread && memory(|n| n) < 2 * spread);
    }
}
