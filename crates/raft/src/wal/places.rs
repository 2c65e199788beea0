//! Where a member's latest entries lie in the files, eight bytes each, and how they are read back one by one: for followers that
//! need what is no longer in memory.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::wal::Key;
use crate::wal::disk::{Disk, DiskFile};
use crate::wal::record::{HEAD, Kind, Record};
use crate::wal::segment::{Position, name};

/// Bytes that the place of one entry takes.
pub const PLACE_BYTES: usize = size_of::<(u32, u32)>();

/// The records of consecutive entries.
#[derive(Debug, Default)]
pub struct Places {
    first: u64,
    /// Segment and offset.
    records: VecDeque<(u32, u32)>,
}

impl Places {
    /// The entries' indexes.
    pub fn indexes(&self) -> Range<u64> {
        self.first..self.first + self.records.len() as u64
    }

    /// Goes on with the entry whose record is `at`. What was at `index` and behind it is gone; so is everything before a gap.
    pub fn append(&mut self, index: u64, at: Position) {
        self.truncate(index);
        if self.indexes().end != index {
            (self.first, self.records) = (index, VecDeque::new());
        }
        match (at.0.try_into(), at.1.try_into()) {
            (Ok(segment), Ok(offset)) => self.records.push_back((segment, offset)),
            _ => self.records.clear(),
        }
    }

    /// Ends before `index`.
    pub fn truncate(&mut self, index: u64) {
        self.records.truncate(index.saturating_sub(self.first).try_into().unwrap_or(usize::MAX));
    }

    /// Begins behind `index`.
    pub fn purge(&mut self, index: u64) {
        let gone = index.saturating_add(1).saturating_sub(self.first).min(self.records.len() as u64);
        self.records.drain(..gone as usize);
        self.first += gone;
        if self.records.len() < self.records.capacity() / 4 {
            self.records.shrink_to(2 * self.records.len());
        }
    }

    /// Where these entries are, as far as they are known from the first on.
    pub fn of(&self, indexes: Range<u64>) -> Vec<(u64, Position)> {
        let place = |index: u64| {
            let (segment, offset) = self.records.get(index.checked_sub(self.first)? as usize)?;
            Some((index, (u64::from(*segment), u64::from(*offset))))
        };
        indexes.map_while(place).collect()
    }
}

/// Term and body of entries of a member, until they have `most` bytes together. Each is checked. Blocking.
pub fn read(
    disk: &dyn Disk,
    key: Key,
    places: &[(u64, Position)],
    most: usize,
) -> io::Result<Vec<(u64, Bytes)>> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let mut open: Option<(u64, Arc<dyn DiskFile>)> = None;
    for (index, (segment, at)) in places.iter().copied() {
        let file = match open.take() {
            Some((number, file)) if number == segment => file,
            _ => disk.open(&name(segment))?,
        };
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged at {at}", name(segment)));
        let (mark, _, size) = Record::peek(&file.read_at(at, HEAD)?).ok_or_else(damaged)?;
        if !entries.is_empty() && bytes + size > most {
            break;
        }
        let whole = Bytes::from(file.read_at(at, size)?);
        let is_meant =
            |record: &Record<'_>| (record.kind, record.key, record.index) == (Kind::Append, key, index);
        let term = Record::parse(mark, &whole).filter(is_meant).ok_or_else(damaged)?.term;
        entries.push((term, whole.slice(HEAD..)));
        (bytes, open) = (bytes + size, Some((segment, file)));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_follow_appends_truncations_gaps_and_purges() {
        let mut places = Places::default();
        (5..10).for_each(|index| places.append(index, (1, 100 * index)));
        places.append(8, (2, 7));
        places.purge(5);
        assert_eq!(places.of(7..20), [(7, (1, 700)), (8, (2, 7))]);
        assert!(places.indexes() == (6..9) && places.of(5..8).is_empty());
        places.append(20, (2, 50));
        assert_eq!(places.indexes(), 20..21);
        places.append(3, (2, 90));
        assert_eq!(places.of(3..30), [(3, (2, 90))]);
        places.purge(u64::MAX);
        assert!(places.indexes().is_empty());
    }
}
