//! Entries found by their key or by their position: large sets and hashes.
//!
//! The order is that of insertion, but that a removal moves the last entry into the gap. It is part of the state, equal
//! on every replica, and small collections (`packed`) keep it by the same rule. Entries stand in pages, so that none is
//! moved when the table grows.

use std::sync::Arc;

use crate::containers::index::{Index, Spot};
use crate::containers::text::Text;

/// An entry of a table.
pub trait Entry: Clone {
    /// What it is found by.
    fn key(&self) -> &[u8];
    /// Bytes on the heap.
    fn memory(&self) -> usize;
}

impl Entry for Text {
    fn key(&self) -> &[u8] {
        self.bytes()
    }

    fn memory(&self) -> usize {
        Text::memory(self)
    }
}

impl Entry for (Text, Text) {
    fn key(&self) -> &[u8] {
        self.0.bytes()
    }

    fn memory(&self) -> usize {
        self.0.memory() + self.1.memory()
    }
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Table<T> {
    pages: Vec<Arc<Vec<T>>>,
    len: usize,
    /// Positions by key.
    index: Index<u32>,
    /// Of the entries.
    heap: usize,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), len: 0, index: Index::default(), heap: 0 }
    }
}

impl<T: Entry> Table<T> {
    /// Entries of a page: four kilobytes.
    const PAGE: usize = 4096 / size_of::<T>();

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let pages = self.pages.len() * Self::PAGE * size_of::<T>();
        pages + self.pages.capacity() * size_of::<Vec<T>>() + self.index.memory() + self.heap
    }

    /// The entry at a position, which must be there.
    #[inline]
    fn at(&self, position: u32) -> &T {
        &self.pages[position as usize / Self::PAGE][position as usize % Self::PAGE]
    }

    /// The page of a position, to change it.
    fn page_mut(&mut self, position: usize) -> &mut Vec<T> {
        Arc::make_mut(&mut self.pages[position / Self::PAGE])
    }

    /// The entry at a position.
    pub fn get(&self, position: usize) -> Option<&T> {
        self.pages.get(position / Self::PAGE)?.get(position % Self::PAGE)
    }

    /// The entries in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// Where the entry with a key is.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        let is_it = |position: &u32| self.at(*position).key() == key;
        self.index.find(Spot::of(key), is_it).map(|position| *position as usize)
    }

    /// Appends an entry whose key is not there yet.
    pub fn push(&mut self, entry: T) {
        let position = self.len as u32;
        if self.len.is_multiple_of(Self::PAGE) {
            self.pages.push(Arc::new(Vec::with_capacity(Self::PAGE)));
        }
        let spot = Spot::of(entry.key());
        self.heap += entry.memory();
        self.page_mut(position as usize).push(entry);
        self.len += 1;
        let Self { pages, index, .. } = self;
        let key =
            |position: &u32| pages[*position as usize / Self::PAGE][*position as usize % Self::PAGE].key();
        index.insert(spot, position, |position| Spot::of(key(position)));
    }

    /// Replaces the entry at a position, which must be there, by one with the same key.
    pub fn replace(&mut self, position: usize, entry: T) {
        self.heap += entry.memory();
        let old = std::mem::replace(&mut self.page_mut(position)[position % Self::PAGE], entry);
        self.heap -= old.memory();
    }

    /// Takes the entry at a position out, which must be there, and moves the last one into the gap.
    pub fn remove(&mut self, position: usize) -> T {
        let last = self.len - 1;
        self.index.remove(Spot::of(self.at(position as u32).key()), |found| *found == position as u32);
        if position != last {
            let moved = Spot::of(self.at(last as u32).key());
            if let Some(found) = self.index.find_mut(moved, |found| *found == last as u32) {
                *found = position as u32;
            }
        }
        self.len = last;
        let mut removed = self.page_mut(last).swap_remove(last % Self::PAGE);
        if last.is_multiple_of(Self::PAGE) {
            self.pages.pop();
        }
        if position != last {
            std::mem::swap(&mut removed, &mut self.page_mut(position)[position % Self::PAGE]);
        }
        self.heap -= removed.memory();
        removed
    }
}
