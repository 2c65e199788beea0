//! ZSCAN of a large set as scripts see it in log entries before version 5: each call reads all members.
//!
//! Which sets are large followed there from how they lay in memory, and a set that had once been large stayed so. Those entries are
//! applied with the limits of that layout, whatever today's is.

use slotcast_keyspace::scan_order::position_of;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::sorted_set::SortedSet;

/// A set is scanned in at most this many calls, so a call may return more than COUNT asks for.
const MAX_CALLS: usize = 64;

/// Members and bytes of a set that is not large.
const SMALL_MEMBERS: usize = 128;
const SMALL_BYTES: usize = 4096;

/// The bytes that a member counts for.
fn bytes_of(member: &[u8], score: f64) -> usize {
    let is_tiny = score as u8 <= 247 && f64::from(score as u8).to_bits() == score.to_bits();
    let of_score = if is_tiny { 1 } else { 9 - score.to_bits().trailing_zeros() as usize / 8 };
    let len = of_score + member.len();
    len + if len < 255 { 2 } else { 10 }
}

fn bytes_of_all(set: &SortedSet) -> usize {
    set.iter().map(|(member, score)| bytes_of(&member, score)).sum()
}

/// Whether a set is large.
pub fn is_large(set: &SortedSet) -> bool {
    matches!(set, SortedSet::Large(_)) || bytes_of_all(set) > SMALL_BYTES
}

/// Makes a set large that has no room for a further member like this one, even if that only gets another score.
pub fn before_setting(set: &mut SortedSet, member: &[u8], score: f64) {
    let SortedSet::Small(_) = set else { return };
    let is_full = set.len() >= SMALL_MEMBERS || bytes_of_all(set) + bytes_of(member, score) > SMALL_BYTES;
    if is_full && set.score(member) != Some(score) {
        set.enlarge();
    }
}

/// Visits members from a position on, `count` of them or as many as [`MAX_CALLS`] demands; the position to go on from, unless
/// that was all.
pub fn scan(set: &SortedSet, from: u64, count: usize, mut visit: impl FnMut(&[u8], f64)) -> Option<u64> {
    let mut rest: Vec<(u64, (Element<'_>, f64))> = set
        .iter()
        .map(|entry| (position_of(&entry.0), entry))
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
    rest.into_iter().for_each(|(_, (member, score))| visit(&member, score));
    next
}
