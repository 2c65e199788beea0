//! The list type: elements in order, in blocks of a few kilobytes. Both ends are near; the middle is found by counting
//! blocks from the nearer end.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use either::Either;
use slotcast_base::codec::Malformed;

use crate::containers::allocation::{granted, granted_to_arc, relocate_arc, step};
use crate::containers::cell::Cell;
use crate::containers::packed::Packed;
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::element::Element;

/// Bytes of a block; a longer element has one of its own.
const BLOCK: usize = 8192;

/// One of a list's ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The first elements.
    Left,
    /// The last ones.
    Right,
}

/// A list of byte strings.
#[derive(Clone, Debug)]
pub enum List {
    /// What fits into one block.
    Small(Packed),
    /// What doesn't.
    Large(Box<Blocks>),
}

/// The blocks of a list.
#[derive(Clone, Debug, Default)]
pub struct Blocks {
    blocks: VecDeque<Arc<Packed>>,
    len: usize,
    /// Of the blocks.
    heap: usize,
}

impl Default for List {
    fn default() -> Self {
        List::Small(Packed::default())
    }
}

impl List {
    /// Appends an element to an end.
    pub fn push(&mut self, end: End, element: &[u8]) {
        let element = Cell::of(element);
        match self {
            List::Small(block) if takes(block, element) => push(block, end, element),
            _ => self.change(|blocks| blocks.push(end, element)),
        }
    }

    /// Takes the element at an end out.
    pub fn pop(&mut self, end: End) -> Option<Vec<u8>> {
        self.pop_with(end, <[u8]>::to_vec)
    }

    /// The same without a copy: `look` sees the element before it goes.
    pub fn pop_with<R>(&mut self, end: End, look: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let position = if end == End::Left { 0 } else { self.len().checked_sub(1)? };
        let seen = look(&self.get(position)?);
        match self {
            List::Small(block) => block.remove(position..position + 1),
            List::Large(_) => self.change(|blocks| blocks.remove(position)),
        }
        Some(seen)
    }

    /// Takes up to `most` elements at an end out, the outermost first.
    pub fn pop_many(&mut self, end: End, most: usize) -> Vec<Vec<u8>> {
        let len = self.len();
        let count = most.min(len);
        let positions = if end == End::Left { 0..count } else { len - count..len };
        let mut popped = Vec::with_capacity(count);
        popped.extend(self.range(positions.clone()).map(|element| element.to_vec()));
        if end == End::Right {
            popped.reverse();
        }
        match self {
            _ if count == 0 => {}
            List::Small(block) => block.remove(positions),
            List::Large(_) => self.keep(if end == End::Left { count..len } else { 0..len - count }),
        }
        popped
    }

    /// The element at a position.
    pub fn get(&self, position: usize) -> Option<Element<'_>> {
        match self {
            List::Small(block) => block.get(position),
            List::Large(blocks) => blocks.get(position),
        }
        .map(Cell::element)
    }

    /// Replaces the element at a position, which must be there.
    pub fn replace(&mut self, position: usize, element: &[u8]) {
        self.change(|blocks| blocks.replace(position, Cell::of(element)));
    }

    /// Puts an element before the one at a position.
    pub fn insert(&mut self, position: usize, element: &[u8]) {
        self.change(|blocks| blocks.insert(position, Cell::of(element)));
    }

    /// Removes up to `most` elements equal to this one, from an end on; how many.
    pub fn remove_equal(&mut self, element: &[u8], most: usize, end: End) -> usize {
        self.change(|blocks| blocks.remove_equal(Cell::of(element), most, end))
    }

    /// Keeps only what is at some positions.
    pub fn keep(&mut self, positions: Range<usize>) {
        self.change(|blocks| blocks.keep(positions));
    }

    /// The elements at some positions, from both ends.
    pub fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = Element<'_>> {
        match self {
            List::Small(block) => Either::Left(block.range(positions)),
            List::Large(blocks) => Either::Right(blocks.range(positions)),
        }
        .map(Cell::element)
    }

    /// All elements in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.range(0..self.len())
    }

    /// Changes the list as blocks, which it may have been before and may be afterwards.
    fn change<R>(&mut self, f: impl FnOnce(&mut Blocks) -> R) -> R {
        let mut blocks = match std::mem::take(self) {
            List::Small(block) => Box::new(Blocks::from(block)),
            List::Large(blocks) => blocks,
        };
        let result = f(&mut blocks);
        *self = match blocks.blocks.len() {
            0 => List::default(),
            1 => List::Small(blocks.blocks.pop_front().map(Arc::unwrap_or_clone).unwrap_or_default()),
            _ => List::Large(blocks),
        };
        result
    }
}

