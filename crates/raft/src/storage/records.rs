//! The records of a snapshot's file.
//!
//! Each has its length, and a checksum over its number, its length and its bytes. So a file that was torn, shortened, lengthened or
//! changed anywhere is found out.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::proposal::MAX_PROPOSAL;
use crate::wal::disk::DiskFile;

/// Bytes of a record, at most: an entry with its place in the log. Chunks and memberships are smaller.
const MAX_RECORD: usize = MAX_PROPOSAL + 32;
/// Length and checksum.
pub const RECORD_HEAD: usize = 8;

/// Why there is no record.
pub enum Unreadable {
    /// The disk would not.
    Io(io::Error),
    /// The file is not what was written.
    Damaged(String),
}

/// What stands in front of the body of a file's record, after `number` others.
pub fn head(number: u32, kind: u8, body: &[u8]) -> Vec<u8> {
    let length = body.len() as u32 + 1;
    let crc = checksum(number, length, kind, body);
    [&length.to_le_bytes(), &crc.to_le_bytes(), &[kind][..]].concat()
}

fn checksum(number: u32, length: u32, kind: u8, body: &[u8]) -> u32 {
    let mut head = [0; 9];
    head[..4].copy_from_slice(&number.to_le_bytes());
    head[4..8].copy_from_slice(&length.to_le_bytes());
    head[8] = kind;
    crc32c::crc32c_append(crc32c::crc32c(&head), body)
}

/// A file's records as they are read.
pub struct Records {
    file: Arc<dyn DiskFile>,
    at: u64,
    number: u32,
}

impl Records {
    /// From its beginning.
    pub fn new(file: Arc<dyn DiskFile>) -> Records {
        Records { file, at: 0, number: 0 }
    }

    /// The next record: its kind and the rest.
    pub fn next(&mut self) -> Result<(u8, Bytes), Unreadable> {
        let head = self.read(RECORD_HEAD + 1)?;
        let [l0, l1, l2, l3, c0, c1, c2, c3, kind] = head[..] else {
            return Err(self.damaged("it ends too early"));
        };
        let (length, crc) = (u32::from_le_bytes([l0, l1, l2, l3]), u32::from_le_bytes([c0, c1, c2, c3]));
        if length == 0 || length as usize > MAX_RECORD {
            return Err(self.damaged("an impossible length"));
        }
        let body = self.read(length as usize - 1)?;
        if checksum(self.number, length, kind, &body) != crc {
            return Err(self.damaged("the checksum does not match"));
        }
        self.number += 1;
        Ok((kind, body.into()))
    }

    /// The last record has been read: nothing may follow.
    pub fn end(&self) -> Result<(), Unreadable> {
        match self.file.length().map_err(Unreadable::Io)? {
            length if length == self.at => Ok(()),
            _ => Err(self.damaged("bytes after its end")),
        }
    }

    fn read(&mut self, length: usize) -> Result<Vec<u8>, Unreadable> {
        let bytes = self.file.read_at(self.at, length).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("it ends too early"),
            _ => Unreadable::Io(error),
        })?;
        self.at += length as u64;
        Ok(bytes)
    }

    /// What is wrong at the place that has been reached.
    pub fn damaged(&self, why: impl Display) -> Unreadable {
        Unreadable::Damaged(format!("record {}: {why}", self.number))
    }
}
