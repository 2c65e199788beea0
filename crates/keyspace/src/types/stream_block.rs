//! Some entries of a stream, one behind the other.
//!
//! Most entries of a stream have the same fields, so a block keeps the names of its first entry, and others with the same names
//! hold values only. A value is twice its length and its bytes; or, if it is a whole number, twice its width plus one and the number.

use std::iter;
use std::ops::Range;
use std::sync::Arc;

use slotcast_base::codec::{put_short, put_short_bytes, read_short, read_short_bytes, short_len};
use slotcast_base::id::StreamId;
use smallvec::SmallVec;

use crate::containers::allocation::{granted_to, granted_to_arc, make_room, trim};
use crate::containers::cell::{Cell, read_number};
use crate::memory::loose::{IsLoose, relocate_vec};
use crate::types::element::Element;

/// Bytes of a block, unless a single entry is larger.
const BLOCK_BYTES: usize = 4096;
/// Entries of a block. Finding one is a walk.
const BLOCK_ENTRIES: usize = 256;

/// The bytes of some entries in their block.
type Spans = SmallVec<Range<usize>, 1>;

/// One entry.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// Its place.
    pub id: StreamId,
    len: usize,
    /// The names of its fields, if they don't stand before their values.
    names: Option<&'a [u8]>,
    rest: &'a [u8],
}

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    len: usize,
    names: Vec<u8>,
    bytes: Vec<u8>,
}

/// The next name of those that this module has written.
fn next_name<'a>(from: &mut &'a [u8]) -> &'a [u8] {
    read_short_bytes(from).unwrap_or_default()
}

fn next_value<'a>(from: &mut &'a [u8]) -> Element<'a> {
    let head = read_short(from).unwrap_or_default() as usize;
    let bytes = from.split_off(..head / 2).unwrap_or_default();
    if head % 2 == 1 { Element::of_number(read_number(bytes)) } else { Element::from(bytes) }
}

fn head_of(value: Cell<'_>) -> u64 {
    2 * value.size() as u64 + u64::from(value.number().is_some())
}

fn put_value(out: &mut Vec<u8>, value: Cell<'_>) {
    put_short(out, head_of(value));
    match value.number() {
        Some(number) => out.extend_from_slice(&number.to_le_bytes()[..value.size()]),
        None => out.extend_from_slice(value.bytes()),
    }
}

impl<'a> Entry<'a> {
    /// Names and values, in the order in which they were given.
    pub fn fields(self) -> impl ExactSizeIterator<Item = (&'a [u8], Element<'a>)> {
        let Entry { len, mut names, mut rest, .. } = self;
        (0..len).map(move |_| {
            let name = names.as_mut().map_or_else(|| next_name(&mut rest), next_name);
            (name, next_value(&mut rest))
        })
    }

    /// `first`: the id under which its block lies.
    #[inline]
    fn read(from: &mut &'a [u8], first: StreamId, names: &'a [u8]) -> Option<Self> {
        let ms = first.ms.wrapping_add(read_short(from).ok()?);
        let id = StreamId { ms, seq: read_short(from).ok()? };
        let shape = read_short(from).ok()?;
        let names = (shape % 2 == 1).then_some(names);
        Some(Self { id, len: (shape / 2) as usize, names, rest: read_short_bytes(from).ok()? })
    }
}

/// How an entry is written to a block.
struct Plan {
    /// The milliseconds since the block's first entry, the sequence number, the shape and the bytes of the fields.
    head: [u64; 4],
    /// Whether it has the block's names.
    is_alike: bool,
    size: usize,
}

impl Block {
    /// Of one entry.
    pub fn of<'a>(id: StreamId, fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) -> Self {
        let mut block = Block::default();
        for (name, _) in fields.clone() {
            put_short_bytes(&mut block.names, name);
        }
        let plan = block.plan(id, id, fields.clone());
        block.write(&plan, fields);
        block
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes on the heap, with its place in its stream.
    pub fn memory(&self) -> usize {
        let place = size_of::<(StreamId, Arc<Block>)>() + granted_to_arc::<Block>();
        place + granted_to(&self.names) + granted_to(&self.bytes)
    }

