//! How far back a member's log reaches, in memory and in the files. Pure: it is told how things stand.
//!
//! Memory holds the newest entries, within a limit. Older ones are read back from the write-ahead log for a follower that needs
//! them, so the limit may be small. Files go once a snapshot covers them, unless a follower that was heard of lately still lacks
//! them. What is in neither place is purged, and a follower that needs it gets a snapshot.

use std::ops::Range;
use std::time::Duration;

/// A follower that is silent for longer holds no files back.
pub const AWAY: Duration = Duration::from_secs(60);
/// Of a follower that has not answered this leader yet, it is assumed that it lacks so many entries from before.
pub const UNSURE: u64 = 1024;
/// Entries that can be found in the files for followers that lack them, whatever memory the log may take ...
const FINDABLE: u64 = 1 << 20;
/// ... or one for so many bytes of the member's snapshot, which takes the longer to send the larger it is.
const BYTES_PER_FINDABLE: u64 = 256;
/// A follower is prompt if it has answered within this time.
pub const PROMPT: Duration = Duration::from_secs(1);
/// The log after a follower's snapshot stays until it has caught up, or has got none of it for so long.
pub const CATCH_UP: Duration = Duration::from_secs(10);
/// Bytes beyond its limit that a log keeps in memory for prompt followers: they are some milliseconds behind at any time.
pub const MAX_UNSENT: usize = 4 << 20;
/// Files that could go may stay while they take at most so many times `GroupOptions::log_bytes` ...
const SPARE_FACTOR: u64 = 16;
/// ... and this part of what is free on the disk.
const SPARE_PART: u64 = 4;
/// For a follower that is catching up they may take so many times the node's snapshots, as the log between two of them does.
const AWAITED_FACTOR: u64 = 2;

/// Bytes of files that may stay though they need not: for a follower, or to put a snapshot off.
pub fn spare(log_bytes: usize, free: u64) -> u64 {
    SPARE_FACTOR.saturating_mul(log_bytes as u64).min(free / SPARE_PART)
}

/// The same for a follower that answers or is sent a snapshot, on a node whose snapshots have so many bytes. If the files went, it
/// would need another snapshot, and fall as far behind during that.
pub fn spare_for_awaited(log_bytes: usize, snapshots: u64, free: u64) -> u64 {
    spare(log_bytes, free).max(snapshots.saturating_mul(AWAITED_FACTOR).min(free / SPARE_PART))
}

/// How many entries a follower may lack and still get them from the files, if the member's snapshot has so many bytes.
pub fn findable(snapshot: u64) -> u64 {
    FINDABLE.max(snapshot / BYTES_PER_FINDABLE)
}

/// The first entries that others lack.
#[derive(Debug, Default)]
pub struct Lacking {
    /// Of each follower that is not away.
    pub followers: Vec<u64>,
    /// Of those that are prompt.
    pub prompt: Vec<u64>,
    /// Behind each snapshot that is being sent, or was just now.
    pub cuts: Vec<u64>,
    /// Those of them whose followers are prompt.
    pub prompt_cuts: Vec<u64>,
}

impl Lacking {
    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = u64> {
        self.followers.iter().chain(&self.cuts).copied()
    }
}

/// How a log stands. All are indexes of entries.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The first that is not purged.
    pub first: u64,
    /// The first in memory.
    pub in_memory: u64,
    /// Those that can be read from the files.
    pub in_files: Range<u64>,
    /// The last that has to leave memory, if any has.
    pub excess: Option<u64>,
}

/// What to do about it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Trim {
    /// Entries up to this leave memory, and stay in the log.
    pub spill: Option<u64>,
    /// Entries up to this leave the log.
    pub purge: Option<u64>,
}

impl Extent {
    /// What brings it within its limits, and leaves no entry in it that cannot be read.
    pub fn trim(&self) -> Trim {
        let spill = self.excess.filter(|last| self.in_files.contains(last));
        let in_memory = spill.map_or(self.in_memory, |last| last + 1);
        let readable = if self.in_files.is_empty() { in_memory } else { self.in_files.start.min(in_memory) };
        let unreadable = (readable > self.first).then(|| readable - 1);
        Trim { spill, purge: unreadable.max(self.excess.filter(|_| spill.is_none())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_for_a_follower_grows_with_the_snapshot_as_far_as_the_disk_has_room() {
        const GB: u64 = 1 << 30;
        let kept = |snapshots, free| spare_for_awaited(64 << 20, snapshots * GB, free * GB) / GB;
        assert_eq!([kept(0, 100), kept(4, 100), kept(4, 8)], [1, 8, 2]);
        assert_eq!([findable(0), findable(4 * GB)], [1 << 20, 16 << 20]);
    }

    #[test]
    fn only_what_is_neither_in_memory_nor_in_the_files_is_purged() {
        let trim = |in_memory, in_files, excess| {
            let Trim { spill, purge } = Extent { first: 10, in_memory, in_files, excess }.trim();
            (spill, purge)
        };
        assert_eq!(trim(10, 0..0, None), (None, None));
        assert_eq!(trim(10, 0..0, Some(30)), (None, Some(30)), "there are no files");
        assert_eq!(trim(20, 5..50, Some(30)), (Some(30), None));
        assert_eq!(trim(20, 15..50, None), (None, Some(14)), "a snapshot has let files go");
        assert_eq!(trim(20, 25..50, None), (None, Some(19)), "what is in memory stays");
        assert_eq!(trim(20, 25..50, Some(30)), (Some(30), Some(24)));
        assert_eq!(trim(20, 50..50, None), (None, Some(19)));
    }
}
