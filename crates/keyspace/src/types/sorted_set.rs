//! The sorted set type: members with scores, ordered by score, then by member. The order follows from what is in it, so it
//! is equal on every replica.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::{Malformed, take};

use crate::containers::packed::{Packed, same};
use crate::containers::ranking::{Ranking, compare};
use crate::types::collection::Collection;

/// Members with scores.
#[derive(Clone, Debug)]
pub enum SortedSet {
    /// Few members, in order, found by a walk: each element is a score and the member.
    Small(Packed),
    /// Many, or long ones.
    Large(Box<Ranking>),
}

impl Default for SortedSet {
    fn default() -> Self {
        SortedSet::Small(Packed::default())
    }
}

/// The largest score that is one byte in front of its member. A greater byte says how many of a float's bytes follow, the highest
/// first; the others are 0, as most are in whole numbers.
const ONE_BYTE: u8 = 247;

/// A score as it stands in front of its member: bytes, and how many of them.
fn short(score: f64) -> ([u8; 9], usize) {
    let mut bytes = [0; 9];
    if f64::from(score as u8).to_bits() == score.to_bits() && score as u8 <= ONE_BYTE {
        bytes[0] = score as u8;
        return (bytes, 1);
    }
    let count = 8 - score.to_bits().trailing_zeros() as usize / 8;
    bytes[0] = ONE_BYTE + count as u8;
    bytes[1..].copy_from_slice(&score.to_bits().to_be_bytes());
    (bytes, 1 + count)
}

/// The bytes that follow the first of a score, and the member.
fn parts(element: &[u8]) -> (u8, &[u8], &[u8]) {
    let (first, rest) = element.split_first().unwrap_or((&0, b""));
    let (score, member) = rest.split_at(first.saturating_sub(ONE_BYTE).into());
    (*first, score, member)
}

fn entry(element: &[u8]) -> (&[u8], f64) {
    let (first, score, member) = parts(element);
    if score.is_empty() {
        return (member, first.into());
    }
    let bits = score.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    (member, f64::from_bits(bits << (64 - 8 * score.len())))
}

/// Sets a score, which `bytes` are the short form of; the old one.
fn set_packed(packed: &mut Packed, member: &[u8], score: f64, bytes: &[u8]) -> Option<f64> {
    // In one walk: where the member is, and how many others come before it from now on.
    let (mut found, mut before) = (None, 0);
    for (at, (other, than)) in packed.iter().map(entry).enumerate() {
        if same(other, member) {
            found = Some((at, than));
        } else if compare((than, other), (score, member)).is_lt() {
            before += 1;
        } else if found.is_some() {
            break;
        }
    }
    match found {
        Some((_, old)) if old == score => return Some(old),
        Some((at, _)) => packed.remove(at),
        None => {}
    }
    packed.insert(before, &[bytes, member]);
    found.map(|(_, old)| old)
}

impl SortedSet {
    /// A member's score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            SortedSet::Small(packed) => {
                packed.iter().find(|element| same(parts(element).2, member)).map(|element| entry(element).1)
            }
            SortedSet::Large(ranking) => ranking.score(member),
        }
    }

    /// Sets a member's score, which is not NaN; the old one.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        if let SortedSet::Small(packed) = self {
            let (bytes, count) = short(score);
            if packed.takes([count + member.len()]) {
                return set_packed(packed, member, score, &bytes[..count]);
            }
            if packed.iter().map(entry).any(|known| known == (member, score)) {
                return Some(score);
            }
            let mut ranking = Ranking::default();
            packed.iter().map(entry).for_each(|(member, score)| ranking.insert(member, score));
            *self = SortedSet::Large(Box::new(ranking));
        }
        let SortedSet::Large(ranking) = self else { return None };
        let old = ranking.score(member);
        if old == Some(score) {
            return old;
        }
        if let Some(old) = old {
            ranking.remove(member, old);
        }
        ranking.insert(member, score);
        old
    }

    /// Removes a member; its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self {
            SortedSet::Small(packed) => {
                let found = packed.iter().enumerate().find(|(_, element)| same(parts(element).2, member));
                let (at, score) = found.map(|(at, element)| (at, entry(element).1))?;
                packed.remove(at);
                Some(score)
            }
            SortedSet::Large(ranking) => {
                let score = ranking.score(member)?;
                ranking.remove(member, score);
                Some(score)
            }
        }
    }

    /// How many entries come before the first that `before` denies; it must be true for a beginning of the order.
    pub fn count_while(&self, before: impl Fn(f64, &[u8]) -> bool) -> usize {
        match self {
            SortedSet::Small(packed) => {
                packed.iter().map(entry).take_while(|(member, score)| before(*score, member)).count()
            }
            SortedSet::Large(ranking) => ranking.count_while(before),
        }
    }

    /// A member's rank.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.count_while(|other, than| compare((other, than), (score, member)).is_lt()))
    }

    /// The entries at some ranks, from both ends.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        match self {
            SortedSet::Small(packed) => {
                Either::Left(packed.iter().skip(ranks.start).take(ranks.len()).map(entry))
            }
            SortedSet::Large(ranking) => Either::Right(ranking.range(ranks)),
        }
    }

    /// All entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        self.range(0..self.len())
    }
}