    /// Appends an entry if there is room for it; whether there was. `first`: the id under which the block lies.
    pub fn push<'a>(
        block: &mut Arc<Block>,
        first: StreamId,
        id: StreamId,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) -> bool {
        let plan = block.plan(first, id, fields.clone());
        let has_room = block.len < BLOCK_ENTRIES && block.bytes.len() + plan.size <= BLOCK_BYTES;
        if has_room {
            Arc::make_mut(block).write(&plan, fields);
        }
        has_room
    }

    fn plan<'a>(
        &self,
        first: StreamId,
        id: StreamId,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) -> Plan {
        let mut names = &self.names[..];
        let is_next = |(name, _): (&[u8], &[u8])| !names.is_empty() && next_name(&mut names) == name;
        let is_alike = fields.clone().all(is_next) && names.is_empty();
        let mut count = 0;
        let mut bytes = 0;
        for (name, value) in fields {
            let value = Cell::of(value);
            count += 1;
            bytes += short_len(head_of(value)) + value.size();
            bytes += if is_alike { 0 } else { short_len(name.len() as u64) + name.len() };
        }
        let head = [id.ms - first.ms, id.seq, count * 2 + u64::from(is_alike), bytes as u64];
        Plan { head, is_alike, size: head.into_iter().map(short_len).sum::<usize>() + bytes }
    }

    fn write<'a>(&mut self, plan: &Plan, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        make_room(&mut self.bytes, plan.size);
        for number in plan.head {
            put_short(&mut self.bytes, number);
        }
        for (name, value) in fields {
            if !plan.is_alike {
                put_short_bytes(&mut self.bytes, name);
            }
            put_value(&mut self.bytes, Cell::of(value));
        }
        self.len += 1;
    }

    /// Its entries, each with where it ends.
    pub fn entries(&self, first: StreamId) -> impl Iterator<Item = (usize, Entry<'_>)> {
        let mut from = &self.bytes[..];
        iter::from_fn(move || {
            let entry = Entry::read(&mut from, first, &self.names)?;
            Some((self.bytes.len() - from.len(), entry))
        })
    }

    /// Where the entries with these ascending ids are, and the greatest id among those that it has.
    pub fn find_all(&self, first: StreamId, mut ids: &[StreamId]) -> (Spans, Option<StreamId>) {
        let mut spans = Spans::new();
        let mut greatest = None;
        let mut begin = 0;
        for (end, entry) in self.entries(first) {
            while let Some((id, later)) = ids.split_first()
                && *id <= entry.id
            {
                if *id == entry.id {
                    spans.push(begin..end);
                    greatest = Some(*id);
                }
                ids = later;
            }
            if ids.is_empty() {
                break;
            }
            begin = end;
        }
        (spans, greatest)
    }

    /// Cuts out the `count` entries that these ascending spans of bytes are.
    pub fn cut(&mut self, spans: &[Range<usize>], count: usize) {
        self.len -= count;
        let size = self.bytes.len();
        let mut gone = 0;
        for (nth, span) in spans.iter().enumerate() {
            gone += span.len();
            let next = spans.get(nth + 1).map_or(size, |next| next.start);
            self.bytes.copy_within(span.end..next, span.end - gone);
        }
        self.bytes.truncate(size - gone);
        trim(&mut self.bytes);
    }

    /// Moves those of its allocations that are loose.
    pub fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        relocate_vec(&mut self.names, is_loose);
        relocate_vec(&mut self.bytes, is_loose);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::examples::any_text;

    proptest! {
        #[test]
        fn entries_come_back_as_they_were_given(
            entries in proptest::collection::vec(proptest::collection::vec((0..2usize, any_text()), 1..4), 1..20),
        ) {
            let id = |nth: usize| StreamId { ms: 1000 + 100 * nth as u64, seq: nth as u64 };
            let fields = |nth: usize| entries[nth].iter().map(|(name, value)| (&b"n"[..*name], &value[..]));
            let mut block = Arc::new(Block::of(id(0), fields(0)));
            let len = 1 + (1..entries.len()).take_while(|nth| Block::push(&mut block, id(0), id(*nth), fields(*nth))).count();
            prop_assert!(len == 1 || block.bytes.capacity() <= BLOCK_BYTES);
            prop_assert_eq!((block.len(), block.entries(id(0)).count()), (len, len));
            for (nth, (_, entry)) in block.entries(id(0)).enumerate() {
                prop_assert_eq!(entry.id, id(nth));
                prop_assert!(entry.fields().eq(fields(nth).map(|(name, value)| (name, value.into()))));
            }
        }
    }
}
