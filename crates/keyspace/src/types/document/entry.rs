//! A value in consecutive bytes: the flat form of scalars and small containers. It exists only in memory, and may change.
//!
//! ```text
//! | head: length of the body << 4, has a name << 3, kind | [length of the name | name] | body |
//! ```
//!
//! The head and the name's length are varints. A container's body is its children's entries, so a search skips a subtree in one step.

use std::iter::Sum;
use std::ops::{Add, Range, Sub};

use slotcast_base::codec::{put_short, put_short_bytes, read_short, short_len};

use crate::types::document::scalar::{string_size, unpack_float, unpack_int, unpack_uint};

/// Bytes of a flat container's body: a change moves them.
pub const FLAT_BYTES: usize = 2048;
/// Children of a flat container: a search walks them.
pub const FLAT_CHILDREN: usize = 128;

const NAMED: usize = 8;
const LENGTH_SHIFT: u32 = 4;
/// So many unused bytes are never too many.
const SPARE: usize = 64;

/// What an entry's body means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Null,
    /// True if the body is not empty.
    Bool,
    Int,
    Uint,
    Float,
    String,
    Array,
    Object,
}

impl Kind {
    const ALL: [Kind; 8] =
        [Kind::Null, Kind::Bool, Kind::Int, Kind::Uint, Kind::Float, Kind::String, Kind::Array, Kind::Object];

    #[inline]
    pub fn is_container(self) -> bool {
        matches!(self, Kind::Array | Kind::Object)
    }
}

/// How much content there is, whatever its layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub nodes: usize,
    /// Bytes of compact text.
    pub text: usize,
}

impl Size {
    pub fn of_text(text: usize) -> Size {
        Size { nodes: 0, text }
    }

    /// What a child takes beside its value: its name and colon, and the comma or bracket behind it.
    pub fn of_label(name: Option<&[u8]>) -> Size {
        Size::of_text(name.map_or(1, |name| string_size(name) + 2))
    }

    /// Of a container whose children, with their labels, have this size.
    pub fn enclosed(self) -> Size {
        Size { nodes: self.nodes + 1, text: self.text.max(1) + 1 }
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { nodes: self.nodes + other.nodes, text: self.text + other.text }
    }
}

impl Sub for Size {
    type Output = Size;

    fn sub(self, other: Size) -> Size {
        Size { nodes: self.nodes - other.nodes, text: self.text - other.text }
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), Size::add)
    }
}

/// A value, and its name if it is a member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Entry<'a> {
    pub name: Option<&'a [u8]>,
    pub kind: Kind,
    pub body: &'a [u8],
}

impl<'a> Entry<'a> {
    fn head(self) -> u64 {
        (self.body.len() << LENGTH_SHIFT | self.name.map_or(0, |_| NAMED) | self.kind as usize) as u64
    }

    /// Bytes that `put` appends.
    pub fn width(self) -> usize {
        let name = self.name.map_or(0, |name| short_len(name.len() as u64) + name.len());
        short_len(self.head()) + name + self.body.len()
    }

    pub fn put(self, out: &mut Vec<u8>) {
        put_short(out, self.head());
        if let Some(name) = self.name {
            put_short_bytes(out, name);
        }
        out.extend_from_slice(self.body);
    }

    /// Puts it in the place of a range of entries.
    pub fn put_over(self, bytes: &mut Vec<u8>, range: Range<usize>) {
        splice(bytes, range.clone(), &[]);
        reserve(bytes, self.width());
        self.put(bytes);
        bytes[range.start..].rotate_right(self.width());
    }

    #[inline]
    pub fn children(self) -> Entries<'a> {
        Entries(if self.kind.is_container() { self.body } else { &[] })
    }

    /// Of the value, without its label. It reads the whole body.
    pub fn size(self) -> Size {
        let text = match self.kind {
            Kind::Array | Kind::Object => return self.children().size().enclosed(),
            Kind::Bool if self.body.is_empty() => "false".len(),
            Kind::Bool => "true".len(),
            Kind::Null => "null".len(),
            Kind::Int => itoa::Buffer::new().format(unpack_int(self.body)).len(),
            Kind::Uint => itoa::Buffer::new().format(unpack_uint(self.body)).len(),
            Kind::Float => ryu::Buffer::new().format_finite(unpack_float(self.body)).len(),
            Kind::String => string_size(self.body),
        };
        Size { nodes: 1, text }
    }
}

/// Siblings, one behind the other.
#[derive(Clone, Debug, Default)]
pub struct Entries<'a>(pub &'a [u8]);

impl Entries<'_> {
    /// Of all of them, with their labels.
    pub fn size(self) -> Size {
        self.map(|entry| entry.size() + Size::of_label(entry.name)).sum()
    }

    /// Those from a position on.
    #[inline]
    pub fn starting_at(mut self, position: usize) -> Self {
        self.by_ref().take(position).for_each(drop);
        self
    }

    #[inline]
    fn varint(&mut self) -> Option<usize> {
        let (number, rest) = match self.0 {
            [low @ ..0x80, rest @ ..] => (usize::from(*low), rest),
            [low, high @ ..0x80, rest @ ..] => (usize::from(low & 0x7f) | usize::from(*high) << 7, rest),
            [] => return None,
            mut rest => (read_short(&mut rest).ok()? as usize, rest),
        };
        self.0 = rest;
        Some(number)
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        let head = self.varint()?;
        let mut name = None;
        if head & NAMED != 0 {
            let len = self.varint()?;
            name = Some(self.0.split_off(..len)?);
        }
        Some(Entry { name, kind: Kind::ALL[head % NAMED], body: self.0.split_off(..head >> LENGTH_SHIFT)? })
    }
}

/// Corrects the head at an offset, after the entry's body has changed.
pub fn set_head(bytes: &mut Vec<u8>, offset: usize, kind: Kind, body_len: usize) {
    let old = Entries(&bytes[offset..]).varint().unwrap_or_default();
    let head = (body_len << LENGTH_SHIFT | old & NAMED | kind as usize) as u64;
    let mut varint: [u8; 8] = std::array::from_fn(|nth| (head >> (7 * nth)) as u8 | 0x80);
    let len = short_len(head);
    varint[len - 1] &= 0x7f;
    splice(bytes, offset..offset + short_len(old as u64), &varint[..len]);
}

/// An eighth more than needed: appending stays cheap, and little is wasted.
fn reserve(bytes: &mut Vec<u8>, more: usize) {
    if bytes.capacity() - bytes.len() < more {
        bytes.reserve_exact(more + bytes.len() / 8);
    }
}

/// Replaces a range of bytes, and keeps the allocation close to what is used.
pub fn splice(bytes: &mut Vec<u8>, range: Range<usize>, new: &[u8]) {
    let (old_len, end) = (bytes.len(), range.start + new.len());
    if end > range.end {
        reserve(bytes, end - range.end);
        bytes.resize(old_len + end - range.end, 0);
        bytes.copy_within(range.end..old_len, end);
    } else if end < range.end {
        bytes.drain(end..range.end);
        if bytes.capacity() > bytes.len() + bytes.len() / 2 + SPARE {
            bytes.shrink_to_fit();
        }
    }
    bytes[range.start..end].copy_from_slice(new);
}