/// Redis's limits of its compact encoding (its defaults).
const LISTPACK_ENTRIES: usize = 128;
const LISTPACK_VALUE: usize = 64;

impl Collection for SortedSet {
    fn type_name(&self) -> &'static str {
        "zset"
    }

    fn encoding(&self) -> &'static str {
        let small =
            self.len() <= LISTPACK_ENTRIES && self.iter().all(|(member, _)| member.len() <= LISTPACK_VALUE);
        if small { "listpack" } else { "skiplist" }
    }

    fn len(&self) -> usize {
        match self {
            SortedSet::Small(packed) => packed.len(),
            SortedSet::Large(ranking) => ranking.len(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            SortedSet::Small(packed) => packed.memory(),
            SortedSet::Large(ranking) => size_of::<Ranking>() + ranking.memory(),
        }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        self.range(parts).for_each(|(member, score)| put(member, &score.to_le_bytes()));
    }

    fn restore(&mut self, member: &[u8], mut score: &[u8]) -> Result<(), Malformed> {
        let score = f64::from_le_bytes(take(&mut score)?);
        if !score.is_nan() && self.set(member, score).is_none() { Ok(()) } else { Err(Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_score_is_kept_exactly_in_few_bytes() {
        let exact = |score: f64| {
            let (bytes, count) = short(score);
            let element = [&bytes[..count], b"member"].concat();
            let (member, kept) = entry(&element);
            assert!(member == b"member" && kept.to_bits() == score.to_bits(), "{score}");
            count
        };
        assert!(
            [0.0, 1.0, 247.0].map(exact) == [1; 3]
                && [-0.0, 248.0, -1.0].iter().all(|score| exact(*score) <= 3)
        );
        let others = [
            0.1,
            1e300,
            f64::MIN_POSITIVE,
            f64::from_bits(1),
            f64::INFINITY,
            f64::NEG_INFINITY,
            1_700_000_000.0,
        ];
        assert!(others.iter().all(|score| exact(*score) <= 9));
    }

    #[test]
    fn a_score_that_stays_changes_nothing_in_a_full_small_set() {
        let mut set = SortedSet::default();
        let is_small = |set: &SortedSet| matches!(set, SortedSet::Small(_));
        let last = (0..).find(|n: &u32| {
            let before = set.clone();
            set.set(&n.to_be_bytes(), 1.0);
            if !is_small(&set) {
                set = before;
            }
            set.score(&n.to_be_bytes()).is_none()
        });
        assert!(last.is_some_and(|last| last > 1));
        assert_eq!((set.set(&0_u32.to_be_bytes(), 1.0), is_small(&set)), (Some(1.0), true));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn it_is_sorted_and_ranks_are_right_in_either_form(steps in proptest::collection::vec((0..4u8, 0..600u16, -5..5i8), 0..1500)) {
            let mut sets = [SortedSet::default(), SortedSet::Large(Box::default())];
            let mut model = Vec::<(f64, Vec<u8>)>::new();
            for (step, member, score) in steps {
                let (member, score) = (member.to_string().into_bytes(), f64::from(score) / 2.0);
                let at = model.iter().position(|(_, other)| *other == member);
                let old = at.map(|at| model.remove(at).0);
                if step > 0 {
                    let at = model.partition_point(|(other, than)| compare((*other, than), (score, &member)).is_lt());
                    model.insert(at, (score, member.clone()));
                }
                for set in &mut sets {
                    let was = if step > 0 { set.set(&member, score) } else { set.remove(&member) };
                    prop_assert_eq!(was, old);
                    prop_assert_eq!(set.rank(&member), model.iter().position(|(_, other)| *other == member));
                }
            }
            for set in &sets {
                let all = || model.iter().map(|(score, member)| (&member[..], *score));
                prop_assert!(set.iter().eq(all()));
                prop_assert!(set.iter().rev().eq(all().rev()));
                for at in (0..model.len()).step_by(7) {
                    prop_assert!(set.range(at..model.len().min(at + 200)).eq(all().skip(at).take(200)));
                    prop_assert!(set.range(at..at).eq([]));
                }
                prop_assert_eq!(set.len(), model.len());
            }
        }
    }
}
