//! Members with scores as rows of a [`Packed`], in order: a small sorted set, or a block of a large one.
//!
//! A score's cell is a number if the score is whole, the thousandths in fewer than eight bytes if those tell it exactly, and
//! otherwise the eight bytes of the float.

use std::cmp::Ordering;
use std::ops::Range;

use crate::containers::cell::{Cell, read_number, width_of};
use crate::containers::packed::Packed;
use crate::types::element::Element;

/// Cells of a row: the member and its score.
pub const EACH: usize = 2;
const FLOAT: usize = size_of::<f64>();
const THOUSAND: f64 = 1000.0;

/// A member and its score.
#[derive(Clone, Copy, Debug)]
pub struct Scored<'a> {
    /// The member.
    pub member: Cell<'a>,
    /// Never NaN.
    pub score: f64,
}

impl<'a> Scored<'a> {
    #[inline]
    fn read([member, score]: [Cell<'a>; EACH]) -> Self {
        let score = match (score.number(), score.bytes().first_chunk()) {
            (Some(whole), _) => whole as f64,
            (None, Some(float)) => f64::from_le_bytes(*float),
            (None, None) => read_number(score.bytes()) as f64 / THOUSAND,
        };
        Scored { member, score }
    }

    /// As a client sees it.
    #[inline]
    pub fn entry(self) -> (Element<'a>, f64) {
        (self.member.element(), self.score)
    }

    /// Whether it comes before another member. The order is by score, then by the member's text; -0 is 0.
    #[inline]
    pub fn is_before(self, member: &[u8], score: f64) -> bool {
        match self.score.partial_cmp(&score) {
            Some(Ordering::Less) => true,
            Some(Ordering::Greater) => false,
            _ => *self.member.element() < *member,
        }
    }
}

/// Number of rows.
pub fn len(packed: &Packed) -> usize {
    packed.len() / EACH
}

/// The row at a position, which must be there.
#[inline]
pub fn at(packed: &Packed, position: usize) -> Scored<'_> {
    Scored::read(packed.iter_from(position * EACH).row())
}

/// The rows at some positions.
#[inline]
pub fn range(packed: &Packed, positions: Range<usize>) -> impl DoubleEndedIterator<Item = Scored<'_>> {
    packed.range(positions.start * EACH..positions.end * EACH).rows().map(Scored::read)
}

/// How many rows come before the first that `before` denies; it must be true for a beginning of the order.
#[inline]
pub fn count_while(packed: &Packed, before: impl Fn(Scored<'_>) -> bool) -> usize {
    let mut open = 0..len(packed);
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        if before(at(packed, middle)) {
            open.start = middle + 1;
        } else {
            open.end = middle;
        }
    }
    open.start
}

/// Puts a row before the one at a position. `longest`: see [`Packed::splice`].
pub fn insert(packed: &mut Packed, position: usize, Scored { member, score }: Scored<'_>, longest: usize) {
    let tells = |value: f64| value.to_bits() == score.to_bits();
    let whole = score as i64;
    let thousandths = (score * THOUSAND + 0.5_f64.copysign(score)) as i64;
    let short = thousandths.to_le_bytes();
    let float = score.to_le_bytes();
    let score = if tells(whole as f64) {
        Cell::Number(whole)
    } else if width_of(thousandths) < FLOAT && tells(thousandths as f64 / THOUSAND) {
        Cell::Bytes(&short[..width_of(thousandths)])
    } else {
        Cell::Bytes(&float)
    };
    packed.splice(position * EACH..position * EACH, &[member, score], longest);
}

/// Takes the rows at some positions out.
pub fn remove(packed: &mut Packed, positions: Range<usize>) {
    packed.remove(positions.start * EACH..positions.end * EACH);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::containers::packed::SHORT;

    /// The bytes that a score takes, which has come back exactly.
    fn kept(score: f64) -> usize {
        let mut packed = Packed::default();
        insert(&mut packed, 0, Scored { member: Cell::default(), score }, SHORT);
        assert_eq!(at(&packed, 0).score.to_bits(), score.to_bits(), "{score}");
        packed.size() - EACH
    }

    #[test]
    fn usual_scores_take_few_bytes() {
        assert_eq!([0.0, -1.0, 1000.0, 1.7e9, 1.7e12].map(kept), [1, 1, 2, 4, 6]);
        assert_eq!([0.1, -4.5, 19.99, 1_700_000_000.123].map(kept), [1, 2, 2, 6]);
        let rare = [-0.0, 1e300, 1e-5, f64::from_bits(1), f64::INFINITY, f64::NEG_INFINITY, i64::MAX as f64];
        assert_eq!(rare.map(kept), [FLOAT; 7]);
    }

    proptest! {
        #[test]
        fn any_score_is_kept_exactly(bits: u64, whole: i64, shift in 0..64u32) {
            let scores = [f64::from_bits(bits), (whole >> shift) as f64, (whole >> shift) as f64 / 1000.0];
            prop_assert!(scores.into_iter().filter(|score| !score.is_nan()).all(|score| kept(score) <= FLOAT));
        }
    }
}
