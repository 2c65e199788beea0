//! A sequence of cells in one allocation: what small collections consist of, and the blocks of large ones.
//!
//! ```text
//! | content | content | … | head | head | … |
//! ```
//!
//! A cell's head is one byte, which tells its kind and the length of its content. The heads stand together, so a position is
//! found by adding bytes up, many at a time, and a search reads no content to get to the next cell. A change moves what is behind
//! it: whoever uses this keeps it to a few kilobytes, and has long cells kept apart.
//!
//! The bytes are its own, or lie in a record and are only looked at.

use std::borrow::Cow;
use std::ops::Range;

use slotcast_base::prefetch::prefetch;
use smallvec::SmallVec;

use crate::containers::allocation::{copy_of, granted, granted_to, make_room, trim};
use crate::containers::cell::{Cell, read_number};
use crate::containers::text::Text;
use crate::memory::loose::{IsLoose, relocate_box, relocate_vec};

/// The most bytes whose head is their length. The blocks of tables keep longer cells apart.
pub const SHORT: usize = 239;
/// The head of a cell that is kept apart. A number's head is greater by the number's width.
const APART: u8 = SHORT as u8 + 1;
/// The head of longer bytes that are not kept apart. Their length stands before and behind them.
const LONG: u8 = u8::MAX;
const LENGTH: usize = size_of::<u32>();

/// The longest cell that a small collection does not keep apart.
pub const IN_SMALL: usize = 1024;
/// Rows that a small collection may have, however long they are: an index would cost more than it saves.
const FEW: usize = 8;
/// Bytes of a small collection, and further ones for each row. Beside longer rows an index takes little memory.
const SMALL_SIZE: usize = 4096;
const SMALL_ROW: usize = 32;
/// Bytes that a copy has to spare for what is about to be added.
const SPARE: usize = 64;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Packed {
    /// Handed on only by references bound to `self`.
    bytes: Cow<'static, [u8]>,
    len: u32,
    apart: Option<Box<Apart>>,
}

/// The cells that are kept apart, in their order. There is at least one.
#[derive(Clone, Debug, Default)]
struct Apart {
    texts: Vec<Text>,
    /// Of the texts.
    heap: usize,
}

/// A copy has bytes of its own: what is lent must not leave its lender.
impl Clone for Packed {
    fn clone(&self) -> Self {
        Packed { bytes: Cow::Owned(copy_of(&self.bytes, 0)), len: self.len, apart: self.apart.clone() }
    }
}

impl Packed {
    /// Of so many cells, which are somebody else's: `bytes` gave them.
    pub(crate) fn lent(bytes: &'static [u8], len: u32) -> Self {
        Packed { bytes: Cow::Borrowed(bytes), len, apart: None }
    }

    /// A copy that takes a short cell or two without being moved.
    pub(crate) fn copy_to_grow(&self) -> Self {
        Packed { bytes: Cow::Owned(copy_of(&self.bytes, SPARE)), len: self.len, apart: self.apart.clone() }
    }

    /// The contents and the heads.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether [`Packed::bytes`] is all of it.
    pub fn is_whole(&self) -> bool {
        self.apart.is_none()
    }

    /// The bytes of one that has no cells, for a type that lies in a record with a framing of its own.
    pub(crate) fn unframed_mut(&mut self) -> &mut Vec<u8> {
        debug_assert!(self.is_empty());
        self.bytes.to_mut()
    }

