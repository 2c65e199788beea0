//! A fixed number of bits in pages, which clones share until one of them changes a page.
//!
//! An item sets bits in many pages. `Arc::make_mut` would cost each of them a locked instruction, and a cache miss for the page's
//! counts. So the words are atomics, which can be written through a shared pointer by plain loads and stores, and one count
//! tells whether there is any clone at all. A page that is shared is never written.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicU64, fence};

use crate::memory::loose::{IsLoose, relocate_slice};

/// What an `Arc` allocates in front of its value.
const COUNTS: usize = 2 * size_of::<usize>();
/// With its counts a page fills one of the allocator's size classes. 4096 bytes of bits would take 5120.
const PAGE_ALLOCATION: usize = 4096;
const PAGE_WORDS: u32 = ((PAGE_ALLOCATION - COUNTS) / 8) as u32;

type Page = [AtomicU64; PAGE_WORDS as usize];

/// Up to 2^32 bits, at first all zero.
#[derive(Clone, Debug)]
pub struct Bits {
    /// A page is allocated with its first bit, so that reserving a large filter holds nobody up.
    pages: Box<[Option<Arc<Page>>]>,
    /// The words that do not fill a page: all of a small filter.
    tail: Box<[u64]>,
    /// Held by all who may share a page.
    sharers: Option<Arc<()>>,
}

/// A word's page, and its position there.
#[inline]
fn place(word: u32) -> (usize, usize) {
    ((word / PAGE_WORDS) as usize, (word % PAGE_WORDS) as usize)
}

/// The words that hold a range of bytes, each with the range of its own bytes.
fn words_of(bytes: Range<usize>) -> impl Iterator<Item = (u32, Range<usize>)> {
    (bytes.start / 8..bytes.end.div_ceil(8))
        .map(move |word| (word as u32, bytes.start.saturating_sub(8 * word)..(bytes.end - 8 * word).min(8)))
}

#[cold]
fn copy_of(page: Option<&Page>) -> Arc<Page> {
    Arc::new(std::array::from_fn(|at| AtomicU64::new(page.map_or(0, |page| page[at].load(Relaxed)))))
}

impl Bits {
    /// So many words of 64 bits.
    pub fn new(words: u32) -> Self {
        let (pages, tail) = place(words);
        Self {
            pages: vec![None; pages].into(),
            tail: vec![0; tail].into(),
            sharers: (pages > 0).then(|| Arc::new(())),
        }
    }

    /// Bytes on the heap once all pages are allocated: room for them is made when the layer is.
    pub fn memory(&self) -> usize {
        let pages = size_of_val(&*self.pages) + self.pages.len() * PAGE_ALLOCATION;
        pages + size_of_val(&*self.tail) + self.sharers.as_ref().map_or(0, |_| COUNTS)
    }

    /// Moves what is loose. The pages leave no gaps, since each fills a page of memory.
    pub fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        relocate_slice(&mut self.pages, is_loose);
        relocate_slice(&mut self.tail, is_loose);
        // The value has no bytes, so its address is the end of the allocation.
        if let Some(sharers) = &mut self.sharers
            && Arc::get_mut(sharers).is_some()
            && is_loose(Arc::as_ptr(sharers).cast::<u8>().wrapping_sub(COUNTS))
        {
            *sharers = Arc::new(());
        }
    }

    #[inline]
    fn word(&self, word: u32) -> u64 {
        let (page, at) = place(word);
        match self.pages.get(page) {
            Some(page) => page.as_ref().map_or(0, |page| page[at].load(Relaxed)),
            None => self.tail[at],
        }
    }

    #[inline]
    fn change(&mut self, word: u32, changed: impl FnOnce(u64) -> u64) {
        let (page, at) = place(word);
        let Some(entry) = self.pages.get_mut(page) else { return self.tail[at] = changed(self.tail[at]) };
        let has_clones = self.sharers.as_ref().is_some_and(|sharers| Arc::strong_count(sharers) > 1);
        let page = match entry {
            Some(page) if !has_clones || Arc::strong_count(page) == 1 => page,
            _ => entry.insert(copy_of(entry.as_deref())),
        };
        // Pairs with the release in the drop of a clone, whose reads must come before this write.
        fence(Acquire);
        page[at].store(changed(page[at].load(Relaxed)), Relaxed);
    }

    /// Whether a bit is set.
    #[inline]
    pub fn get(&self, bit: u32) -> bool {
        self.word(bit / 64) >> (bit % 64) & 1 == 1
    }

    /// Sets a bit.
    #[inline]
    pub fn set(&mut self, bit: u32) {
        self.change(bit / 64, |word| word | 1 << (bit % 64));
    }

    /// Appends some bytes. Bit 0 is the lowest of the first byte.
    pub fn read(&self, bytes: Range<usize>, out: &mut Vec<u8>) {
        out.reserve(bytes.len());
        for (word, within) in words_of(bytes) {
            let bytes = self.word(word).to_le_bytes();
            // A copy of a constant length is one instruction, and any other a call.
            if within.len() == 8 {
                out.extend_from_slice(&bytes)
            } else {
                out.extend_from_slice(&bytes[within])
            }
        }
    }

    /// Overwrites the bytes from an offset on, which must be there.
    pub fn write(&mut self, offset: usize, mut bytes: &[u8]) {
        for (word, within) in words_of(offset..offset + bytes.len()) {
            let (given, rest) = bytes.split_at(within.len());
            bytes = rest;
            let old = self.word(word);
            let new = u64::from_le_bytes(given.try_into().unwrap_or_else(|_| {
                let mut whole = old.to_le_bytes();
                whole[within].copy_from_slice(given);
                whole
            }));
            if new != old {
                self.change(word, |_| new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_change_allocates_or_copies_only_its_page() {
        let mut bits = Bits::new(3 * PAGE_WORDS);
        bits.set(0);
        bits.set(64 * PAGE_WORDS);
        let clone = bits.clone();
        bits.set(1);
        let owners: Vec<_> = bits.pages.iter().map(|page| page.as_ref().map(Arc::strong_count)).collect();
        assert_eq!(owners, [Some(1), Some(2), None]);
        assert!(bits.get(0) && bits.get(1) && !clone.get(1));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn clones_are_independent_strings_of_bytes(
            steps in vec((0..4, 0..8usize, 0..8400usize, vec(any::<u8>(), 0..400)), 1..30),
        ) {
            let mut all = vec![(Bits::new(1100), vec![0u8; 8800])];
            for (kind, which, offset, bytes) in steps {
                let which = which % all.len();
                match kind {
                    0 => all.push(all[which].clone()),
                    1 if all.len() > 1 => _ = all.remove(which),
                    2 => {
                        all[which].0.set((8 * offset + bytes.len() % 8) as u32);
                        all[which].1[offset] |= 1 << (bytes.len() % 8);
                    }
                    _ => {
                        all[which].0.write(offset, &bytes);
                        all[which].1[offset..][..bytes.len()].copy_from_slice(&bytes);
                    }
                }
                for (bits, model) in &all {
                    let mut read = Vec::new();
                    bits.read(0..offset, &mut read);
                    bits.read(offset..model.len(), &mut read);
                    prop_assert_eq!(&read, model);
                }
            }
        }
    }
}
