//! The sorted set type: members with scores, ordered by score, then by member. The order follows from what is in it, so it
//! is equal on every replica.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::{Malformed, take};

use crate::containers::allocation::granted;
use crate::containers::cell::Cell;
use crate::containers::packed::{IN_SMALL, Packed};
use crate::containers::ranking::Ranking;
use crate::containers::scored::{self, EACH, Scored};
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::element::Element;

/// Members with scores.
#[derive(Clone, Debug)]
pub enum SortedSet {
    /// Few members, in order, found by a walk.
    Small(Packed),
    /// Many, or long ones.
    Large(Box<Ranking>),
}

impl Default for SortedSet {
    fn default() -> Self {
        SortedSet::Small(Packed::default())
    }
}

impl SortedSet {
    /// A member's score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            SortedSet::Small(packed) => {
                Some(scored::at(packed, packed.find::<EACH>(Cell::of(member))?).score)
            }
            SortedSet::Large(ranking) => ranking.score(member),
        }
    }

    /// Sets a member's score, which is not NaN; the old one.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        if let SortedSet::Small(packed) = self {
            let cell = Cell::of(member);
            let found = packed.find::<EACH>(cell).map(|at| (at, scored::at(packed, at).score));
            let len = scored::len(packed) + 1;
            match found {
                Some((_, old)) if old == score => return Some(old),
                Some((at, _)) => scored::remove(packed, at..at + 1),
                None if len <= LISTPACK_ENTRIES && packed.stays_small(len, cell.size()) => {}
                None => {
                    self.enlarge();
                    return self.set(member, score);
                }
            }
            let at = scored::count_while(packed, |other| other.is_before(member, score));
            scored::insert(packed, at, Scored { member: cell, score }, IN_SMALL);
            return found.map(|(_, old)| old);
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

    /// Gives it the large form, which it then keeps.
    pub fn enlarge(&mut self) {
        if let SortedSet::Small(_) = self {
            let mut ranking = Ranking::default();
            for (member, score) in self.iter() {
                ranking.insert(&member, score);
            }
            *self = SortedSet::Large(Box::new(ranking));
        }
    }

    /// Removes a member; its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self {
            SortedSet::Small(packed) => {
                let at = packed.find::<EACH>(Cell::of(member))?;
                let score = scored::at(packed, at).score;
                scored::remove(packed, at..at + 1);
                Some(score)
            }
            SortedSet::Large(ranking) => {
                let score = ranking.score(member)?;
                ranking.remove(member, score);
                Some(score)
            }
        }
    }

    /// Removes the members at some ranks, which must be there.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        match self {
            _ if ranks.is_empty() => {}
            SortedSet::Small(packed) => scored::remove(packed, ranks),
            SortedSet::Large(ranking) => ranking.remove_ranks(ranks),
        }
    }

    fn count_while(
        &self,
        by_score: impl Fn(f64) -> Option<bool>,
        before: impl Fn(Scored<'_>) -> bool,
    ) -> usize {
        match self {
            SortedSet::Small(packed) => scored::count_while(packed, before),
            SortedSet::Large(ranking) => ranking.count_while(by_score, before),
        }
    }

    /// How many entries come before the first whose score `before` denies; it must be true for a beginning of the order.
    pub fn count_scores(&self, before: impl Fn(f64) -> bool) -> usize {
        self.count_while(|score| Some(before(score)), |entry| before(entry.score))
    }

    /// The same by their members.
    pub fn count_members(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.count_while(|_| None, |entry| before(&entry.member.element()))
    }

    /// A member's rank.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        let by_score = |other| (other != score).then_some(other < score);
        Some(self.count_while(by_score, |other| other.is_before(member, score)))
    }

    /// The entries at some ranks, from both ends.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (Element<'_>, f64)> {
        match self {
            SortedSet::Small(packed) => Either::Left(scored::range(packed, ranks)),
            SortedSet::Large(ranking) => Either::Right(ranking.range(ranks)),
        }
        .map(Scored::entry)
    }

    /// All entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Element<'_>, f64)> {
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
            SortedSet::Small(packed) => scored::len(packed),
            SortedSet::Large(ranking) => ranking.len(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            SortedSet::Small(packed) => packed.memory(),
            SortedSet::Large(ranking) => granted(size_of::<Ranking>()) + ranking.memory(),
        }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        self.range(parts).for_each(|(member, score)| put(&member, &score.to_le_bytes()));
    }

    fn restore(&mut self, member: &[u8], mut score: &[u8]) -> Result<(), Malformed> {
        let score = f64::from_le_bytes(take(&mut score)?);
        if !score.is_nan() && self.set(member, score).is_none() { Ok(()) } else { Err(Malformed) }
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        match self {
            SortedSet::Small(packed) => packed.relocate(is_loose),
            SortedSet::Large(ranking) => {
                relocate_box(ranking, std::mem::take, is_loose);
                return ranking.relocate(from, is_loose);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::examples::{Kinds, assert_survives};

    #[test]
    fn a_full_small_set_stays_small_when_a_score_changes() {
        let mut set = SortedSet::default();
        for member in 0..LISTPACK_ENTRIES {
            set.set(format!("member:{member}").as_bytes(), 1.0);
        }
        assert_eq!(set.set(b"member:0", 2.0), Some(1.0));
        assert!(matches!(set, SortedSet::Small(_)));
        assert_eq!(set.set(b"further", 2.0), None);
        assert!(matches!(set, SortedSet::Large(_)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn it_is_sorted_and_ranks_are_right_in_either_form(
            kinds in Kinds::any(),
            steps in proptest::collection::vec((0..4u8, 0..600u16, -5..5i8), 0..1500),
        ) {
            let mut sets = [SortedSet::default(), SortedSet::Large(Box::default())];
            let mut model = Vec::<(f64, Vec<u8>)>::new();
            for (step, member, score) in steps {
                let (member, score) = (kinds.text(member), f64::from(score) / 2.0);
                let at = model.iter().position(|(_, other)| *other == member);
                let old = at.map(|at| model.remove(at).0);
                if step > 0 {
                    let at = model.partition_point(|(other, than)| (*other, than) < (score, &member));
                    model.insert(at, (score, member.clone()));
                }
                for set in &mut sets {
                    let was = if step > 0 { set.set(&member, score) } else { set.remove(&member) };
                    prop_assert_eq!(was, old);
                    prop_assert_eq!(set.rank(&member), model.iter().position(|(_, other)| *other == member));
                    prop_assert_eq!(set.count_scores(|other| other <= score), model.partition_point(|(other, _)| *other <= score));
                }
            }
            for set in &mut sets {
                let all = || model.iter().map(|(score, member)| (Element::from(&member[..]), *score));
                prop_assert!(set.iter().eq(all()));
                prop_assert!(set.iter().rev().eq(all().rev()));
                for at in (0..model.len()).step_by(7) {
                    prop_assert!(set.range(at..model.len().min(at + 200)).eq(all().skip(at).take(200)));
                    prop_assert!(set.range(at..at).eq([]));
                }
                prop_assert_eq!(set.len(), model.len());
                assert_survives(set);
                for (nth, (score, member)) in model.iter().step_by(2).chain(model.iter().skip(1).step_by(2)).enumerate() {
                    prop_assert_eq!((set.remove(member), set.len()), (Some(*score), model.len() - nth - 1));
                }
                prop_assert!(set.memory() < 1024, "{}", set.memory());
            }
        }
    }
}