    /// Number of cells.
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes of the contents and the heads.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let own = if let Cow::Owned(bytes) = &self.bytes { granted_to(bytes) } else { 0 };
        let of_apart = |apart: &Apart| granted(size_of::<Apart>()) + granted_to(&apart.texts) + apart.heap;
        own + self.apart.as_deref().map_or(0, of_apart)
    }

    /// Bytes that a cell adds if it is not kept apart.
    #[inline]
    pub fn size_of(cell: Cell<'_>) -> usize {
        1 + content_size(head_of(cell, usize::MAX), cell)
    }

    /// Whether it is still a small collection with so many rows, and so many bytes more than it has. A cell that is kept
    /// apart counts as the longest one that is not.
    pub fn stays_small(&self, rows: usize, more: usize) -> bool {
        let size = self.size() + self.apart.as_ref().map_or(0, |apart| apart.texts.len() * IN_SMALL);
        rows <= FEW || size + more <= SMALL_SIZE + rows * SMALL_ROW
    }

    /// The cells in order.
    #[inline]
    pub fn iter(&self) -> Cells<'_> {
        let (contents, heads) = self.bytes.split_at(self.size() - self.len());
        Cells { contents, heads, apart: self.apart.as_ref().map_or(&[], |apart| &apart.texts) }
    }

    /// The cells from a position on.
    #[inline]
    pub fn iter_from(&self, position: usize) -> Cells<'_> {
        self.iter().split_at(position).1
    }

    /// The cells at some positions.
    #[inline]
    pub fn range(&self, positions: Range<usize>) -> Cells<'_> {
        self.iter_from(positions.start).split_at(positions.len()).0
    }

    /// The cell at a position.
    #[inline]
    pub fn get(&self, position: usize) -> Option<Cell<'_>> {
        self.iter_from(position).next()
    }

    /// Starts fetching the heads, and the place where the cell at a position is if all have one size.
    #[inline]
    pub fn prefetch(&self, position: usize) {
        let contents = self.size() - self.len();
        let likely = (contents * position).checked_div(self.len()).unwrap_or(0);
        for offset in [likely, contents, self.size().saturating_sub(1)] {
            prefetch(self.bytes.as_ptr().wrapping_add(offset));
        }
    }

    /// The number of the row of `EACH` cells that begins with this one.
    pub fn find<const EACH: usize>(&self, key: Cell<'_>) -> Option<usize> {
        let cells = self.iter();
        let rows = cells.heads.as_chunks::<EACH>().0;
        if key.size() > SHORT {
            return cells.step_by(EACH).take(rows.len()).position(|other| other == key);
        }
        let number = key.number().unwrap_or_default().to_le_bytes();
        let content = if key.number().is_some() { &number[..key.size()] } else { key.bytes() };
        // Numbers differ most in their lowest bytes, and texts at their ends.
        let probe = Probe::of(content, if key.number().is_some() { 0 } else { usize::MAX });
        let wanted = head_of(key, SHORT);
        let bytes = self.bytes();
        let mut at = 0;
        for (row, heads) in rows.iter().enumerate() {
            if (heads[0] == wanted) & probe.may_match(bytes, at) && bytes[at..].starts_with(content) {
                return Some(row);
            }
            for head in heads {
                at += size_at(*head, bytes, at);
            }
        }
        None
    }

    /// The numbers among the last cells of rows of `EACH`. Faster than reading all cells.
    pub fn last_numbers<const EACH: usize>(&self) -> impl Iterator<Item = i64> {
        let bytes = self.bytes();
        let mut at = 0;
        self.iter().heads.as_chunks::<EACH>().0.iter().filter_map(move |heads| {
            for head in heads {
                at += size_at(*head, bytes, at);
            }
            let last = heads[EACH - 1];
            (last > APART && last != LONG).then(|| number_before(bytes, at, usize::from(width(last))))
        })
    }

    /// Puts cells in the place of those at some positions. Those of more than `longest` bytes, which is at least [`SHORT`], are
    /// kept apart.
    pub fn splice(&mut self, positions: Range<usize>, cells: &[Cell<'_>], longest: usize) {
        let size = cells.iter().map(|cell| content_size(head_of(*cell, longest), *cell)).sum();
        let apart = cells.iter().filter(|cell| cell.size() > longest).map(|cell| match cell {
            Cell::Apart(text) => (*text).clone(),
            cell => Text::from(cell.bytes()),
        });
        let (mut contents, heads) = self.open(positions, size, cells.len(), apart);
        for (cell, head) in cells.iter().zip(heads) {
            *head = head_of(*cell, longest);
            let (content, rest) = contents.split_at_mut(content_size(*head, *cell));
            write_content(*head, *cell, content);
            contents = rest;
        }
    }

    /// The same with the cells of another one, which stay as they are kept there.
    pub fn splice_from(&mut self, positions: Range<usize>, cells: &Cells<'_>) {
        let (contents, heads) =
            self.open(positions, cells.contents.len(), cells.len(), cells.apart.iter().cloned());
        contents.copy_from_slice(cells.contents);
        heads.copy_from_slice(cells.heads);
    }

    /// Takes the cells at some positions out.
    pub fn remove(&mut self, positions: Range<usize>) {
        self.open(positions, 0, 0, std::iter::empty());
    }

    /// Takes so many last cells out, and keeps their room unless that is most of it.
    pub fn pop(&mut self, count: usize) {
        let (kept, _) = self.iter().split_at(self.len() - count);
        let contents = kept.contents.len();
        let heads = self.size() - self.len()..self.size() - count;
        let apart = kept.apart.len()..self.iter().apart.len();
        self.replace_apart(apart, std::iter::empty());
        self.len = heads.len() as u32;
        let bytes = self.bytes.to_mut();
        let size = contents + heads.len();
        shift(bytes, heads, contents);
        bytes.truncate(size);
        if size < bytes.capacity() / 4 {
            trim(bytes);
        }
    }

    /// Takes a row of `EACH` cells out, which must be there, and moves the last row into the gap.
    pub fn swap_remove<const EACH: usize>(&mut self, row: usize) {
        let last = (self.len() / EACH - 1) * EACH;
        if row * EACH != last {
            let moved = self.range(last..last + EACH);
            let contents = SmallVec::<u8, 256>::from(moved.contents);
            let heads = SmallVec::<u8, 8>::from(moved.heads);
            let apart = moved.apart.to_vec();
            let moved = Cells { contents: &contents, heads: &heads, apart: &apart };
            self.splice_from(row * EACH..(row + 1) * EACH, &moved);
        }
        self.remove(last..last + EACH);
    }

    /// Takes everything from a position on out.
    pub fn split_off(&mut self, position: usize) -> Packed {
        let mut rest = Packed::default();
        rest.splice_from(0..0, &self.iter_from(position));
        self.remove(position..self.len());
        rest
    }

    /// Replaces the cells at some positions by `count` others, whose contents and heads the caller writes to what is returned.
    fn open(
        &mut self,
        positions: Range<usize>,
        size: usize,
        count: usize,
        apart: impl Iterator<Item = Text>,
    ) -> (&mut [u8], &mut [u8]) {
        let (before, rest) = self.iter().split_at(positions.start);
        let (gone, _) = rest.split_at(positions.len());
        let at = before.contents.len();
        let old_size = self.size();
        let first_head = old_size - self.len() + positions.start;
        // What lies between the contents that go and their heads, and what lies behind these.
        let middle = at + gone.contents.len()..first_head;
        let tail = first_head + positions.len()..old_size;
        self.replace_apart(before.apart.len()..before.apart.len() + gone.apart.len(), apart);
        self.len = (self.len() - positions.len() + count) as u32;

        let heads_at = at + size + middle.len();
        let new_size = heads_at + count + tail.len();
        let bytes = self.bytes.to_mut();
        if new_size > old_size {
            make_room(bytes, new_size - old_size);
            bytes.resize(new_size, 0);
            shift(bytes, tail, heads_at + count);
            shift(bytes, middle, at + size);
        } else {
            shift(bytes, middle, at + size);
            shift(bytes, tail, heads_at + count);
            bytes.truncate(new_size);
            trim(bytes);
        }
        let (contents, heads) = bytes.split_at_mut(heads_at);
        (&mut contents[at..at + size], &mut heads[..count])
    }

    #[inline]
    fn replace_apart(&mut self, gone: Range<usize>, texts: impl Iterator<Item = Text>) {
        let mut texts = texts.peekable();
        if gone.is_empty() && texts.peek().is_none() {
            return; // Nearly always.
        }
        let apart = self.apart.get_or_insert_default();
        let texts: SmallVec<Text, 2> = texts.collect();
        make_room(&mut apart.texts, texts.len().saturating_sub(gone.len()));
        apart.heap += texts.iter().map(Text::memory).sum::<usize>();
        apart.heap -= apart.texts.splice(gone, texts).map(|text| text.memory()).sum::<usize>();
        trim(&mut apart.texts);
        if apart.texts.is_empty() {
            self.apart = None;
        }
    }

    /// Moves those of its allocations that are loose. Its memory stays the same.
    pub fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        if let Cow::Owned(bytes) = &mut self.bytes {
            relocate_vec(bytes, is_loose);
        }
        if let Some(apart) = &mut self.apart {
            relocate_box(apart, std::mem::take, is_loose);
            relocate_vec(&mut apart.texts, is_loose);
            for text in &mut apart.texts {
                text.relocate(is_loose);
            }
        }
    }
}

