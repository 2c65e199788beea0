//! One Bloom filter of a fixed size, and which of its bits stand for an item.

use std::ops::Range;

use crate::memory::loose::IsLoose;
use crate::murmur::murmur;
use crate::types::filter::bits::Bits;
use crate::types::filter::head::{LayerHead, PART_BYTES};

/// Redis's seed of the first hash.
const SEED: u64 = 0xc6a4_a793_5bd1_e995;
/// Bits that a lookup tests with one branch. In a full layer every second bit is set, so a branch for each would be mispredicted
/// half of the time, and the cache misses would come one after the other.
const PROBES_AT_ONCE: u32 = 4;

/// The two hashes of an item, from which its bits in every layer follow.
#[derive(Clone, Copy)]
pub(super) struct Hashes {
    first: u64,
    step: u64,
}

impl Hashes {
    #[inline]
    pub fn of(item: &[u8]) -> Self {
        let first = murmur(item, SEED);
        Self { first, step: murmur(item, first) }
    }
}

/// `number % divisor` without a division (Barrett reduction). With `reciprocal = u64::MAX / divisor`, the estimate of the quotient is
/// too small by one at most.
#[inline]
fn remainder(number: u64, divisor: u64, reciprocal: u64) -> u64 {
    let quotient = ((u128::from(number) * u128::from(reciprocal)) >> 64) as u64;
    let rest = number - quotient * divisor;
    rest.min(rest.wrapping_sub(divisor))
}

/// What BF.INFO counts as one of a key's "filters".
#[derive(Clone, Debug)]
pub struct Layer {
    head: LayerHead,
    reciprocal: u64,
    bits: Bits,
}

impl Layer {
    /// With no bit set. The head has been checked.
    pub(super) fn new(head: LayerHead) -> Self {
        Self { head, reciprocal: u64::MAX / head.bits, bits: Bits::new((head.bits / 64) as u32) }
    }

    /// Its numbers.
    pub fn head(&self) -> &LayerHead {
        &self.head
    }

    /// Its parts in a snapshot: the head, and the bits.
    pub fn parts(&self) -> usize {
        1 + self.head.bytes().div_ceil(PART_BYTES)
    }

    /// Appends those of these bytes that it has.
    pub fn read(&self, bytes: Range<usize>, out: &mut Vec<u8>) {
        let end = bytes.end.min(self.head.bytes());
        self.bits.read(bytes.start.min(end)..end, out);
    }

    /// Overwrites bytes; false if it does not have them all.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) -> bool {
        let fits = offset.saturating_add(bytes.len()) <= self.head.bytes();
        if fits {
            self.bits.write(offset, bytes);
        }
        fits
    }

    pub(super) fn memory(&self) -> usize {
        self.bits.memory()
    }

    pub(super) fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        self.bits.relocate(is_loose);
    }

    #[inline]
    fn position(&self, item: Hashes, nth: u32) -> u32 {
        let hash = item.first.wrapping_add(item.step.wrapping_mul(nth.into()));
        remainder(hash, self.head.bits, self.reciprocal) as u32
    }

    #[inline]
    pub(super) fn contains(&self, item: Hashes) -> bool {
        let are_set = |first: u32, count: u32| {
            (0..count).fold(true, |all, nth| all & self.bits.get(self.position(item, first + nth)))
        };
        let (groups, rest) = (self.head.hashes / PROBES_AT_ONCE, self.head.hashes % PROBES_AT_ONCE);
        (0..groups).all(|group| are_set(group * PROBES_AT_ONCE, PROBES_AT_ONCE))
            && are_set(groups * PROBES_AT_ONCE, rest)
    }

    #[inline]
    pub(super) fn add(&mut self, item: Hashes) {
        for nth in 0..self.head.hashes {
            self.bits.set(self.position(item, nth));
        }
        self.head.items += 1;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_remainder_is_that_of_a_division(number: u64, words in 1..=1u64 << 26) {
            for divisor in [64, 64 * words, 1 << 32] {
                let multiple = number - number % divisor;
                for number in [0, number, multiple, multiple.wrapping_sub(1), u64::MAX] {
                    prop_assert_eq!(remainder(number, divisor, u64::MAX / divisor), number % divisor);
                }
            }
        }
    }
}
