//! Reads and checks segments for a restart. An **outline** is a segment without the bodies of its entries.
//!
//! A segment's outline depends on no other segment, so several are read at once. [`Scan`](crate::wal::scan::Scan) takes them in order.

use std::{io, thread};

use crate::wal::disk::{Disk, DiskFile};
use crate::wal::record::{HEAD, Kind, Record};
use crate::wal::segment::{HEADER, Header, name};

/// Bytes of a segment that are read at once: they stay in the processor's cache. More where records are long.
pub const PIECE: u64 = 256 << 10;
/// Segments that are read at once.
const READERS: usize = 4;
/// Bytes of an outline at which its reader stops. The rest is read in its turn: the outline of short entries is half as long as their file.
const AHEAD: usize = 4 << 20;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Outline {
    /// The file's length.
    pub length: u64,
    /// Without one, nothing else has been read.
    pub header: Option<Header>,
    /// The intact records behind the header, up to the first that is not. Encoded; of an entry only the head.
    records: Vec<u8>,
    /// The offset at which those end.
    pub end: u64,
    /// Whether anything but zeros follows them.
    pub is_torn: bool,
    /// The heads of the intact records behind the tear.
    strays: Vec<u8>,
    /// Whether nothing is left to read.
    is_whole: bool,
}

/// The outlines of these segments, in order.
pub fn read_all(disk: &dyn Disk, numbers: &[u64]) -> impl Iterator<Item = io::Result<Outline>> {
    numbers.chunks(READERS).flat_map(move |numbers| {
        numbers.iter().zip(read_ahead(disk, numbers)).map(move |(number, mut outline)| {
            outline.read_on(&*disk.open(&name(*number))?, usize::MAX)?;
            Ok(outline)
        })
    })
}

/// Begins each outline on a thread of its own. Whatever fails here is tried again in the segment's turn.
fn read_ahead(disk: &dyn Disk, numbers: &[u64]) -> Vec<Outline> {
    let mut outlines: Vec<Outline> = numbers.iter().map(|_| Outline::default()).collect();
    if disk.blocks() {
        thread::scope(|scope| {
            for (number, outline) in numbers.iter().zip(&mut outlines) {
                let read = move || outline.read_on(&*disk.open(&name(*number))?, AHEAD);
                let _ = thread::Builder::new().name("wal-reader".into()).spawn_scoped(scope, read);
            }
        });
    }
    outlines
}

impl Outline {
    /// Goes on to the end of the file, or until the outline or a piece has `limit` bytes. All pieces are read into the same memory,
    /// because fresh memory costs more than the read.
    pub fn read_on(&mut self, file: &dyn DiskFile, limit: usize) -> io::Result<()> {
        if self.header.is_none() {
            self.length = file.length()?;
            self.header = Header::parse(&file.read_at(0, self.length.min(PIECE) as usize)?);
            self.end = HEADER as u64;
        }
        let Some(header) = self.header else { return Ok(()) };
        let mut buffer = Vec::new();
        let mut most = PIECE;
        while !self.is_whole && self.records.len().max(most as usize) < limit {
            let left = self.length - self.end;
            buffer.resize(most.min(left) as usize, 0);
            file.read_into(self.end, &mut buffer)?;
            let rest = self.take_records(header.mark(), &buffer);
            if left <= most {
                self.take_rest(header.mark(), rest);
            }
            if rest.len() > buffer.len() / 4 {
                most *= 2;
            }
        }
        Ok(())
    }

