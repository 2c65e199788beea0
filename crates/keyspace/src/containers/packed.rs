//! A sequence of byte strings in one allocation: what small collections consist of, and the blocks of large lists.
//!
//! An element is its length, its bytes and its length again, so that it can be walked from both ends. Finding anything is
//! such a walk, and a change moves what is behind it: whoever uses it keeps it to a few kilobytes.
//!
//! The bytes are its own, or lie in a record and are only looked at.

use std::borrow::Cow;

/// The length byte that says that four bytes with the length are between it and the element.
const LONG: u8 = 255;

/// Elements and bytes of a small collection; one that outgrows them gets an index.
const SMALL: usize = 128;
const SMALL_SIZE: usize = 4096;
/// So many unused bytes are never too many.
const SPARE: usize = 64;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Packed {
    /// Handed on only by references bound to `self`.
    bytes: Cow<'static, [u8]>,
    len: u32,
}

/// A copy has bytes of its own: what is lent must not leave its lender.
impl Clone for Packed {
    fn clone(&self) -> Self {
        Packed { bytes: Cow::Owned(self.bytes.to_vec()), len: self.len }
    }
}

impl Packed {
    /// Of so many elements, which are somebody else's: `bytes` gave them.
    pub(crate) fn lent(bytes: &'static [u8], len: u32) -> Self {
        Packed { bytes: Cow::Borrowed(bytes), len }
    }

    /// A copy that takes a short element or two without being moved.
    pub(crate) fn copy_to_grow(&self) -> Self {
        let mut bytes = Vec::with_capacity(self.size() + SPARE);
        bytes.extend_from_slice(&self.bytes);
        Packed { bytes: Cow::Owned(bytes), len: self.len }
    }

    /// The elements and their lengths, one after the other.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The bytes of one that has no elements, for a type that lies in a record with a framing of its own.
    pub(crate) fn unframed_mut(&mut self) -> &mut Vec<u8> {
        debug_assert!(self.is_empty());
        self.bytes.to_mut()
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes of the elements and their lengths.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        match &self.bytes {
            Cow::Owned(bytes) => bytes.capacity(),
            Cow::Borrowed(_) => 0,
        }
    }

    /// Bytes that an element of this length adds.
    pub fn size_of(len: usize) -> usize {
        len + 2 * width(len)
    }

    /// Whether a small collection, can take another entry, made of elements of these lengths.
    pub fn takes<const EACH: usize>(&self, lengths: [usize; EACH]) -> bool {
        let added: usize = lengths.into_iter().map(Self::size_of).sum();
        self.len() < SMALL * EACH && self.size() + added <= SMALL_SIZE
    }

    /// The elements in order.
    pub fn iter(&self) -> Iter<'_> {
        Iter { bytes: &self.bytes, len: self.len() }
    }

    /// The element at a position.
    pub fn get(&self, position: usize) -> Option<&[u8]> {
        if position < self.len() / 2 {
            self.iter().nth(position)
        } else {
            self.iter().nth_back(self.len().checked_sub(position + 1)?)
        }
    }

    /// Appends an element.
    pub fn push(&mut self, element: &[u8]) {
        self.insert(self.len(), &[element]);
    }

    /// Puts an element, made of parts, before the one at a position.
    pub fn insert(&mut self, position: usize, parts: &[&[u8]]) {
        let at = self.offset(position);
        let len = parts.iter().map(|part| part.len()).sum();
        let (size, bytes) = (Self::size_of(len), self.bytes.to_mut());
        if bytes.capacity() - bytes.len() < size {
            // An eighth more than needed: appending stays cheap, and little is wasted.
            bytes.reserve_exact(size + bytes.len() / 8);
        }
        let end = bytes.len();
        bytes.resize(end + size, 0);
        bytes.copy_within(at..end, at + size);
        let (mut to, width) = (at + width(len), width(len));
        for part in parts {
            bytes[to..to + part.len()].copy_from_slice(part);
            to += part.len();
        }
        if width == 1 {
            (bytes[at], bytes[to]) = (len as u8, len as u8);
        } else {
            let length = (len as u32).to_le_bytes();
            (bytes[at], bytes[to + 4]) = (LONG, LONG);
            bytes[at + 1..at + 5].copy_from_slice(&length);
            bytes[to..to + 4].copy_from_slice(&length);
        }
        self.len += 1;
    }

    /// Takes the element at a position out, which must be there.
    pub fn remove(&mut self, position: usize) {
        let at = self.offset(position);
        let (len, width) = first_length(&self.bytes[at..]);
        let bytes = self.bytes.to_mut();
        bytes.drain(at..at + len + 2 * width);
        if bytes.capacity() > 2 * bytes.len() + SPARE {
            bytes.shrink_to_fit();
        }
        self.len -= 1;
    }

    /// Replaces the element at a position, which must be there.
    pub fn replace(&mut self, position: usize, element: &[u8]) {
        let at = self.offset(position);
        let (len, width) = first_length(&self.bytes[at..]);
        if len == element.len() {
            self.bytes.to_mut()[at + width..at + width + len].copy_from_slice(element);
        } else {
            self.remove(position);
            self.insert(position, &[element]);
        }
    }

    /// Takes the entry that begins at a position out, which must be there, and moves the last one into the gap; `each`:
    /// elements of an entry.
    pub fn swap_remove(&mut self, position: usize, each: usize) {
        let last = self.len() - each;
        for element in 0..each {
            if position != last {
                let moved = self.get(last + element).map(<[u8]>::to_vec).unwrap_or_default();
                self.remove(position + element);
                self.insert(position + element, &[&moved]);
            }
        }
        (0..each).for_each(|_| self.remove(self.len() - 1));
    }

    /// Takes everything from a position on out.
    pub fn split_off(&mut self, position: usize) -> Packed {
        let at = self.offset(position);
        let bytes = self.bytes.to_mut();
        let rest = Packed { bytes: Cow::Owned(bytes[at..].to_vec()), len: self.len - position as u32 };
        bytes.truncate(at);
        bytes.shrink_to_fit();
        self.len = position as u32;
        rest
    }

    /// Where the element at a position begins.
    fn offset(&self, position: usize) -> usize {
        let mut iter = self.iter();
        if position < self.len() / 2 {
            iter.by_ref().take(position).for_each(drop);
            self.bytes.len() - iter.bytes.len()
        } else {
            iter.by_ref().rev().take(self.len() - position).for_each(drop);
            iter.bytes.len()
        }
    }
}

