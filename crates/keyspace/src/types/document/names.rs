//! The index of a large object: its members' positions by their names.

use std::collections::BTreeMap;

use crate::containers::index::{Index, Spot};
use crate::types::document::entry::FLAT_BYTES;

/// It holds no names: `name_at` tells that of a position.
#[derive(Clone, Debug, Default)]
pub struct Names {
    pub positions: Index<u32>,
    /// The hashes of long names, by position. Every removal moves the last member, which may be the same one each time.
    long: BTreeMap<usize, Spot>,
}

fn spot_of(name: &[u8]) -> Spot {
    #[cfg(test)]
    HASHED.set(HASHED.get() + name.len());
    Spot::of(name)
}

impl Names {
    /// The hash of the name at a position, if that is long.
    pub fn known(&self, position: usize) -> Option<Spot> {
        self.long.get(&position).copied()
    }

    /// Adds a member, whose name is hashed unless the result is `known`.
    pub fn insert<'a>(&mut self, position: usize, known: Option<Spot>, name_at: impl Fn(usize) -> &'a [u8]) {
        let name = name_at(position);
        let spot = known.unwrap_or_else(|| spot_of(name));
        if name.len() > FLAT_BYTES {
            self.long.insert(position, spot);
        }
        self.positions.insert(spot, position as u32, |other| {
            let other = *other as usize;
            self.long.get(&other).copied().unwrap_or_else(|| spot_of(name_at(other)))
        });
    }

    pub fn remove(&mut self, position: usize, name: &[u8]) {
        let spot = self.long.remove(&position).unwrap_or_else(|| spot_of(name));
        self.positions.remove(spot, |found| *found as usize == position);
    }

    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.positions.memory() + self.long.len() * size_of::<(usize, Spot)>()
    }
}

#[cfg(test)]
thread_local! {
    /// Bytes of members' names that this thread has hashed.
    pub static HASHED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}