#[inline]
fn shift(bytes: &mut [u8], from: Range<usize>, to: usize) {
    if from.start != to && !from.is_empty() {
        bytes.copy_within(from, to);
    }
}

/// Up to four bytes of a wanted content, which rule out most others without a call or a branch.
struct Probe {
    offset: usize,
    bytes: u32,
    mask: u32,
}

impl Probe {
    /// Of the bytes at an offset, or of the last ones.
    #[inline]
    fn of(content: &[u8], offset: usize) -> Self {
        let offset = offset.min(content.len().saturating_sub(size_of::<u32>()));
        let mut probe = Probe { offset, bytes: 0, mask: 0 };
        for byte in content[offset..].iter().take(size_of::<u32>()).rev() {
            probe.bytes = probe.bytes << 8 | u32::from(*byte);
            probe.mask = probe.mask << 8 | 0xff;
        }
        probe
    }

    #[inline]
    fn may_match(&self, bytes: &[u8], at: usize) -> bool {
        let there = bytes.get(at + self.offset..).and_then(<[u8]>::first_chunk);
        there.is_none_or(|there| u32::from_le_bytes(*there) & self.mask == self.bytes)
    }
}

/// Whether two byte strings are equal. Those of one collection often differ only in a number at their end, which is compared first
/// and without a call.
#[inline]
pub fn same(one: &[u8], other: &[u8]) -> bool {
    one.last_chunk::<4>() == other.last_chunk::<4>() && one == other
}

