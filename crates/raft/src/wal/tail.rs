//! The end of the segment that is written to, and the room for it.
//!
//! Room is taken from the disk before it is needed. So a disk that runs full refuses a write before a byte of it is
//! there, and a part of that room is for what cannot wait: a node that could not write its vote would hang, and could not
//! even hand its leaderships over.
//!
//! A write may fail all the same, and have written a part of what it was given: whole small records, and a torn one behind
//! them. That is cut off again before anything else is written. Otherwise a shorter record could end up in front of good
//! ones, and good records behind a bad one mean that the disk forgets ([`crate::wal::scan`]).

use std::io;
use std::sync::Arc;

use crate::wal::disk::{DiskFile, is_shortage};

/// Beyond what it needs, a segment takes room for this part of its length at a time: each call costs the file system a transaction.
const AHEAD_PART: u64 = 8;
/// But for no more than this part of what is free, which a snapshot may need.
const FREE_PART: u64 = 64;

/// See the module.
pub struct Tail {
    /// The segment.
    pub file: Arc<dyn DiskFile>,
    /// Where the next record goes.
    pub at: u64,
    /// Bytes that were free on the disk a moment ago.
    pub free: u64,
    /// Up to where there is room for certain.
    room: u64,
    /// So much is taken at a time, and as much is left to what cannot wait.
    piece: u64,
    /// Where the segment is to end.
    size: u64,
    /// Whether there may be something behind `at` that a failed write has left.
    torn: bool,
}

impl Tail {
    /// Of an empty file, or of one that was zeroed; for `piece` see [`crate::wal::writer::Sizes::room`].
    pub fn new(file: Arc<dyn DiskFile>, piece: u64, size: u64) -> Tail {
        Tail { file, at: 0, free: 0, room: 0, piece, size, torn: false }
    }

    /// Writes all of `bytes`, or leaves the log as it was. What is `urgent` may take the last room.
    pub fn write(&mut self, bytes: &[u8], urgent: bool) -> io::Result<()> {
        self.mend()?;
        let end = self.at + bytes.len() as u64;
        let left = if urgent { 0 } else { self.piece };
        if end + left > self.room {
            self.take_room(end)?;
        }
        if let Err(error) = self.file.write_at(self.at, bytes) {
            self.torn = true;
            // At once, because others need the room; if that fails, before the next write.
            let _ = self.mend();
            return Err(error);
        }
        self.at = end;
        Ok(())
    }

    /// For a write that goes up to `end`.
    fn take_room(&mut self, end: u64) -> io::Result<()> {
        let least = end + 2 * self.piece;
        let ample = (end + (end / AHEAD_PART).min(self.free / FREE_PART)).min(self.size + self.piece);
        if ample > least {
            match self.file.take_room(self.room..ample) {
                // Somebody else has filled the disk meanwhile, which may still have the least.
                Err(error) if passes(&error) => {}
                taken => return taken.map(|()| self.room = ample),
            }
        }
        self.file.take_room(self.room..least)?;
        self.room = least;
        Ok(())
    }

    fn mend(&mut self) -> io::Result<()> {
        if self.torn {
            self.file.truncate(self.at)?;
            (self.torn, self.room) = (false, self.at);
        }
        Ok(())
    }
}

/// Whether the same write may succeed later.
pub fn passes(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) || is_shortage(error)
}