/// Whether two elements are equal. Those of one collection often differ only in a number at their end, which is compared first and
/// without a call.
#[inline]
pub fn same(one: &[u8], other: &[u8]) -> bool {
    one.last_chunk::<4>() == other.last_chunk::<4>() && one == other
}

/// Bytes of one of an element's two lengths.
fn width(len: usize) -> usize {
    if len < LONG as usize { 1 } else { 5 }
}

/// The length that `bytes` begins with, and its width.
fn first_length(bytes: &[u8]) -> (usize, usize) {
    match *bytes {
        [LONG, a, b, c, d, ..] => (u32::from_le_bytes([a, b, c, d]) as usize, 5),
        [len, ..] => (len as usize, 1),
        [] => (0, 0),
    }
}

/// The length that `bytes` ends with, and its width.
fn last_length(bytes: &[u8]) -> (usize, usize) {
    match *bytes {
        [.., a, b, c, d, LONG] => (u32::from_le_bytes([a, b, c, d]) as usize, 5),
        [.., len] => (len as usize, 1),
        [] => (0, 0),
    }
}

/// The elements of a [`Packed`], from both ends.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    bytes: &'a [u8],
    len: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.len == 0 {
            return None;
        }
        let (len, width) = first_length(self.bytes);
        let (element, rest) = self.bytes[width..].split_at(len);
        (self.bytes, self.len) = (&rest[width..], self.len - 1);
        Some(element)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.len == 0 {
            return None;
        }
        let (len, width) = last_length(self.bytes);
        let (rest, element) = self.bytes[..self.bytes.len() - width].split_at(self.bytes.len() - width - len);
        (self.bytes, self.len) = (&rest[..rest.len() - width], self.len - 1);
        Some(element)
    }
}

impl ExactSizeIterator for Iter<'_> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_vector_of_byte_strings(steps in proptest::collection::vec((any::<bool>(), any::<u8>(), 0..600usize), 0..60)) {
            let (mut packed, mut model) = (Packed::default(), Vec::<Vec<u8>>::new());
            for (insert, at, len) in steps {
                if insert || model.is_empty() {
                    let (at, element) = (at as usize % (model.len() + 1), vec![at; len]);
                    packed.insert(at, &[&element[..len / 3], &element[len / 3..]]);
                    model.insert(at, element);
                } else if len > 500 {
                    let at = at as usize % (model.len() + 1);
                    let rest = packed.split_off(at);
                    prop_assert!(rest.iter().eq(model.split_off(at).iter().map(Vec::as_slice)));
                } else {
                    let at = at as usize % model.len();
                    packed.remove(at);
                    model.remove(at);
                }
                prop_assert!(packed.iter().eq(model.iter().map(Vec::as_slice)));
                prop_assert!(packed.iter().rev().eq(model.iter().rev().map(Vec::as_slice)));
                prop_assert_eq!(packed.len(), model.len());
                prop_assert_eq!(packed.size(), model.iter().map(|element| Packed::size_of(element.len())).sum::<usize>());
                for (at, element) in model.iter().enumerate() {
                    prop_assert_eq!(packed.get(at), Some(&element[..]));
                }
                prop_assert_eq!(packed.get(model.len()), None);
            }
        }
    }
}