/// Whether a block has room for an element.
fn takes(block: &Packed, element: Cell<'_>) -> bool {
    block.is_empty() || block.size() + Packed::size_of(element) <= BLOCK
}

/// Puts an element in the place of those at some positions. None is kept apart, since a long one gets a block of its own.
fn put(block: &mut Packed, positions: Range<usize>, element: Cell<'_>) {
    block.splice(positions, &[element], usize::MAX);
}

fn push(block: &mut Packed, end: End, element: Cell<'_>) {
    let at = if end == End::Left { 0 } else { block.len() };
    put(block, at..at, element);
}

/// Takes the elements at some ascending positions out, and moves the rest of the block once.
fn remove_all(block: &mut Packed, positions: &[usize]) {
    let (Some(&first), Some(&last)) = (positions.first(), positions.last()) else { return };
    let mut going = positions.iter().peekable();
    let between = (first..).zip(block.range(first..last));
    let staying =
        between.filter_map(|(position, cell)| going.next_if_eq(&&position).is_none().then_some(cell));
    let mut kept = Packed::default();
    kept.splice(0..0, &Vec::from_iter(staying), usize::MAX);
    block.splice_from(first..last + 1, &kept.iter());
}

impl From<Packed> for Blocks {
    fn from(block: Packed) -> Self {
        let (len, heap) = (block.len(), block.memory());
        let mut blocks = VecDeque::with_capacity(2);
        blocks.extend((len > 0).then(|| Arc::new(block)));
        Blocks { blocks, len, heap: if len > 0 { heap } else { 0 } }
    }
}

impl Blocks {
    /// Changes a block and counts what that changes.
    fn change<R>(&mut self, block: usize, f: impl FnOnce(&mut Packed) -> R) -> R {
        let block = &mut self.blocks[block];
        (self.len, self.heap) = (self.len - block.len(), self.heap - block.memory());
        let result = f(Arc::make_mut(block));
        (self.len, self.heap) = (self.len + block.len(), self.heap + block.memory());
        result
    }

    /// The block at an end.
    fn block_at(&self, end: End) -> usize {
        if end == End::Left { 0 } else { self.blocks.len().saturating_sub(1) }
    }

    fn push(&mut self, end: End, element: Cell<'_>) {
        if !self.blocks.get(self.block_at(end)).is_some_and(|block| takes(block, element)) {
            self.blocks.insert(if end == End::Left { 0 } else { self.blocks.len() }, Arc::default());
        }
        self.change(self.block_at(end), |block| push(block, end, element));
    }

    /// The block of a position and the position in it; behind the last element: in the last block.
    fn locate(&self, position: usize) -> (usize, usize) {
        let mut block = 0;
        if position < self.len / 2 {
            let mut left = position;
            while left >= self.blocks[block].len() {
                left -= self.blocks[block].len();
                block += 1;
            }
            return (block, left);
        }
        let mut behind = self.len - position;
        block = self.blocks.len().saturating_sub(1);
        while block > 0 && behind > self.blocks[block].len() {
            behind -= self.blocks[block].len();
            block -= 1;
        }
        (block, self.blocks.get(block).map_or(0, |block| block.len() - behind))
    }

