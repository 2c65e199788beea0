//! The set type: members in the order they were added (a removal moves the last one into the gap). The order is part of the
//! state, equal on every replica, so a random choice by position is too.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::Malformed;
use slotcast_wire::number::parse_i64;

use crate::containers::packed::{Packed, same};
use crate::containers::table::Table;
use crate::containers::text::Text;
use crate::types::collection::Collection;

/// A set of byte strings.
#[derive(Clone, Debug)]
pub enum Set {
    /// Few members, found by a walk.
    Small(Packed),
    /// Many, or long ones.
    Large(Box<Table<Text>>),
}

impl Default for Set {
    fn default() -> Self {
        Set::Small(Packed::default())
    }
}

impl Set {
    /// Where a member is.
    fn position(&self, member: &[u8]) -> Option<usize> {
        match self {
            Set::Small(packed) => packed.iter().position(|other| same(other, member)),
            Set::Large(table) => table.find(member),
        }
    }

    /// Whether it holds a member.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.position(member).is_some()
    }

    /// Adds a member; true if it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        if self.contains(member) {
            return false;
        }
        match self {
            Set::Small(packed) if packed.takes([member.len()]) => packed.push(member),
            Set::Small(packed) => {
                let mut table = Table::default();
                packed.iter().chain([member]).for_each(|member| table.push(member.into()));
                *self = Set::Large(Box::new(table));
            }
            Set::Large(table) => table.push(member.into()),
        }
        true
    }

    /// Removes a member; true if it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.position(member).map(|position| self.remove_at(position)).is_some()
    }

    /// Removes the member at a position, which must be there.
    pub fn remove_at(&mut self, position: usize) {
        match self {
            Set::Small(packed) => packed.swap_remove(position, 1),
            Set::Large(table) => _ = table.remove(position),
        }
    }

    /// The member at a position.
    pub fn at(&self, position: usize) -> Option<&[u8]> {
        match self {
            Set::Small(packed) => packed.get(position),
            Set::Large(table) => table.get(position).map(Text::bytes),
        }
    }

    /// The members in their order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        match self {
            Set::Small(packed) => Either::Left(packed.iter()),
            Set::Large(table) => Either::Right(table.iter().map(Text::bytes)),
        }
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
        let integers = self.len() <= INTSET_ENTRIES && self.iter().all(|member| parse_i64(member).is_some());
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
            Set::Small(packed) => packed.len(),
            Set::Large(table) => table.len(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Set::Small(packed) => packed.memory(),
            Set::Large(table) => size_of::<Table<Text>>() + table.memory(),
        }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        match self {
            Set::Small(packed) => {
                packed.iter().skip(parts.start).take(parts.len()).for_each(|member| put(member, b""))
            }
            Set::Large(table) => {
                parts.filter_map(|position| table.get(position)).for_each(|member| put(member.bytes(), b""));
            }
        }
    }

    fn restore(&mut self, member: &[u8], _: &[u8]) -> Result<(), Malformed> {
        if self.add(member) { Ok(()) } else { Err(Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_follows_from_what_happened_in_either_form(steps in proptest::collection::vec((any::<bool>(), 0..40u16), 0..400), length in 0..60usize) {
            let text = |n: u16| format!("{n:0length$}").into_bytes();
            let (mut set, mut model) = (Set::default(), Vec::<Vec<u8>>::new());
            let mut large = Set::Large(Box::default());
            for (add, n) in steps {
                let member = text(n);
                let at = model.iter().position(|other| *other == member);
                prop_assert_eq!(set.contains(&member), at.is_some());
                if add {
                    prop_assert_eq!((set.add(&member), large.add(&member)), (at.is_none(), at.is_none()));
                    if at.is_none() {
                        model.push(member);
                    }
                } else {
                    prop_assert_eq!((set.remove(&member), large.remove(&member)), (at.is_some(), at.is_some()));
                    at.map(|at| model.swap_remove(at));
                }
                prop_assert!(set.iter().eq(model.iter().map(Vec::as_slice)));
                prop_assert!(large.iter().eq(model.iter().map(Vec::as_slice)));
            }
            prop_assert_eq!(set.len(), model.len());
        }
    }

    #[test]
    fn a_large_set_finds_all_and_gives_memory_back() {
        let mut set = Set::default();
        (0..100_000u32).for_each(|n| assert!(set.add(n.to_string().as_bytes())));
        assert!((0..100_000u32).all(|n| set.contains(n.to_string().as_bytes())));
        assert!(set.memory() < 6_000_000, "{}", set.memory());
        (0..100_000u32).rev().step_by(2).for_each(|n| assert!(set.remove(n.to_string().as_bytes())));
        (0..100_000u32).for_each(|n| assert_eq!(set.contains(n.to_string().as_bytes()), n % 2 == 0));
    }
}
