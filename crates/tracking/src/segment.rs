//! A stretch of the invalidation log, as bytes.
//!
//! ```text
//! record = index - the previous record's (varint) | [detail] | length * 4 + kind (varint) | slot u16 | key
//! detail = (database * 4 + why) * 4 + 3 (varint)
//! ```
//! A few bytes a change and the key; written by the machine, read by every subscriber. Mirrors get these bytes from other
//! nodes, so the format is part of the bus's; reading past the end is impossible. Before version 8 no record has a detail.

/// What changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Touched<'a> {
    /// One key, and its slot.
    Key(u16, &'a [u8]),
    /// Any key of a slot.
    Slot(u16),
    /// Any key.
    All,
}

/// Why a key changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// Its value or its deadline was set.
    Written,
    /// A command removed it, or would have if it had existed.
    Deleted,
    /// Its time had come.
    Expired,
    /// Memory was short.
    Evicted,
}

/// Where and why something changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detail {
    /// The database's number.
    pub database: u32,
    /// Only of interest for a key.
    pub why: Why,
}

/// One change in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// What changed.
    pub touched: Touched<'a>,
    /// None in a mirror of an earlier release's log. The change may then be of any database.
    pub detail: Option<Detail>,
}

impl Detail {
    /// The database and the reason as clients get them.
    pub fn shown(detail: Option<Detail>) -> (i64, &'static str) {
        let Some(Detail { database, why }) = detail else { return (-1, "unknown") };
        let reason = match why {
            Why::Written => "written",
            Why::Deleted => "deleted",
            Why::Expired => "expired",
            Why::Evicted => "evicted",
        };
        (database.into(), reason)
    }

    fn code(self) -> u64 {
        u64::from(self.database) << 2 | self.why as u64
    }

    fn of_code(code: u64) -> Detail {
        let why = [Why::Written, Why::Deleted, Why::Expired, Why::Evicted][code as usize & 3];
        Detail { database: (code >> 2) as u32, why }
    }
}

impl<'a> From<Touched<'a>> for Record<'a> {
    fn from(touched: Touched<'a>) -> Self {
        Record { touched, detail: None }
    }
}

impl Record<'_> {
    /// Whether it is known to have this reason.
    pub fn is(self, why: Why) -> bool {
        self.detail.is_some_and(|detail| detail.why == why)
    }

    /// The most that it takes.
    pub(crate) fn most_bytes(self) -> usize {
        match self.touched {
            Touched::Key(_, key) => MAX_HEADER + key.len(),
            Touched::Slot(_) | Touched::All => MAX_HEADER,
        }
    }
}

/// Three varints and a slot.
const MAX_HEADER: usize = 28;
const KEY: u64 = 0;
const SLOT: u64 = 1;
const ALL: u64 = 2;
const DETAIL: u64 = 3;

/// Consecutive records.
#[derive(Clone, Debug)]
pub struct Segment {
    /// Where the first record counts from.
    base: u64,
    /// Of the last record; the base if there is none.
    last: u64,
    bytes: Vec<u8>,
}

/// A place between two records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    offset: usize,
    /// Index of the record before it.
    index: u64,
}

impl Mark {
    /// The index of the record before it.
    pub fn index(self) -> u64 {
        self.index
    }

    /// The same place, counted from where `origin` is counted from, in a segment that begins at `origin`.
    pub fn behind(self, origin: Mark) -> Mark {
        Mark { offset: origin.offset + self.offset, ..self }
    }
}

impl Segment {
    /// Empty; its records have indexes of at least `base`.
    pub fn new(base: u64) -> Self {
        Self { base, last: base, bytes: Vec::new() }
    }

    /// Of another node's records, which count from `base`.
    pub fn of_bytes((base, last): (u64, u64), bytes: &[u8]) -> Self {
        Self { base, last, bytes: bytes.to_vec() }
    }

    /// Its records.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Index of the last record; the base if there is none.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Bytes of records.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Before the first record.
    pub fn start(&self) -> Mark {
        Mark { offset: 0, index: self.base }
    }

    /// After the last record.
    pub fn end(&self) -> Mark {
        Mark { offset: self.bytes.len(), index: self.last }
    }

