//! The set type: members in the order they were added (a removal moves the last one into the gap). The order is part of the
//! state, equal on every replica, so a random choice by position is too.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::Malformed;

use crate::containers::allocation::granted;
use crate::containers::cell::Cell;
use crate::containers::numbers::Numbers;
use crate::containers::packed::{IN_SMALL, Packed};
use crate::containers::table::Table;
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::element::Element;

/// A set of byte strings.
#[derive(Clone, Debug)]
pub enum Set {
    /// Some hundred whole numbers at most.
    Numbers(Numbers),
    /// Few members, found by a walk.
    Small(Packed),
    /// Many, or long ones.
    Large(Box<Table<1>>),
}

impl Default for Set {
    fn default() -> Self {
        Set::Numbers(Numbers::default())
    }
}

impl Set {
    /// Where a member is.
    fn position(&self, member: Cell<'_>) -> Option<usize> {
        match self {
            Set::Numbers(numbers) => numbers.find(member.number()?),
            Set::Small(packed) => packed.find::<1>(member),
            Set::Large(table) => table.find(member).map(|(position, _)| position),
        }
    }

    /// Whether it holds a member.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.position(Cell::of(member)).is_some()
    }

    /// Adds a member; true if it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let member = Cell::of(member);
        let is_new = self.position(member).is_none();
        if is_new {
            self.push(member);
        }
        is_new
    }

    /// Appends a member that is not there yet. A form that does not take it gives way to the next.
    fn push(&mut self, member: Cell<'_>) {
        let len = self.len();
        let mut next = match (&mut *self, member) {
            (Set::Numbers(numbers), Cell::Number(number)) if len < INTSET_ENTRIES => {
                return numbers.push(number);
            }
            (Set::Small(packed), _)
                if len < LISTPACK_ENTRIES && packed.stays_small(len + 1, member.size()) =>
            {
                return packed.splice(len..len, &[member], IN_SMALL);
            }
            (Set::Large(table), _) => return table.push([member]),
            (Set::Numbers(_), _) if len < LISTPACK_ENTRIES => Set::Small(Packed::default()),
            _ => Set::Large(Box::default()),
        };
        for member in self.cells_from(0).chain([member]) {
            next.push(member);
        }
        *self = next;
    }

    /// Removes a member; true if it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let member = Cell::of(member);
        if let Set::Large(table) = self {
            table.prefetch_removal(member);
        }
        self.position(member).map(|position| self.remove_at(position)).is_some()
    }

    /// Removes the member at a position, which must be there.
    pub fn remove_at(&mut self, position: usize) {
        match self {
            Set::Numbers(numbers) => numbers.swap_remove(position),
            Set::Small(packed) => packed.swap_remove::<1>(position),
            Set::Large(table) => table.swap_remove(position),
        }
    }

    /// The member at a position.
    pub fn at(&self, position: usize) -> Option<Element<'_>> {
        let member = match self {
            Set::Numbers(numbers) => numbers.iter_from(position).next().map(Cell::Number),
            Set::Small(packed) => packed.get(position),
            Set::Large(table) => (position < table.len()).then(|| table.key(position as u32)),
        };
        member.map(Cell::element)
    }

    fn cells_from(&self, position: usize) -> impl Iterator<Item = Cell<'_>> + Clone {
        match self {
            Set::Numbers(numbers) => Either::Left(numbers.iter_from(position).map(Cell::Number)),
            Set::Small(packed) => Either::Right(Either::Left(packed.iter_from(position))),
            Set::Large(table) => {
                Either::Right(Either::Right(table.iter_from(position).map(|[member]| member)))
            }
        }
    }

    /// The members in their order.
    pub fn iter(&self) -> impl Iterator<Item = Element<'_>> + Clone {
        self.iter_from(0)
    }

    /// The same from a position on.
    pub fn iter_from(&self, position: usize) -> impl Iterator<Item = Element<'_>> + Clone {
        self.cells_from(position).map(Cell::element)
    }
}