    fn get(&self, position: usize) -> Option<Cell<'_>> {
        let (block, at) = (position < self.len).then(|| self.locate(position))?;
        self.blocks[block].get(at)
    }

    fn replace(&mut self, position: usize, element: Cell<'_>) {
        let (block, at) = self.locate(position);
        self.change(block, |block| put(block, at..at + 1, element));
        self.settle(block);
    }

    fn insert(&mut self, position: usize, element: Cell<'_>) {
        if self.blocks.is_empty() {
            self.blocks.push_back(Arc::default());
        }
        let (block, at) = self.locate(position);
        self.change(block, |block| put(block, at..at, element));
        self.settle(block);
    }

    fn remove(&mut self, position: usize) {
        let (block, at) = self.locate(position);
        self.change(block, |block| block.remove(at..at + 1));
        self.settle(block);
    }

    /// Splits a block that has outgrown its size, drops an empty one.
    fn settle(&mut self, block: usize) {
        if self.blocks[block].is_empty() {
            self.drop_block(block);
        } else if self.blocks[block].size() > BLOCK && self.blocks[block].len() > 1 {
            let rest = self.change(block, |block| block.split_off(block.len() / 2));
            self.blocks.insert(block + 1, Arc::default());
            self.change(block + 1, |block| *block = rest);
        }
    }

    fn remove_equal(&mut self, element: Cell<'_>, most: usize, end: End) -> usize {
        let (mut left, mut looked, mut has_emptied) = (most, 0, false);
        while left > 0 && looked < self.blocks.len() {
            let at = if end == End::Left { looked } else { self.blocks.len() - 1 - looked };
            let found = self.blocks[at].iter().enumerate().filter(|(_, other)| *other == element);
            let mut found: Vec<usize> = found.map(|(position, _)| position).collect();
            if end == End::Right {
                found.reverse();
            }
            found.truncate(left);
            left -= found.len();
            if !found.is_empty() {
                found.sort_unstable();
                self.change(at, |block| remove_all(block, &found));
            }
            has_emptied |= self.blocks[at].is_empty();
            looked += 1;
        }
        if has_emptied {
            self.drop_empty(end, looked);
        }
        most - left
    }

    /// Drops the empty ones among so many blocks at an end, without touching the others.
    fn drop_empty(&mut self, end: End, count: usize) {
        let first = if end == End::Left { 0 } else { self.blocks.len() - count };
        let mut kept = first;
        for at in first..first + count {
            if !self.blocks[at].is_empty() {
                self.blocks.swap(kept, at);
                kept += 1;
            }
        }
        self.heap -= self.blocks.drain(kept..first + count).map(|block| block.memory()).sum::<usize>();
    }

    fn keep(&mut self, positions: Range<usize>) {
        let (mut first, mut last) = (positions.start, self.len - positions.end.min(self.len));
        while first > 0 {
            let count = self.blocks[0].len();
            if first >= count {
                self.drop_block(0);
            } else {
                self.change(0, |block| block.remove(0..first));
            }
            first = first.saturating_sub(count);
        }
        while last > 0 && !self.blocks.is_empty() {
            let block = self.blocks.len() - 1;
            let count = self.blocks[block].len();
            if last >= count {
                self.drop_block(block);
            } else {
                self.change(block, |block| block.remove(count - last..count));
            }
            last = last.saturating_sub(count);
        }
    }

    fn drop_block(&mut self, at: usize) {
        if let Some(block) = self.blocks.remove(at) {
            (self.len, self.heap) = (self.len - block.len(), self.heap - block.memory());
        }
    }

    fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = Cell<'_>> {
        let ((first, from), (last, to)) = (self.locate(positions.start), self.locate(positions.end));
        (first..=last).flat_map(move |number| {
            let block = self.blocks.get(number);
            let from = if number == first { from } else { 0 };
            let to = if number == last { to } else { block.map_or(0, |block| block.len()) };
            block.into_iter().flat_map(move |block| block.range(from..to))
        })
    }
}

/// Redis's limit of its compact encoding (its default), and what that takes beside the elements.
const LISTPACK_BYTES: usize = 8192;
const LISTPACK_HEAD: usize = 7;

/// About the bytes of an element there.
fn listpack_size(len: usize) -> usize {
    len + if len < 255 { 2 } else { 10 }
}