    /// Appends a change made by the entry at `index`, which is not less than the last one's.
    pub fn push(&mut self, index: u64, record: Record<'_>) {
        let (kind, slot, key): (u64, u16, &[u8]) = match record.touched {
            Touched::Key(slot, key) => (KEY, slot, key),
            Touched::Slot(slot) => (SLOT, slot, b""),
            Touched::All => (ALL, 0, b""),
        };
        put_varint(&mut self.bytes, index.saturating_sub(self.last));
        if let Some(detail) = record.detail {
            put_varint(&mut self.bytes, detail.code() << 2 | DETAIL);
        }
        put_varint(&mut self.bytes, (key.len() as u64) << 2 | kind);
        self.bytes.extend_from_slice(&slot.to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.last = self.last.max(index);
    }

    /// Makes room for so many bytes of records.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes);
    }

    /// Gives back the room for further records, unless it is next to none.
    pub fn closed(self) -> Self {
        let is_full = self.bytes.capacity() - self.len() <= self.len() / 64;
        if is_full { self } else { Self { bytes: self.bytes.as_slice().to_vec(), ..self } }
    }

    /// What comes after `mark`, alone.
    pub fn tail(&self, mark: Mark) -> Segment {
        let bytes = self.bytes.get(mark.offset..).unwrap_or_default().to_vec();
        Segment { base: mark.index, last: self.last, bytes }
    }

    /// The record after `mark`: its index, what changed, and the place behind it.
    pub fn next(&self, mark: Mark) -> Option<(u64, Record<'_>, Mark)> {
        let mut rest = self.bytes.get(mark.offset..)?;
        let index = mark.index.saturating_add(read_varint(&mut rest)?);
        let mut tag = read_varint(&mut rest)?;
        let mut detail = None;
        if tag & 3 == DETAIL {
            detail = Some(Detail::of_code(tag >> 2));
            tag = read_varint(&mut rest)?;
        }
        let (slot, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked((tag >> 2) as usize)?;
        let slot = u16::from_le_bytes(*slot);
        let touched = match tag & 3 {
            KEY => Touched::Key(slot, key),
            SLOT => Touched::Slot(slot),
            _ => Touched::All,
        };
        Some((index, Record { touched, detail }, Mark { offset: self.bytes.len() - rest.len(), index }))
    }
}

fn put_varint(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

fn read_varint(from: &mut &[u8]) -> Option<u64> {
    let mut n = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = from.split_first()?;
        *from = rest;
        n |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(n);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn records(segment: &Segment, mut mark: Mark) -> Vec<(u64, Record<'_>)> {
        let mut records = Vec::new();
        while let Some((index, touched, next)) = segment.next(mark) {
            records.push((index, touched));
            mark = next;
        }
        assert_eq!(mark, segment.end());
        records
    }

    #[test]
    fn records_come_back_from_any_place_between_them() {
        let long = vec![7; 5000];
        let detailed = |touched, database, why| Record { touched, detail: Some(Detail { database, why }) };
        let all = [
            (10, Touched::Key(3, b"a").into()),
            (10, detailed(Touched::Key(3, b"a"), 0, Why::Expired)),
            (10, Touched::Slot(16383).into()),
            (400, detailed(Touched::Key(9, &long), u32::MAX, Why::Evicted)),
            (400, detailed(Touched::All, 15, Why::Deleted)),
            (1 << 50, Touched::All.into()),
        ];
        let mut segment = Segment::new(10);
        let mut marks = vec![segment.start()];
        for (index, touched) in all {
            segment.push(index, touched);
            marks.push(segment.end());
        }
        assert_eq!(segment.last(), 1 << 50);
        for (count, mark) in marks.into_iter().enumerate() {
            assert_eq!(records(&segment, mark), all[count..]);
            let tail = segment.tail(mark);
            assert_eq!(records(&tail, tail.start()), all[count..]);
        }
    }

    proptest! {
        #[test]
        fn nonsense_ends(bytes: Vec<u8>) {
            let segment = Segment { base: 0, last: 0, bytes };
            let mut mark = segment.start();
            while let Some((_, _, next)) = segment.next(mark) {
                mark = next;
            }
        }
    }
}