    /// Takes the intact records that `bytes` begin with, and returns the rest.
    fn take_records<'a>(&mut self, mark: u32, mut bytes: &'a [u8]) -> &'a [u8] {
        while let Some(record) = Record::parse(mark, bytes) {
            self.records.extend_from_slice(&bytes[..kept_bytes(record.kind, record.size())]);
            self.end += record.size() as u64;
            bytes = &bytes[record.size()..];
        }
        bytes
    }

    fn take_rest(&mut self, mark: u32, rest: &[u8]) {
        self.is_whole = true;
        self.is_torn = rest.iter().any(|byte| *byte != 0);
        if !self.is_torn {
            return;
        }
        for (at, head) in rest.windows(HEAD).enumerate() {
            if head.starts_with(&mark.to_le_bytes()) && Record::parse(mark, &rest[at..]).is_some() {
                self.strays.extend_from_slice(head);
            }
        }
    }

    /// The records before [`Outline::end`], each with its size in the file.
    pub fn records(&self) -> impl Iterator<Item = (Record<'_>, usize)> {
        let mut rest = &self.records[..];
        std::iter::from_fn(move || {
            let (_, record, size) = Record::peek(rest)?;
            let kept = rest.split_off(..kept_bytes(record.kind, size))?;
            Some((Record { body: [&[], &kept[HEAD..]], ..record }, size))
        })
    }

    /// The intact records behind the tear, without bodies.
    pub fn strays(&self) -> impl Iterator<Item = Record<'_>> {
        self.strays.chunks(HEAD).filter_map(Record::peek).map(|(_, record, _)| record)
    }
}

/// What an outline keeps of a record of this size.
fn kept_bytes(kind: Kind, size: usize) -> usize {
    if kind == Kind::Append { HEAD } else { size }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::NODE;
    use crate::wal::disk::Directory;
    use crate::wal::simulated::SimulatedDisk;
    use crate::wal::trust::Sync;

    #[test]
    fn an_outline_stops_at_its_limit_and_goes_on_from_there() {
        let header = Header { number: 1, wal: 5, boot: None, sync: Sync::Background };
        let mut bytes = header.bytes().to_vec();
        for index in 0..50_000 {
            Record::new(Kind::Append, NODE, 1, index).put(header.mark(), &mut bytes);
        }
        bytes[HEADER + 49_998 * HEAD] ^= 1;
        let file = SimulatedDisk::default().create(&name(1)).unwrap();
        file.write_at(0, &bytes).unwrap();
        let mut outline = Outline::default();
        outline.read_on(&*file, 2 * PIECE as usize).unwrap();
        assert!((2 * PIECE..3 * PIECE).contains(&(outline.records.len() as u64)));
        for _ in 0..2 {
            outline.read_on(&*file, usize::MAX).unwrap();
            assert!(outline.records().map(|(record, _)| record.index).eq(0..49_998));
            assert!(outline.is_torn && outline.strays().map(|record| record.index).eq([49_999]));
        }
    }

    #[test]
    fn segments_that_are_read_at_once_come_in_order_with_their_own_errors() {
        let path = std::env::temp_dir().join(format!("slotcast-outlines-{}", std::process::id()));
        let disk = Directory::open(&path, &path).unwrap();
        let numbers: Vec<u64> = (1..=2 * READERS as u64 + 1).collect();
        let mut written = Vec::new();
        for &number in &numbers {
            let header = Header { number, wal: 5, boot: None, sync: Sync::Background };
            // The first is too long to be read ahead.
            let body = vec![7; (2 * AHEAD) >> number];
            let entry = Record { body: [&[], &body], ..Record::new(Kind::Append, NODE, 1, number) };
            let mut bytes = header.bytes().to_vec();
            entry.put(header.mark(), &mut bytes);
            disk.create(&name(number)).unwrap().write_at(0, &bytes).unwrap();
            written.push(Ok(vec![(number, entry.size())]));
        }
        disk.remove(&name(3)).unwrap();
        written[2] = Err(io::ErrorKind::NotFound);
        let listed =
            |outline: Outline| Vec::from_iter(outline.records().map(|(record, size)| (record.index, size)));
        let found: Vec<_> = read_all(&disk, &numbers)
            .map(|outline| outline.map(listed).map_err(|error| error.kind()))
            .collect();
        std::fs::remove_dir_all(path).unwrap();
        assert_eq!(found, written);
    }
}