impl Collection for List {
    fn type_name(&self) -> &'static str {
        "list"
    }

    fn encoding(&self) -> &'static str {
        let mut size = LISTPACK_HEAD;
        let fits = |element: Element<'_>| {
            size += listpack_size(element.len());
            size <= LISTPACK_BYTES
        };
        if self.iter().all(fits) { "listpack" } else { "quicklist" }
    }

    fn len(&self) -> usize {
        match self {
            List::Small(block) => block.len(),
            List::Large(blocks) => blocks.len,
        }
    }

    fn memory(&self) -> usize {
        match self {
            List::Small(block) => block.memory(),
            List::Large(blocks) => {
                let list = granted(blocks.blocks.capacity() * size_of::<Arc<Packed>>());
                granted(size_of::<Blocks>())
                    + list
                    + blocks.blocks.len() * granted_to_arc::<Packed>()
                    + blocks.heap
            }
        }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        self.range(parts).for_each(|element| put(&element, b""));
    }

    fn restore(&mut self, element: &[u8], _: &[u8]) -> Result<(), Malformed> {
        self.push(End::Right, element);
        Ok(())
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        let large = match self {
            List::Small(block) => {
                block.relocate(is_loose);
                return None;
            }
            List::Large(large) => large,
        };
        relocate_box(large, std::mem::take, is_loose);
        let (blocks, next) = step(from, large.blocks.len());
        for block in large.blocks.range_mut(blocks) {
            if let Some(block) = relocate_arc(block, is_loose) {
                block.relocate(is_loose);
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::examples::assert_survives;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn it_is_a_vector_of_byte_strings(steps in proptest::collection::vec((0..9u8, any::<u16>(), 0..8u8, 0..3000usize), 0..300)) {
            let (mut list, mut model) = (List::default(), VecDeque::<Vec<u8>>::new());
            for (step, at, byte, length) in steps {
                let element = if byte < 6 { vec![byte; length * usize::from(byte / 2)] } else { (length / 500).pow(9).to_string().into_bytes() };
                let (at, end) = (at as usize % (model.len() + 1), if at % 2 == 0 { End::Left } else { End::Right });
                match step {
                    0 | 1 => {
                        list.push(End::Left, &element);
                        model.push_front(element);
                    }
                    2 | 3 => {
                        list.push(End::Right, &element);
                        model.push_back(element);
                    }
                    4 if length < 1000 => {
                        let pop = |_| if end == End::Left { model.pop_front() } else { model.pop_back() };
                        prop_assert_eq!(list.pop_many(end, length % 9), Vec::from_iter((0..length % 9).filter_map(pop)));
                    }
                    4 => {
                        let popped = if end == End::Left { model.pop_front() } else { model.pop_back() };
                        prop_assert_eq!(list.pop(end), popped);
                    }
                    5 => {
                        list.insert(at, &element);
                        model.insert(at, element);
                    }
                    6 if at < model.len() => {
                        list.replace(at, &element);
                        model[at] = element;
                    }
                    7 => {
                        let mut found: Vec<usize> = (0..model.len()).filter(|at| model[*at] == element).collect();
                        if end == End::Left {
                            found.reverse();
                        }
                        let removed = found.split_off(found.len().saturating_sub(3));
                        prop_assert_eq!(list.remove_equal(&element, 3, end), removed.len());
                        let mut removed = removed;
                        removed.sort_unstable();
                        removed.iter().rev().for_each(|at| _ = model.remove(*at));
                    }
                    8 if length < 600 => {
                        let to = (at + length).min(model.len());
                        list.keep(at..to);
                        model = model.drain(at..to).collect();
                    }
                    _ => {}
                }
                prop_assert_eq!(list.len(), model.len());
                prop_assert!(list.iter().eq(model.iter()));
                let (from, to) = (at.min(model.len()), model.len().min(at + 9));
                prop_assert!(list.range(from..to).eq(model.range(from..to)));
                prop_assert!(list.range(from..to).rev().eq(model.range(from..to).rev()));
                prop_assert_eq!(list.get(at), model.get(at).map(|element| Element::from(&element[..])));
                if let List::Large(blocks) = &list {
                    prop_assert_eq!(blocks.heap, blocks.blocks.iter().map(|block| block.memory()).sum::<usize>());
                }
            }
            assert_survives(&mut list);
        }
    }
}
