//! Eras: a term's upper half. Another one begins whenever acknowledged entries may have been lost (`raft/recovery/doubt`), so that
//! whoever sees two entries' terms knows whether the later one follows on all that was acknowledged before it.
//!
//! Within an era a leader has everything that was ever committed, as in any Raft group. The leader of a later one may lack
//! what a member has committed that was away meanwhile. openraft would never notice: it takes for the same whatever is
//! at an index that is committed here. So a member hears such a leader only when that has said that it holds the last
//! entry committed here; if it does not, this member is over, and a new one takes its place.
//!
//! A disk that was put back to an earlier time can make such a leader within an era. That shows in what it sends ([`contradicts`]).

use std::cmp;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::runtime::types::LogId;

/// Bits of a term below its era.
const BITS: u32 = 32;

/// A term's era.
pub fn era_of(term: u64) -> u64 {
    term >> BITS
}

/// The first term of the era after a term's.
pub fn next_era(term: u64) -> u64 {
    (era_of(term) + 1) << BITS
}

/// An entry's term.
pub fn term_of(id: &LogId) -> u64 {
    id.committed_leader_id().term
}

/// Whether a log that has this entry cannot have the one that is `committed` here. Terms never go down along a log.
pub fn contradicts(theirs: &LogId, committed: &LogId) -> bool {
    match theirs.index.cmp(&committed.index) {
        cmp::Ordering::Less => term_of(theirs) > term_of(committed),
        cmp::Ordering::Equal => theirs != committed,
        cmp::Ordering::Greater => term_of(theirs) < term_of(committed),
    }
}

/// Whose log is known to go on from what is committed here.
#[derive(Default)]
pub struct Descent {
    /// The greatest term of a leader that was heard.
    pub heard: AtomicU64,
    /// The term of the leader that is followed.
    pub followed: AtomicU64,
    /// Whether one is being asked.
    pub asking: AtomicBool,
    /// What is committed here is no part of the group's history any more.
    pub over: AtomicBool,
}

impl Descent {
    /// Whether this member is over.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_of_one_era_count_on_and_the_next_begins_above_them() {
        assert_eq!((era_of(7), era_of(next_era(7)), next_era(7)), (0, 1, 1 << 32));
        assert!(era_of(next_era(7) + 5) == 1 && next_era(next_era(7) + 5) == 2 << 32);
    }
}
