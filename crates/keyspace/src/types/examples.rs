//! What the types' tests share: elements on both sides of every limit, and the check of a snapshot and a relocation.

use proptest::prelude::*;

use crate::containers::packed::{IN_SMALL, SHORT};
use crate::types::collection::Collection;

/// Which texts stand for the elements that a test numbers.
#[derive(Clone, Copy, Debug)]
pub struct Kinds {
    /// The kind of most elements.
    usual: u16,
    /// One in so many is of another.
    odd: u16,
}

const KINDS: u16 = 10;

impl Kinds {
    /// From all of one kind to all kinds mixed.
    pub fn any() -> impl Strategy<Value = Kinds> {
        let odd = proptest::sample::select(&[1, 7, 150, u16::MAX][..]);
        (0..KINDS, odd).prop_map(|(usual, odd)| Kinds { usual, odd })
    }

    /// The text of an element. No other has the same.
    pub fn text(self, n: u16) -> Vec<u8> {
        let number = i64::from(n);
        let padded = |length: usize| format!("{n:0>length$}");
        match if n % self.odd == self.odd - 1 { n / self.odd % KINDS } else { self.usual } {
            0 | 1 => number.to_string(),
            2 => (-100_000 - number).to_string(),
            3 => (i64::MAX - (number << 22)).to_string(),
            4 => padded(6),
            5 => format!("member:{n}"),
            6 => format!("{n}@example.com, and the same end for all"),
            7 => padded(SHORT + usize::from(n % 2)),
            8 => padded(IN_SMALL + usize::from(n % 2)),
            _ => format!("{n}."),
        }
        .into_bytes()
    }
}

/// Of any kind, or empty.
pub fn any_text() -> impl Strategy<Value = Vec<u8>> {
    (Kinds::any(), 0..300u16).prop_map(|(kinds, n)| if n % 20 == 19 { Vec::new() } else { kinds.text(n) })
}

/// What a snapshot holds of it, written in slices of so many parts.
pub fn parts_of(collection: &dyn Collection, slice: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut parts = Vec::new();
    for first in (0..collection.parts()).step_by(slice) {
        collection.write(first..collection.parts().min(first + slice), &mut |one, other| {
            parts.push((one.to_vec(), other.to_vec()));
        });
    }
    parts
}

/// Checks that a collection is the same after a snapshot, and after all its allocations have moved.
pub fn assert_survives<T: Collection + Default>(collection: &mut T) {
    let parts = parts_of(collection, 37);
    let mut restored = T::default();
    for (one, other) in &parts {
        restored.restore(one, other).unwrap();
    }
    assert!(parts_of(&restored, 1 << 20) == parts && restored.encoding() == collection.encoding());
    let memory = collection.memory();
    let mut moved = 0;
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        cursor = collection.relocate(from, &mut |_| {
            moved += 1;
            true
        });
    }
    assert!(parts_of(collection, 1 << 20) == parts && collection.memory() == memory);
    assert!(moved > 0 || parts.is_empty());
}
