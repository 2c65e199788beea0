//! Allocations of the sizes that the allocator grants, and moving them to where it has gaps.

use std::sync::Arc;

use crate::memory::loose::IsLoose;

/// Bytes that a vector may have unused before it gives any back, beside an eighth of its length. So one that gains and loses an
/// element in turns stays where it is.
const SLACK: usize = 128;

/// What an allocator gives for so many bytes: it knows sizes in steps of 16 bytes, and of an eighth to a quarter beyond 64. Counted
/// without it, `maxmemory` would be passed by a tenth.
pub fn granted(size: usize) -> usize {
    let step = if size <= 64 { 16 } else { 1 << ((size - 1).ilog2() - 2) };
    (size + step - 1) & !(step - 1)
}

/// The same for an `Arc<T>`.
pub fn granted_to_arc<T>() -> usize {
    granted(2 * size_of::<usize>() + size_of::<T>())
}

/// The same for a vector's items.
pub fn granted_to<T>(items: &Vec<T>) -> usize {
    granted(items.capacity() * size_of::<T>())
}

fn capacity_for<T>(len: usize) -> usize {
    granted(len * size_of::<T>()) / size_of::<T>()
}

/// Makes room for so many further items. The steps between granted sizes are what keeps appending cheap.
#[inline]
pub fn make_room<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(capacity_for::<T>(items.len() + more) - items.len());
    }
}

/// Gives room back after removals.
#[inline]
pub fn trim<T>(items: &mut Vec<T>) {
    let size = size_of_val(&items[..]);
    if items.capacity() * size_of::<T>() > granted(size + size / 8 + SLACK) {
        items.shrink_to(capacity_for::<T>(items.len()));
    }
}

/// A copy with room for so many further items.
pub fn copy_of<T: Clone>(items: &[T], more: usize) -> Vec<T> {
    let mut copy = Vec::with_capacity(capacity_for::<T>(items.len() + more));
    copy.extend_from_slice(items);
    copy
}

/// Moves what is in an `Arc`, if that is loose; the content, for whoever moves what it owns. One that a clone shares stays, since a
/// copy would free nothing.
pub fn relocate_arc<'a, T: Default>(arc: &'a mut Arc<T>, is_loose: &mut IsLoose<'_>) -> Option<&'a mut T> {
    let content = Arc::get_mut(arc)?;
    if is_loose(std::ptr::from_ref::<T>(content).cast()) {
        *arc = Arc::new(std::mem::take(content));
    }
    Arc::get_mut(arc)
}

/// Blocks that a large collection looks at in one step of its relocation.
const BLOCKS_A_STEP: usize = 16;

/// Which of so many blocks a step looks at that begins with `from`, and where the next one begins, if there is one.
pub fn step(from: usize, blocks: usize) -> (std::ops::Range<usize>, Option<usize>) {
    let end = blocks.min(from.saturating_add(BLOCKS_A_STEP));
    (from.min(end)..end, (end < blocks).then_some(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_what_the_allocator_gives() {
        let sizes = [0, 1, 17, 64, 65, 113, 199, 1000, 5121, 10_000];
        assert_eq!(sizes.map(granted), [0, 16, 32, 64, 80, 128, 224, 1024, 6144, 10_240]);
    }

    #[test]
    fn a_vector_that_gains_and_loses_an_item_keeps_its_room() {
        let mut items = vec![0u8; 1024];
        make_room(&mut items, 20);
        trim(&mut items);
        assert_eq!(items.capacity(), 1280);
        items.truncate(500);
        trim(&mut items);
        assert_eq!(items.capacity(), 512);
    }
}