#[inline]
fn head_of(cell: Cell<'_>, longest: usize) -> u8 {
    match cell.size() {
        size if cell.number().is_some() => APART + size as u8,
        size if size <= SHORT => size as u8,
        size if size <= longest => LONG,
        _ => APART,
    }
}

/// Bytes of the content of a head other than [`LONG`]. Without a branch, so that many are added at once.
#[inline]
fn width(head: u8) -> u8 {
    head.min(head.wrapping_sub(APART))
}

#[inline]
fn content_size(head: u8, cell: Cell<'_>) -> usize {
    if head == LONG { cell.size() + 2 * LENGTH } else { usize::from(width(head)) }
}

#[inline]
fn write_content(head: u8, cell: Cell<'_>, content: &mut [u8]) {
    match (head, cell) {
        (APART, _) => {}
        (_, Cell::Number(number)) => content.copy_from_slice(&number.to_le_bytes()[..content.len()]),
        (LONG, _) => {
            let length = (cell.size() as u32).to_le_bytes();
            let end = LENGTH + cell.size();
            content[..LENGTH].copy_from_slice(&length);
            content[LENGTH..end].copy_from_slice(cell.bytes());
            content[end..].copy_from_slice(&length);
        }
        _ => content.copy_from_slice(cell.bytes()),
    }
}

