//! An order in which unordered things are scanned: that of a fixed hash of their names. So a position means the same on every
//! node, however the table has grown meanwhile. What is there throughout is returned at least once; what ties is returned
//! together.

/// Bits of a position.
pub const POSITION_BITS: u32 = 48;
/// All positions lie below.
pub const POSITIONS: u64 = 1 << POSITION_BITS;

/// Very many things (a slot of keys with one hash tag, a large sorted set) are scanned in at most this many calls, because
/// each call looks at all of them: such a call returns more than COUNT asks for.
pub const MAX_CALLS: usize = 64;

/// Visits things from a position on, `count` of them or as many as [`MAX_CALLS`] demands; how many, and the position to go
/// on from unless that was all.
pub fn scan_some<T>(
    things: impl Iterator<Item = T>,
    name: impl Fn(&T) -> &[u8],
    from: u64,
    count: usize,
    visit: impl FnMut(&T),
) -> (usize, Option<u64>) {
    let mut total = 0usize;
    let mut rest: Vec<(u64, T)> = things
        .inspect(|_| total += 1)
        .map(|thing| (position_of(name(&thing)), thing))
        .filter(|(position, _)| *position >= from)
        .collect();
    let count = count.max(total.div_ceil(MAX_CALLS));
    let mut next = None;
    if rest.len() > count {
        let (_, (last, _), _) = rest.select_nth_unstable_by_key(count - 1, |(position, _)| *position);
        let last = *last;
        next = rest.iter().map(|(position, _)| *position).filter(|position| *position > last).min();
        rest.retain(|(position, _)| *position <= last);
    }
    rest.sort_unstable_by_key(|(position, _)| *position);
    rest.iter().map(|(_, thing)| thing).for_each(visit);
    (rest.len(), next)
}

/// FNV-1a, mixed and cut to 48 bits. Part of what a cursor means, so it must be the same in every build.
fn position_of(name: &[u8]) -> u64 {
    let hash = name.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed >> (u64::BITS - POSITION_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_never_change() {
        assert_eq!(position_of(b""), 146_719_880_041_931);
        assert!(position_of(b"a rather long key, longer than most of them") < POSITIONS);
    }
}
