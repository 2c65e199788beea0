//! Keeps the files of a member whose group was given up, for [`salvage`](crate::recovery::salvage).
//!
//! The write-ahead log is shared with members that go on. So its segments stay, and *excerpts* of them are set aside: a segment's
//! header, and the records of this member alone.

use std::io;

use crate::wal::Key;
use crate::wal::disk::Disk;
use crate::wal::record::{Kind, Record};
use crate::wal::segment::{HEADER, Header, name, number};

/// Sets aside an excerpt of each segment with entries of a member that does not run. Blocking.
pub(crate) fn set_entries_aside(wal: &dyn Disk, key: Key) -> io::Result<()> {
    let mut segments: Vec<u64> = wal.list()?.iter().filter_map(|name| number(name)).collect();
    segments.sort_unstable();
    for segment in segments {
        let bytes = match wal.open(&name(segment)) {
            // The log has removed it meanwhile, so no member needed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?.read()?,
        };
        let Some(excerpt) = excerpt(&bytes, key) else { continue };
        let excerpt_name = format!("{}.{}-{}", name(segment), key.0.0, key.1);
        let file = wal.create(&excerpt_name)?;
        if let Err(error) = file.write_at(0, &excerpt).and_then(|()| file.sync()) {
            let _ = wal.remove(&excerpt_name);
            return Err(error);
        }
        wal.set_aside(&excerpt_name)?;
    }
    Ok(())
}

/// The number of the segment that a file is, or is an excerpt of.
pub(crate) fn segment_of(file: &str) -> Option<u64> {
    file.get(..name(0).len()).and_then(number)
}

/// `None`: the segment has nothing of this member's entries.
fn excerpt(segment: &[u8], key: Key) -> Option<Vec<u8>> {
    let header = Header::parse(segment)?;
    let mut excerpt = header.bytes().to_vec();
    let mut rest = segment.get(HEADER..)?;
    while let Some(record) = Record::parse(header.mark(), rest) {
        let (bytes, behind) = rest.split_at_checked(record.size())?;
        if record.key == key && matches!(record.kind, Kind::Append | Kind::Truncate) {
            excerpt.extend_from_slice(bytes);
        }
        rest = behind;
    }
    (excerpt.len() > HEADER).then_some(excerpt)
}
