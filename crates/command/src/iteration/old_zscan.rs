//! ZSCAN of a large set as scripts see it in log entries before version 5: each call reads all members.

use slotcast_keyspace::scan_order::position_of;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::sorted_set::SortedSet;

/// A set is scanned in at most this many calls, so a call may return more than COUNT asks for.
const MAX_CALLS: usize = 64;

/// Visits members from a position on, `count` of them or as many as [`MAX_CALLS`] demands; the position to go on from, unless
/// that was all.
pub fn scan(set: &SortedSet, from: u64, count: usize, mut visit: impl FnMut(&[u8], f64)) -> Option<u64> {
    let mut rest: Vec<(u64, (&[u8], f64))> = set
        .iter()
        .map(|entry| (position_of(entry.0), entry))
        .filter(|(position, _)| *position >= from)
        .collect();
    let count = count.max(set.len().div_ceil(MAX_CALLS));
    let mut next = None;
    if rest.len() > count {
        let (_, (last, _), _) = rest.select_nth_unstable_by_key(count - 1, |(position, _)| *position);
        let last = *last;
        next = rest.iter().map(|(position, _)| *position).filter(|position| *position > last).min();
        rest.retain(|(position, _)| *position <= last);
    }
    rest.sort_unstable_by_key(|(position, _)| *position);
    rest.into_iter().for_each(|(_, (member, score))| visit(member, score));
    next
}
