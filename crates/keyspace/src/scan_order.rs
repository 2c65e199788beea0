//! The order in which unordered things are scanned: that of a hash of their names.
//!
//! A name keeps its position however its table grows or shrinks, so a cursor that is a position passes over nothing that stays.
//! Names with equal positions are returned together.

/// Bits of [`position_of`].
pub const POSITION_BITS: u32 = 48;

/// FNV-1a, mixed and cut to 48 bits. Part of what a cursor means, so it must be the same in every build.
pub fn position_of(name: &[u8]) -> u64 {
    let hash = name.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed >> (u64::BITS - POSITION_BITS)
}

/// The first `count` things from a position on, unsorted, and the position of the next thing. They are more than `count` only if
/// all share one position.
///
/// `stretch` adds the things from a position up to a later one, which it returns; `None` is the end. Where stretches end does not
/// show in the result.
pub(crate) fn page<T>(
    from: u32,
    count: usize,
    mut stretch: impl FnMut(u32, &mut Vec<(u32, T)>) -> Option<u32>,
) -> (Vec<(u32, T)>, Option<u32>) {
    let (mut found, mut rest) = (Vec::new(), Some(from));
    let mut is_enough = false;
    while !is_enough && let Some(from) = rest {
        rest = stretch(from, &mut found);
        is_enough = found.len() > count && found.iter().any(|(position, _)| *position != found[0].0);
    }
    if !is_enough {
        return (found, None);
    }
    let beyond = found.select_nth_unstable_by_key(count, |(position, _)| *position).1.0;
    let positions = || found.iter().map(|(position, _)| *position);
    let next = if positions().any(|position| position < beyond) {
        Some(beyond)
    } else {
        positions().filter(|position| *position > beyond).min()
    };
    found.retain(|(position, _)| Some(*position) < next);
    (found, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_never_change() {
        assert_eq!(position_of(b""), 146_719_880_041_931);
        assert!(position_of(b"a rather long key, longer than most of them") < 1 << POSITION_BITS);
    }

    #[test]
    fn a_page_keeps_ties_together_wherever_stretches_end() {
        let all = [1, 4, 4, 4, 5, 7, 7, 9, 9, 9];
        for width in 1..12 {
            let paged = |from, count| {
                let (found, next) = page(from, count, |from, found| {
                    let within = all.iter().filter(|position| (from..from + width).contains(position));
                    found.extend(within.map(|position| (*position, ())));
                    Some(from + width).filter(|end| *end < 20)
                });
                (found.len(), next)
            };
            let pages = [paged(0, 2), paged(4, 2), paged(4, 4), paged(5, 2), paged(9, 2), paged(0, 10)];
            assert_eq!(
                pages,
                [(1, Some(4)), (3, Some(5)), (4, Some(7)), (1, Some(7)), (3, None), (10, None)]
            );
        }
    }
}
