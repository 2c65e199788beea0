//! The lengths of a row of blocks, to get from a block to the rank of its first entry and back.

use std::ops::Range;

use crate::memory::loose::{IsLoose, relocate_vec};

/// Blocks whose lengths are kept as a sum too.
const STRIDE: usize = 128;

/// A length for each block.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    counts: Vec<u8>,
    sums: Vec<u32>,
}

fn sum<T: Copy + Into<u32>>(counts: &[T]) -> usize {
    counts.iter().map(|count| (*count).into() as usize).sum()
}

/// How many of the counts lie wholly before a rank, and what is left of the rank.
fn pass<T: Copy + Into<u32>>(counts: &[T], mut rank: usize) -> (usize, usize) {
    let counts = counts.iter().map(|count| (*count).into() as usize);
    let passed = counts.map_while(|count| rank.checked_sub(count).map(|left| rank = left)).count();
    (passed, rank)
}

impl Counts {
    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        self.counts.capacity() + self.sums.capacity() * size_of::<u32>()
    }

    /// Moves those of its allocations that are loose.
    pub fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        relocate_vec(&mut self.counts, is_loose);
        relocate_vec(&mut self.sums, is_loose);
    }

    /// Changes the length of a block.
    pub fn set(&mut self, block: usize, len: usize) {
        let old = std::mem::replace(&mut self.counts[block], len as u8);
        self.sums[block / STRIDE] = self.sums[block / STRIDE] - u32::from(old) + len as u32;
    }

    /// Puts an empty block before another.
    pub fn insert(&mut self, block: usize) {
        self.counts.insert(block, 0);
        self.sum_from(block);
    }

    /// Takes blocks out.
    pub fn remove(&mut self, blocks: Range<usize>) {
        self.counts.drain(blocks.clone());
        self.sum_from(blocks.start);
    }

    fn sum_from(&mut self, block: usize) {
        self.sums.truncate(block / STRIDE);
        let rest = self.counts[block / STRIDE * STRIDE..].chunks(STRIDE);
        self.sums.extend(rest.map(|counts| sum(counts) as u32));
    }

    /// Entries before a block.
    pub fn before(&self, block: usize) -> usize {
        sum(&self.sums[..block / STRIDE]) + sum(&self.counts[block / STRIDE * STRIDE..block])
    }

    /// The block of a rank and the position in it. The rank behind the last entry is in the last block.
    pub fn locate(&self, rank: usize) -> (usize, usize) {
        let (strides, rank) = pass(&self.sums, rank);
        let Some(rest) = self.counts.get(strides * STRIDE..).filter(|rest| !rest.is_empty()) else {
            return (
                self.counts.len().saturating_sub(1),
                self.counts.last().map_or(0, |count| (*count).into()),
            );
        };
        let (blocks, at) = pass(rest, rank);
        (strides * STRIDE + blocks, at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_and_blocks_lead_to_each_other() {
        let (mut counts, mut model) = (Counts::default(), Vec::new());
        assert_eq!((counts.locate(0), counts.before(0)), ((0, 0), 0));
        for step in 0..600 {
            let block = step * 7 % (model.len() + 1);
            if step % 4 == 3 && block < model.len() {
                counts.remove(block..block + 1);
                model.remove(block);
            } else {
                counts.insert(block);
                counts.set(block, 1 + step % 126);
                model.insert(block, 1 + step % 126);
            }
            assert_eq!(counts.locate(model.iter().sum()), (model.len() - 1, model[model.len() - 1]));
        }
        for (block, len) in model.iter().enumerate() {
            let first = model[..block].iter().sum();
            assert_eq!(counts.before(block), first);
            assert_eq!(
                [counts.locate(first), counts.locate(first + len - 1)],
                [(block, 0), (block, len - 1)]
            );
        }
    }
}
