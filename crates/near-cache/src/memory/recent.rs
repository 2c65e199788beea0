//! The newest change of each key of a stripe, so that rule 2 and loads need not give way to a busy neighbour.
//!
//! Only recent changes are known by key, and older ones count for their whole slot. A key that is being loaded is *pinned*, and is spared
//! that. Keys are known by their hashes: a collision only makes a key look newer.

use std::hash::BuildHasher;

use foldhash::HashMap;

/// Keys in a generation, which fill a table of 25 KB. Two are kept.
const MAX_KEYS: usize = 896;
/// So many of an id's lowest bits are the slot's place in its stripe.
const PLACE_BITS: u32 = 14;

/// The indexes that a [`Slot`](crate::memory::stripe::Slot) has for all of its keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Marks {
    pub changed: u64,
    pub contested: u64,
}

impl Marks {
    fn raise(&mut self, to: Marks) {
        *self = Marks { changed: self.changed.max(to.changed), contested: self.contested.max(to.contested) };
    }
}

#[derive(Debug, Default)]
pub struct Recent {
    hasher: foldhash::quality::RandomState,
    young: HashMap<u64, Marks>,
    old: HashMap<u64, Marks>,
    /// With the number of their pins, which the reads under way bound.
    pinned: HashMap<u64, (usize, Marks)>,
    /// By place.
    forgotten: HashMap<usize, Marks>,
}

fn place_of(id: u64) -> usize {
    (id % (1 << PLACE_BITS)) as usize
}

impl Recent {
    pub fn id(&self, place: usize, key: &[u8]) -> u64 {
        self.hasher.hash_one(key) << PLACE_BITS | place as u64
    }

    /// The key has changed at this index; if `is_contested`, more than once.
    pub fn note(&mut self, place: usize, key: &[u8], index: u64, is_contested: bool) {
        if self.young.len() >= MAX_KEYS {
            for (id, marks) in self.old.drain() {
                self.forgotten.entry(place_of(id)).or_default().raise(marks);
            }
            std::mem::swap(&mut self.young, &mut self.old);
        }
        let (id, marks) =
            (self.id(place, key), Marks { changed: index, contested: if is_contested { index } else { 0 } });
        self.young.entry(id).or_default().raise(marks);
        if let Some((_, pinned)) = self.pinned.get_mut(&id) {
            pinned.raise(marks);
        }
    }

    /// Nothing that was noted of the key is newer, nor is its slot's floor.
    pub fn marks(&self, id: u64, floor: u64) -> Marks {
        let mut marks = Marks { changed: floor, contested: floor };
        let known = match self.pinned.get(&id) {
            Some((_, pinned)) => [Some(pinned), None, None],
            None => [self.young.get(&id), self.old.get(&id), self.forgotten.get(&place_of(id))],
        };
        known.into_iter().flatten().for_each(|known| marks.raise(*known));
        marks
    }

    pub fn pin(&mut self, id: u64) {
        let marks = self.marks(id, 0);
        self.pinned.entry(id).or_insert((0, marks)).0 += 1;
    }

    pub fn unpin(&mut self, id: u64) {
        if let Some((pins @ 2.., marks)) = self.pinned.remove(&id) {
            self.pinned.insert(id, (pins - 1, marks));
        }
    }

    /// The slots at these places, in ascending order, count in another history from now on.
    pub fn reset(&mut self, places: &[usize]) {
        if places.is_empty() {
            return;
        }
        let stays = |place: usize| places.binary_search(&place).is_err();
        self.young.retain(|id, _| stays(place_of(*id)));
        self.old.retain(|id, _| stays(place_of(*id)));
        self.forgotten.retain(|place, _| stays(*place));
        let pinned = self.pinned.iter_mut().filter(|(id, _)| !stays(place_of(**id)));
        pinned.for_each(|(_, (_, marks))| *marks = Marks::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_change_counts_for_its_slot_but_not_for_a_pinned_key() {
        let mut recent = Recent::default();
        let ids = ["busy", "quiet", "pinned"].map(|key| recent.id(1, key.as_bytes()));
        let changed = |recent: &Recent| ids.map(|id| recent.marks(id, 2).changed);
        recent.pin(ids[2]);
        recent.note(1, b"busy", 7, false);
        recent.note(1, b"pinned", 5, false);
        assert_eq!(changed(&recent), [7, 2, 5]);
        (0..3 * MAX_KEYS).for_each(|n| recent.note(0, &n.to_le_bytes(), 9, false));
        assert_eq!(changed(&recent), [7, 7, 5]);
        recent.reset(&[1]);
        assert_eq!(changed(&recent), [2, 2, 2]);
        recent.unpin(ids[2]);
        assert!(recent.pinned.is_empty() && recent.young.len() <= MAX_KEYS);
    }
}