/// Members of a set of integers that Redis keeps in a compact form (its default).
const INTSET_ENTRIES: usize = 512;
/// The limits of its compact form for other members.
const LISTPACK_ENTRIES: usize = 128;
const LISTPACK_VALUE: usize = 64;

impl Collection for Set {
    fn type_name(&self) -> &'static str {
        "set"
    }

    fn encoding(&self) -> &'static str {
        let integers =
            self.len() <= INTSET_ENTRIES && self.cells_from(0).all(|member| member.number().is_some());
        let small =
            self.len() <= LISTPACK_ENTRIES && self.iter().all(|member| member.len() <= LISTPACK_VALUE);
        match (integers, small) {
            (true, _) => "intset",
            (_, true) => "listpack",
            _ => "hashtable",
        }
    }

    fn len(&self) -> usize {
        match self {
            Set::Numbers(numbers) => numbers.len(),
            Set::Small(packed) => packed.len(),
            Set::Large(table) => table.len(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Set::Numbers(Numbers(packed)) | Set::Small(packed) => packed.memory(),
            Set::Large(table) => granted(size_of::<Table<1>>()) + table.memory(),
        }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        for member in self.iter_from(parts.start).take(parts.len()) {
            put(&member, b"");
        }
    }

    fn restore(&mut self, member: &[u8], _: &[u8]) -> Result<(), Malformed> {
        if self.add(member) { Ok(()) } else { Err(Malformed) }
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        match self {
            Set::Numbers(Numbers(packed)) | Set::Small(packed) => packed.relocate(is_loose),
            Set::Large(table) => {
                relocate_box(table, std::mem::take, is_loose);
                return table.relocate(from, is_loose);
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

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn order_follows_from_what_happened_in_every_form(
            kinds in Kinds::any(),
            steps in proptest::collection::vec((0..5u8, 0..1200u16), 0..1500),
        ) {
            let mut sets = [Set::default(), Set::Small(Packed::default()), Set::Large(Box::default())];
            let mut model = Vec::<Vec<u8>>::new();
            for (step, n) in steps {
                let member = kinds.text(n);
                let at = model.iter().position(|other| *other == member);
                if step == 0 {
                    at.map(|at| model.swap_remove(at));
                } else if at.is_none() {
                    model.push(member.clone());
                }
                for set in &mut sets {
                    prop_assert_eq!(set.contains(&member), at.is_some());
                    let did = if step == 0 { set.remove(&member) } else { set.add(&member) };
                    prop_assert_eq!(did, at.is_some() == (step == 0));
                    let at = at.unwrap_or(usize::from(n));
                    prop_assert_eq!(set.at(at), model.get(at).map(|member| Element::from(&member[..])));
                }
            }
            prop_assert!(sets.iter().all(|set| set.encoding() == sets[0].encoding()));
            for set in &mut sets {
                prop_assert!(set.iter().eq(&model) && set.len() == model.len());
                assert_survives(set);
                prop_assert!(model.iter().all(|member| set.remove(member)));
                prop_assert!(set.is_empty() && set.memory() < 1024, "{}", set.memory());
            }
        }
    }

    #[test]
    fn a_large_set_finds_all_and_gives_memory_back() {
        let mut set = Set::default();
        (0..100_000u32).for_each(|n| assert!(set.add(n.to_string().as_bytes())));
        assert!((0..100_000u32).all(|n| set.contains(n.to_string().as_bytes())));
        assert!(set.memory() < 1_600_000, "{}", set.memory());
        let goes = |n: &u32| !n.is_multiple_of(20);
        (0..100_000u32).rev().filter(goes).for_each(|n| assert!(set.remove(n.to_string().as_bytes())));
        (0..100_000u32).for_each(|n| assert_eq!(set.contains(n.to_string().as_bytes()), !goes(&n)));
        assert!(set.memory() < 200_000, "{}", set.memory());
    }
}