/// Bytes of the content of a head, which begins at an offset.
#[inline]
fn size_at(head: u8, contents: &[u8], at: usize) -> usize {
    if head == LONG { long_size(&contents[at..]) } else { usize::from(width(head)) }
}

/// The number of this width that ends at an offset.
#[inline]
fn number_before(contents: &[u8], end: usize, width: usize) -> i64 {
    match contents[..end].last_chunk() {
        Some(word) => i64::from_le_bytes(*word) >> (8 * (word.len() - width)),
        None => read_number(&contents[end - width..end]),
    }
}

/// Bytes of the long content that these begin with.
fn long_size(contents: &[u8]) -> usize {
    contents.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize + 2 * LENGTH)
}

/// Bytes of the long content that these end with.
fn last_long_size(contents: &[u8]) -> usize {
    contents.last_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize + 2 * LENGTH)
}

/// Bytes of the contents of some heads, unless one of them is [`LONG`].
#[inline]
fn extent(heads: &[u8]) -> Option<usize> {
    let sum: u32 = heads.iter().map(|head| u32::from(width(*head))).sum();
    let greatest = heads.iter().fold(0, |greatest, head| greatest.max(*head));
    (greatest != LONG).then_some(sum as usize)
}

/// Cells of a [`Packed`] that follow each other, from both ends.
#[derive(Clone, Debug)]
pub struct Cells<'a> {
    contents: &'a [u8],
    heads: &'a [u8],
    apart: &'a [Text],
}

impl<'a> Cells<'a> {
    /// The first so many, or all, and the others.
    #[inline]
    fn split_at(self, count: usize) -> (Self, Self) {
        let heads = self.heads.split_at(count.min(self.len()));
        let offset = if heads.0.len() <= heads.1.len() {
            extent(heads.0).unwrap_or_else(|| self.walked(heads.0.len(), 0))
        } else {
            self.contents.len() - extent(heads.1).unwrap_or_else(|| self.walked(0, heads.1.len()))
        };
        let contents = self.contents.split_at(offset);
        let heads_apart = || heads.0.iter().filter(|head| **head == APART).count();
        let apart = self.apart.split_at(if self.apart.is_empty() { 0 } else { heads_apart() });
        (
            Cells { contents: contents.0, heads: heads.0, apart: apart.0 },
            Cells { contents: contents.1, heads: heads.1, apart: apart.1 },
        )
    }

    /// Bytes of the contents of so many first cells and so many last ones.
    fn walked(&self, first: usize, last: usize) -> usize {
        let mut rest = self.contents;
        for head in &self.heads[..first] {
            rest = &rest[size_at(*head, rest, 0)..];
        }
        for head in self.heads.iter().rev().take(last) {
            let size = if *head == LONG { last_long_size(rest) } else { usize::from(width(*head)) };
            rest = &rest[..rest.len() - size];
        }
        self.contents.len() - rest.len()
    }

    /// The next `EACH` cells, which must be there.
    #[inline]
    pub fn row<const EACH: usize>(&mut self) -> [Cell<'a>; EACH] {
        std::array::from_fn(|_| self.next().unwrap_or_default())
    }

    /// The cells as rows of `EACH`, without those that are left over at the end.
    #[inline]
    pub fn rows<const EACH: usize>(self) -> Rows<'a, EACH> {
        let whole = self.len() / EACH * EACH;
        Rows(self.split_at(whole).0)
    }
}

#[inline]
fn read_content(head: u8, content: &[u8]) -> Cell<'_> {
    match head {
        LONG => Cell::Bytes(&content[LENGTH..content.len() - LENGTH]),
        APART.. => Cell::Number(read_number(content)),
        _ => Cell::Bytes(content),
    }
}

impl<'a> Iterator for Cells<'a> {
    type Item = Cell<'a>;

