//! Fields and their values, in the order they were inserted (a removal moves the last field into the gap). The order is
//! part of the state, equal on every replica, so a random choice by position is too.
//!
//! That fields may have deadlines isn't known here.

use either::Either;

use crate::containers::packed::{Packed, same};
use crate::containers::table::Table;
use crate::containers::text::Text;

/// A map of fields to values.
#[derive(Clone, Debug)]
pub enum Fields {
    /// Few fields, found by a walk: field, value, field, value …
    Small(Packed),
    /// Many, or long values.
    Large(Box<Table<(Text, Text)>>),
}

impl Default for Fields {
    fn default() -> Self {
        Fields::Small(Packed::default())
    }
}

/// Fields and values.
fn pairs(packed: &Packed) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    let mut elements = packed.iter();
    (0..packed.len() / 2)
        .map(move |_| (elements.next().unwrap_or_default(), elements.next().unwrap_or_default()))
}

fn pair((field, value): &(Text, Text)) -> (&[u8], &[u8]) {
    (field.bytes(), value.bytes())
}

impl Fields {
    /// How many there are.
    pub fn len(&self) -> usize {
        match self {
            Fields::Small(packed) => packed.len() / 2,
            Fields::Large(table) => table.len(),
        }
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        match self {
            Fields::Small(packed) => packed.memory(),
            Fields::Large(table) => size_of::<Table<(Text, Text)>>() + table.memory(),
        }
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self {
            Fields::Small(packed) => {
                pairs(packed).find(|(other, _)| same(other, field)).map(|(_, value)| value)
            }
            Fields::Large(table) => table.get(table.find(field)?).map(|(_, value)| value.bytes()),
        }
    }

    /// Sets a field; true if it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if let Fields::Small(packed) = self {
            if packed.takes([field.len(), value.len()]) {
                let found = pairs(packed).position(|(other, _)| same(other, field));
                match found {
                    Some(at) => packed.replace(2 * at + 1, value),
                    None => [field, value].into_iter().for_each(|element| packed.push(element)),
                }
                return found.is_none();
            }
            let mut table = Table::default();
            pairs(packed).for_each(|(field, value)| table.push((field.into(), value.into())));
            *self = Fields::Large(Box::new(table));
        }
        let Fields::Large(table) = self else { return false };
        let found = table.find(field);
        match found {
            Some(at) => table.replace(at, (field.into(), value.into())),
            None => table.push((field.into(), value.into())),
        }
        found.is_none()
    }

    /// Removes a field; true if it was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            Fields::Small(packed) => {
                let found = pairs(packed).position(|(other, _)| same(other, field));
                found.map(|at| packed.swap_remove(2 * at, 2)).is_some()
            }
            Fields::Large(table) => table.find(field).map(|at| table.remove(at)).is_some(),
        }
    }

    /// Fields and values in their order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        match self {
            Fields::Small(packed) => Either::Left(pairs(packed)),
            Fields::Large(table) => Either::Right(table.iter().map(pair)),
        }
    }

    /// The field at a position of the order.
    pub fn at(&self, position: usize) -> Option<(&[u8], &[u8])> {
        match self {
            Fields::Small(packed) => Some((packed.get(2 * position)?, packed.get(2 * position + 1)?)),
            Fields::Large(table) => table.get(position).map(pair),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_follows_from_what_happened_in_either_form(steps in proptest::collection::vec((any::<bool>(), 0..30u8, 0..300usize), 0..200)) {
            let mut hashes = [Fields::default(), Fields::Large(Box::default())];
            let mut model = Vec::<(Vec<u8>, Vec<u8>)>::new();
            for (set, field, length) in steps {
                let (field, value) = (vec![field], vec![b'v'; length]);
                let at = model.iter().position(|(other, _)| *other == field);
                for hash in &mut hashes {
                    prop_assert_eq!(hash.get(&field), at.map(|at| &model[at].1[..]));
                    let did = if set { hash.set(&field, &value) } else { hash.remove(&field) };
                    prop_assert_eq!(did, at.is_none() == set);
                }
                match (set, at) {
                    (true, Some(at)) => model[at].1 = value,
                    (true, None) => model.push((field, value)),
                    (false, at) => _ = at.map(|at| model.swap_remove(at)),
                }
                for hash in &hashes {
                    prop_assert!(hash.iter().eq(model.iter().map(|(field, value)| (&field[..], &value[..]))));
                    prop_assert!((0..=model.len()).all(|at| hash.at(at) == hash.iter().nth(at)));
                }
            }
        }
    }
}
