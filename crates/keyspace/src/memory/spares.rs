//! The memory of evicted records, kept for the records that take their place.
//!
//! A full cache frees a record for each that it makes, hundreds at a time: too many for the allocator's own cache, and each block
//! is cold when it is written again. Here it is known which block comes next, so that one is fetched while this one is filled.

use std::collections::BTreeMap;

/// Blocks of these sizes are kept. Smaller ones are a line or two, and for larger ones the allocator costs little beside the copy.
pub const SIZES: std::ops::RangeInclusive<usize> = 256..=128 << 10;
/// Bytes that one thread keeps, or all idle threads of a pool together. Beyond that all go back to the allocator: nobody has wanted their sizes.
const MAX_BYTES: usize = 4 << 20;

/// One thread's blocks, by size.
pub struct Spares<T> {
    by_size: BTreeMap<usize, Vec<T>>,
    bytes: usize,
}

impl<T> Spares<T> {
    /// None.
    pub const fn new() -> Self {
        Self { by_size: BTreeMap::new(), bytes: 0 }
    }

    /// Keeps a block of this size.
    pub fn put(&mut self, size: usize, block: T) {
        if self.bytes + size > MAX_BYTES {
            *self = Self::new();
        }
        self.by_size.entry(size).or_default().push(block);
        self.bytes += size;
    }

    /// Leaves the larger of two sets in `kept`.
    pub fn trade_up(&mut self, kept: &mut Self) {
        if self.bytes > kept.bytes {
            std::mem::swap(self, kept);
        }
    }

    /// A block of this size, and the one that will be taken after it.
    #[inline]
    pub fn take(&mut self, size: usize) -> Option<(T, Option<&T>)> {
        let blocks = self.by_size.get_mut(&size)?;
        let block = blocks.pop()?;
        self.bytes -= size;
        Some((block, blocks.last()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_taken_by_size_and_those_that_nobody_wants_go() {
        let mut spares = Spares::new();
        [(256, 'a'), (512, 'b'), (256, 'c')].into_iter().for_each(|(size, block)| spares.put(size, block));
        assert_eq!(spares.take(256), Some(('c', Some(&'a'))));
        assert_eq!(spares.take(320), None);
        (0..MAX_BYTES / 1024).for_each(|_| spares.put(1024, 'd'));
        assert!(spares.take(512).is_none() && spares.take(1024).is_some());
    }
}
