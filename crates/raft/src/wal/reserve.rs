//! Room that the log holds back on its volume, for when that is full: for removals, the compaction after them, and a start.
//!
//! The reserve is a few empty files with blocks allocated behind their ends. They hold nothing, so they need no sync, and a copy of
//! the directory does not grow by them. Whatever takes a disk here blocks.

use std::io;

use crate::wal::disk::Disk;
use crate::wal::segment::number;
use crate::wal::writer::Sizes;

const PREFIX: &str = "reserve-";
/// The piece that only a start may use.
const FOR_START: &str = "reserve-0";
const PIECES: u64 = 8;
/// The reserve is this part of the volume, within the bounds of its pieces.
const RESERVE_PART: u64 = 16;
const MAX_PIECE: u64 = 4 << 20;
/// Enough to begin a segment. A piece is a multiple of it, and a start takes so much at a time.
pub const STEP: u64 = 64 << 10;
/// A segment is at most this part of the space that a node has, because the newest cannot be freed.
const SEGMENT_PART: u64 = 32;
const MIN_SEGMENT: u64 = 256 << 10;
/// The room that a segment takes ahead on a full disk is at most this part of it.
const ROOM_PART: u64 = 16;

/// The sizes of a log whose node has so many bytes for its files.
pub fn sizes_within(capacity: u64) -> Sizes {
    let most = Sizes::default();
    let longest = (capacity / SEGMENT_PART).clamp(MIN_SEGMENT, most.longest);
    Sizes { first: most.first.min(longest), longest, room: most.room.min(longest / ROOM_PART) }
}

/// Bytes of the whole reserve on a volume of this size.
pub fn size(volume: u64) -> u64 {
    (volume / RESERVE_PART / PIECES).next_multiple_of(STEP).clamp(2 * STEP, MAX_PIECE) * PIECES
}

/// Whether a file belongs to the reserve.
pub fn is_piece(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Whether a running node may give this file up.
pub fn is_releasable(name: &str) -> bool {
    is_piece(name) && name != FOR_START
}

/// Takes what the reserve lacks on a volume of this size, but leaves a piece's worth free: the log would ask for that at once.
pub fn fill(disk: &dyn Disk, volume: u64) -> io::Result<()> {
    let bytes = size(volume) / PIECES;
    for piece in (0..PIECES).take_while(|_| disk.free().is_none_or(|free| free >= 2 * bytes)) {
        let name = format!("{PREFIX}{piece}");
        disk.open(&name).or_else(|_| disk.create(&name))?.take_room(0..bytes)?;
    }
    Ok(())
}

/// Frees at least so many bytes, or all that a running node may.
pub fn release(disk: &dyn Disk, mut bytes: u64) -> io::Result<()> {
    for (name, held) in disk.allocated()? {
        if bytes > 0 && is_releasable(&name) {
            disk.remove(&name)?;
            bytes = bytes.saturating_sub(held);
        }
    }
    Ok(())
}

/// Frees a little for a start; false: nothing is left.
pub fn release_for_start(disk: &dyn Disk) -> io::Result<bool> {
    let pieces = disk.allocated()?.into_iter().filter(|(name, _)| is_piece(name));
    let Some((name, held)) = pieces.max() else { return Ok(false) };
    disk.remove(&name)?;
    if name == FOR_START && held > STEP {
        // For later starts, which this one must not fail for.
        let _ = disk.create(&name).and_then(|file| file.take_room(0..held - STEP));
    }
    Ok(true)
}

/// Frees the room that segments have taken behind their ends. None of them may be written to any more.
pub fn trim_segments(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| number(name).is_some()) {
        let file = disk.open(name)?;
        file.truncate(file.length()?)?;
    }
    Ok(())
}
