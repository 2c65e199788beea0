//! Which slabs a pass empties.
//!
//! What leaves a slab goes to the oldest one of its class that has room. So nothing moves back, and a slab that has been filled
//! stays full.

use slotcast_session::shared::allocator::{SizeClass, Slab};

/// A slab of which this part is free is emptied, however sparse the others are.
const SPARSE_PART: usize = 4;

/// For the size classes that have gaps worth closing: the size, and the free regions from which on a slab is emptied.
#[derive(Debug, Default)]
pub struct Sparse {
    least_free: Vec<(usize, usize)>,
}

impl Sparse {
    /// Follows the allocator's statistics. No bound rises during a pass, or a slab would be left half emptied.
    pub fn follow(&mut self, classes: &[SizeClass], is_thorough: bool) {
        // The slab that is being filled may have nearly all its regions free, and no move changes that.
        for class in classes.iter().filter(|class| class.free >= 2 * class.regions) {
            // Rounded down, so that slabs which are all alike are all sparse.
            let average = class.free / (class.open_slabs + 1);
            let bound = if is_thorough { 1 } else { average.min(class.regions / SPARSE_PART).max(1) };
            match self.find(class.size) {
                Ok(at) => self.least_free[at].1 = self.least_free[at].1.min(bound),
                Err(at) => self.least_free.insert(at, (class.size, bound)),
            }
        }
    }

    fn find(&self, size: usize) -> Result<usize, usize> {
        self.least_free.binary_search_by_key(&size, |(size, _)| *size)
    }

    /// The bytes of each allocation in this slab, if they are to leave it.
    pub fn leaving(&self, slab: Slab) -> Option<usize> {
        let size = slab.bytes.checked_div(slab.regions)?;
        let (_, least_free) = self.least_free[self.find(size).ok()?];
        (slab.free >= least_free).then_some(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of 100 slabs with so many of their 32 regions free, on average.
    fn class(free: usize) -> [SizeClass; 1] {
        [SizeClass { size: 640, regions: 32, free: 100 * free, open_slabs: 99 }]
    }

    fn least_free(sparse: &Sparse) -> Option<usize> {
        (0..32).find(|&free| sparse.leaving(Slab { free, regions: 32, bytes: 32 * 640 }) == Some(640))
    }

    #[test]
    fn average_and_sparse_slabs_are_emptied_and_full_ones_never() {
        for (free, is_thorough, least) in
            [(0, true, None), (3, false, Some(3)), (27, false, Some(8)), (27, true, Some(1))]
        {
            let mut sparse = Sparse::default();
            sparse.follow(&class(free), is_thorough);
            assert_eq!(least_free(&sparse), least);
            assert_eq!(sparse.leaving(Slab { free: 0, regions: 1, bytes: 1 << 20 }), None);
            assert_eq!(sparse.leaving(Slab::default()), None);
        }
    }

    #[test]
    fn a_slab_that_was_begun_stays_sparse_for_the_pass() {
        let mut sparse = Sparse::default();
        for free in [5, 2, 20, 0] {
            sparse.follow(&class(free), false);
        }
        assert_eq!(least_free(&sparse), Some(2));
    }
}