    #[inline]
    fn next(&mut self) -> Option<Cell<'a>> {
        let head = *self.heads.split_off_first()?;
        let size = match head {
            APART => return self.apart.split_off_first().map(Cell::Apart),
            LONG => long_size(self.contents),
            _ => usize::from(width(head)),
        };
        Some(read_content(head, self.contents.split_off(..size)?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.heads.len(), Some(self.heads.len()))
    }
}

impl DoubleEndedIterator for Cells<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let head = *self.heads.split_off_last()?;
        let size = match head {
            APART => return self.apart.split_off_last().map(Cell::Apart),
            LONG => last_long_size(self.contents),
            _ => usize::from(width(head)),
        };
        Some(read_content(head, self.contents.split_off(self.contents.len() - size..)?))
    }
}

impl ExactSizeIterator for Cells<'_> {}

/// Rows of `EACH` cells, from both ends.
#[derive(Clone, Debug)]
pub struct Rows<'a, const EACH: usize>(Cells<'a>);

impl<'a, const EACH: usize> Iterator for Rows<'a, EACH> {
    type Item = [Cell<'a>; EACH];

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        (self.0.len() > 0).then(|| self.0.row())
    }
}

impl<const EACH: usize> DoubleEndedIterator for Rows<'_, EACH> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let mut row = [Cell::default(); EACH];
        for cell in row.iter_mut().rev() {
            *cell = self.0.next_back()?;
        }
        Some(row)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::examples::any_text;

    fn has(cells: Cells<'_>, texts: &[Vec<u8>]) -> bool {
        cells.clone().map(Cell::element).eq(texts) && cells.rev().map(Cell::element).eq(texts.iter().rev())
    }

    proptest! {
        #[test]
        fn it_is_a_vector_of_byte_strings(
            steps in proptest::collection::vec((0..8u8, any::<(u8, u8)>(), proptest::collection::vec(any_text(), 0..4)), 0..60),
        ) {
            let mut packed = Packed::default();
            let mut model = Vec::<Vec<u8>>::new();
            for (step, (at, count), texts) in steps {
                let at = usize::from(at) % (model.len() + 1);
                let positions = at..model.len().min(at + usize::from(count % 3));
                let cells: Vec<_> = texts.iter().map(|text| Cell::of(text)).collect();
                match step {
                    0 if count < 64 => {
                        let rest = packed.split_off(at);
                        prop_assert!(has(rest.iter(), &model.split_off(at)));
                    }
                    1 if at / 2 < model.len() / 2 => {
                        let last = model.len() / 2 * 2 - 2;
                        packed.swap_remove::<2>(at / 2);
                        model.swap(at / 2 * 2, last);
                        model.swap(at / 2 * 2 + 1, last + 1);
                        model.drain(last..last + 2);
                    }
                    2 if count < 128 => packed.relocate(&mut |_| true),
                    2 => {
                        packed.pop(positions.len());
                        model.truncate(model.len() - positions.len());
                    }
                    _ => {
                        packed.splice(positions.clone(), &cells, [SHORT, IN_SMALL, usize::MAX][usize::from(step % 3)]);
                        model.splice(positions, texts.clone());
                    }
                }
                prop_assert!(has(packed.iter(), &model));
                let positions = at.min(model.len())..model.len().min(at + usize::from(count));
                prop_assert!(has(packed.range(positions.clone()), &model[positions]));
                prop_assert_eq!(packed.get(model.len()), None);
                let numbers = model.as_chunks::<2>().0.iter().filter_map(|row| Cell::of(&row[1]).number());
                prop_assert!(packed.last_numbers::<2>().eq(numbers));
                for text in model.iter().chain(&texts) {
                    let row = model.as_chunks::<2>().0.iter().position(|row| row[0] == *text);
                    prop_assert_eq!(packed.find::<2>(Cell::of(text)), row);
                }
            }
            packed.remove(0..packed.len());
            prop_assert!(packed.is_whole() && packed.size() == 0 && packed.memory() <= 128);
        }
    }
}
