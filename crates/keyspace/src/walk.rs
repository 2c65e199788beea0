//! Walking over slots: what SCAN, KEYS, DBSIZE and RANDOMKEY see.
//!
//! A walk holds one slot's lock at a time, so that it never stops writers for long. All but SCAN still see one moment of
//! each keyspace. A walk sees the whole locked keyspace,
//! unless the caller names a
//! [`Territory`](crate::territory::Territory): a node of a cluster shows the slots it leads, which lie in several
//! keyspaces (one a shard), and not those it only follows.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::effect::Nobody;
use crate::locked::{Held, Locked, Needs};
use crate::memory::occupancy::{WORD, WORDS};
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::listing::Listing;
use crate::territory::Cover;

/// Buckets that are drawn before a slot is searched for a live key. At least every tenth bucket holds a key.
const DRAWS: usize = 256;

/// The bits that are set, from the lowest.
fn ones(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}

/// The slots of a keyspace that may hold keys.
pub(crate) fn occupied_in(keyspace: &Keyspace) -> impl Iterator<Item = u16> {
    (0..WORDS).flat_map(|word| ones(keyspace.occupied(word)).map(move |bit| (word * WORD + bit) as u16))
}

impl Locked<'_> {
    /// The keyspaces that it sees, if others may write to them during a walk.
    fn changing(&self) -> Option<Vec<&Keyspace>> {
        match self.territory() {
            Some(territory) => territory.keyspaces(),
            None => matches!(self.held, Held::Nothing).then(|| vec![self.keyspace()]),
        }
    }

    fn shows(&self, keyspace: &Keyspace, slot: u16) -> bool {
        let is_it = |shown: &Keyspace| std::ptr::eq(shown, keyspace);
        self.territory().is_none_or(|territory| territory.keyspace_of(slot).is_some_and(is_it))
    }

    /// Shows the names of all live keys, as of one moment of each keyspace. `None` takes back all that were shown so far.
    pub fn list(&self, mut show: impl FnMut(Option<&[u8]>)) {
        let Some(keyspaces) = self.changing() else { return self.list_in_turn(|_| true, &mut show) };
        if keyspaces.iter().all(|keyspace| self.list_beside_writers(keyspace, &mut show).is_some()) {
            return;
        }
        show(None);
        for keyspace in keyspaces {
            let all = Locked::new(keyspace, &Needs::Everything, self.now(), 0, &Nobody);
            all.list_in_turn(|slot| self.shows(keyspace, slot), &mut show);
        }
    }

    fn list_in_turn(&self, is_shown: impl Fn(u16) -> bool, show: &mut impl FnMut(Option<&[u8]>)) {
        for slot in self.occupied_slots(0..SLOTS).filter(|slot| is_shown(*slot)) {
            self.walk(slot, |records| records.for_each(|record| show(Some(record.key()))));
        }
    }

    /// `None`: the listing was spoiled.
    fn list_beside_writers(&self, keyspace: &Keyspace, show: &mut impl FnMut(Option<&[u8]>)) -> Option<()> {
        let listing = Arc::new(Mutex::new(Listing::new(self.now())));
        // No write to several slots is half done now. One to a single slot ends before the walk gets there.
        let gate = keyspace.gate.write();
        let before: [u64; WORDS] = std::array::from_fn(|word| keyspace.occupied(word));
        keyspace.watch_for_listing(&listing);
        let words: [u64; WORDS] = std::array::from_fn(|word| before[word] | keyspace.occupied(word));
        drop(gate);
        let slots = (0..WORDS).flat_map(|word| ones(words[word]).map(move |bit| (word * WORD + bit) as u16));
        for number in slots.filter(|slot| self.shows(keyspace, *slot)) {
            let slot = keyspace.lock(number);
            keyspace.occupancy.set(number, !slot.is_empty());
            let notes = listing.lock().visit(number)?;
            let live = slot.iter().filter(|record| !record.is_lapsed(self.now())).map(Record::key);
            let noted = notes.iter().filter(|(_, was_there)| **was_there).map(|(key, _)| &**key);
            live.filter(|key| !notes.contains_key(*key)).chain(noted).for_each(|key| show(Some(key)));
        }
        Some(())
    }

    /// The keys that it shows of a keyspace.
    fn count_in(&self, keyspace: &Keyspace) -> usize {
        let hides_keys =
            || occupied_in(keyspace).any(|slot| !self.shows(keyspace, slot) && keyspace.slot_len(slot) > 0);
        let total = (!hides_keys()).then(|| keyspace.totals.steady_sum().keys.max(0) as usize);
        total.filter(|_| !hides_keys()).unwrap_or_else(|| {
            // Slots are coming or going.
            let _all = Locked::new(keyspace, &Needs::Everything, self.now(), 0, &Nobody);
            occupied_in(keyspace)
                .filter(|slot| self.shows(keyspace, *slot))
                .map(|slot| keyspace.slot_len(slot))
                .sum()
        })
    }

    /// Walks one slot's live records; locks it for that time unless it is held. A slot outside the territory is empty.
    pub fn walk<R>(&self, slot: u16, f: impl FnOnce(&mut dyn Iterator<Item = &Record>) -> R) -> R {
        let is_live = |record: &&Record| !record.is_lapsed(self.now());
        self.look_at(slot, |found| match (found, self.cover_of(slot)) {
            (Some((_, records)), None) => f(&mut records.iter().filter(is_live)),
            (Some((_, beneath)), Some(cover)) => {
                let over = cover.keyspace().lock(slot);
                let uncovered = beneath.iter().filter(|record| !cover.covers(slot, record.key()));
                f(&mut uncovered.chain(over.iter()).filter(is_live))
            }
            (None, _) => f(&mut std::iter::empty()),
        })
    }

    /// The slots of a range that may hold keys. Walks find the others empty.
    pub fn occupied_slots(&self, slots: Range<usize>) -> impl Iterator<Item = u16> {
        let words = slots.start / WORD..slots.end.min(SLOTS).div_ceil(WORD);
        let occupied = words.flat_map(|word| ones(self.occupied(word)).map(move |bit| word * WORD + bit));
        occupied.filter(move |slot| slots.contains(slot)).map(|slot| slot as u16)
    }

    /// Number of keys (those past their deadline but not yet removed included, as in Redis).
    pub fn count(&self) -> usize {
        let count = |slot, beneath: &Slot| match self.cover_of(slot) {
            None => beneath.len(),
            Some(cover) => {
                beneath.len().saturating_sub(cover.covered(slot)) + cover.keyspace().lock(slot).len()
            }
        };
        match self.territory().map(|territory| territory.keyspaces()) {
            None => self.tally.usage().keys.max(0) as usize,
            Some(Some(keyspaces)) => keyspaces.iter().map(|keyspace| self.count_in(keyspace)).sum(),
            Some(None) => self
                .occupied_slots(0..SLOTS)
                .filter_map(|slot| self.with_slot(slot, |_, records| count(slot, records)))
                .sum(),
        }
    }

    /// A live key drawn at random.
    pub fn random_key(&self) -> Option<Box<[u8]>> {
        self.draw_key().or_else(|| {
            // The only keys may have moved to slots that were tried already.
            let mut last = None;
            if self.changing().is_some() && self.count() > 0 {
                self.list(|key| last = key.map(Box::from));
            }
            last
        })
    }

    /// First a slot, then one of its keys.
    ///
    /// If the slot has none, the others are tried in steps of a random odd width, which meet each slot once, as their number is a
    /// power of two. Steps of one would mostly end at the first key behind the slots that other nodes lead.
    fn draw_key(&self) -> Option<Box<[u8]>> {
        let (first, width, draw) = (self.random() as usize, self.random() as usize | 1, self.random());
        let words: [u64; WORDS] = std::array::from_fn(|word| self.occupied(word));
        let mut nth = first.checked_rem(words.iter().map(|word| word.count_ones() as usize).sum())?;
        let passed =
            words.iter().map_while(|word| nth.checked_sub(word.count_ones() as usize).map(|left| nth = left));
        let word = passed.count();
        let first = word * WORD + ones(words[word]).nth(nth)?;
        let slots = (0..SLOTS).map(|step| first.wrapping_add(step.wrapping_mul(width)) % SLOTS);
        slots.filter(|slot| words[slot / WORD] >> (slot % WORD) & 1 == 1).find_map(|slot| {
            self.with_slot(slot as u16, |_, records| self.random_key_of(slot as u16, records, draw))?
        })
    }

    fn random_key_of(&self, slot: u16, beneath: &Slot, draw: u64) -> Option<Box<[u8]>> {
        let Some(cover) = self.cover_of(slot) else { return self.random_key_in(beneath, draw, |_| true) };
        let over = cover.keyspace().lock(slot);
        let written = || self.random_key_in(&over, draw, |_| true);
        let uncovered = || self.random_key_in(beneath, draw, |key| !cover.covers(slot, key));
        let all = beneath.len().saturating_sub(cover.covered(slot)) + over.len();
        match (draw as usize).checked_rem(all)? < over.len() {
            true => written().or_else(uncovered),
            false => uncovered().or_else(written),
        }
    }

    fn random_key_in(&self, slot: &Slot, mut draw: u64, counts: impl Fn(&[u8]) -> bool) -> Option<Box<[u8]>> {
        let buckets = slot.buckets();
        let drawn = (0..if slot.is_empty() { 0 } else { DRAWS }).flat_map(|_| {
            // Knuth's linear congruential generator, whose high bits are good.
            draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let bucket = (draw >> 32) as usize % buckets;
            slot.in_buckets(bucket..bucket + 1).map(|(_, record)| record)
        });
        drawn
            .chain(slot.iter())
            .find(|record| !record.is_lapsed(self.now()) && counts(record.key()))
            .map(|record| record.key().into())
    }

    /// Shows a slot and its keyspace; `None` if it is outside the territory.
    pub(crate) fn with_slot<R>(&self, slot: u16, f: impl FnOnce(&Keyspace, &Slot) -> R) -> Option<R> {
        self.look_at(slot, |found| found.map(|(keyspace, slot)| f(keyspace, slot)))
    }

    fn look_at<R>(&self, number: u16, f: impl FnOnce(Option<(&Keyspace, &Slot)>) -> R) -> R {
        let (keyspace, held) = match self.territory() {
            None => (Some(self.keyspace()), self.held_slot(number)),
            Some(territory) => (territory.keyspace_of(number), None),
        };
        let Some(keyspace) = keyspace else { return f(None) };
        let guard;
        let slot = match held {
            Some(slot) => slot,
            None => {
                guard = keyspace.lock(number);
                &*guard
            }
        };
        keyspace.occupancy.set(number, !slot.is_empty());
        f(Some((keyspace, slot)))
    }

    /// See [`Territory::cover_of`](crate::territory::Territory::cover_of).
    pub(crate) fn cover_of(&self, slot: u16) -> Option<&dyn Cover> {
        self.territory()?.cover_of(slot)
    }

    fn occupied(&self, word: usize) -> u64 {
        self.territory().map_or_else(|| self.keyspace().occupied(word), |territory| territory.occupied(word))
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Needs};
    use crate::territory::Territory;

    struct Halves([Keyspace; 2]);

    impl Territory for Halves {
        fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
            match slot {
                0..5000 => Some(&self.0[0]),
                5000..15000 => Some(&self.0[1]),
                _ => None,
            }
        }
    }

    #[test]
    fn a_territory_joins_keyspaces_and_hides_what_others_lead() {
        let halves = Halves([Keyspace::new(), Keyspace::new()]);
        // Both hold every key; the slot decides which copy counts.
        for key in ["foo", "bar", "hello", "qux"] {
            for half in &halves.0 {
                Locked::new(half, &Needs::Everything, 1, 0, &Nobody).put_bytes(
                    key.as_bytes(),
                    b"",
                    Deadline::Never,
                );
            }
        }
        let led = ["foo", "bar", "hello", "qux"].iter().filter(|key| slot_of(key.as_bytes()) < 15000).count();
        let locked = Locked::new(&halves.0[0], &Needs::Nothing, 1, 0, &Nobody).over(&halves);
        let walked: usize = (0..SLOTS as u16).map(|slot| locked.walk(slot, |records| records.count())).sum();
        assert_eq!((walked, locked.count()), (led, led));
        for _ in 0..20 {
            assert!(slot_of(&locked.random_key().unwrap()) < 15000);
        }
    }

    #[test]
    fn a_key_behind_the_slots_of_others_is_drawn_no_more_often() {
        struct Half(Keyspace);
        impl Territory for Half {
            fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
                (slot >= SLOTS as u16 / 2).then_some(&self.0)
            }
        }
        let half = Half(Keyspace::new());
        for number in 0..100 {
            let key = format!("key:{number}");
            Locked::new(&half.0, &Needs::Everything, 1, 0, &Nobody).put_bytes(
                key.as_bytes(),
                b"",
                Deadline::Never,
            );
        }
        let locked = Locked::new(&half.0, &Needs::Nothing, 1, 0, &Nobody).over(&half);
        let mut drawn = std::collections::HashMap::new();
        (0..1000).for_each(|_| *drawn.entry(locked.random_key().unwrap()).or_insert(0) += 1);
        assert_eq!(drawn.len(), locked.count(), "each of them is drawn");
        assert!(drawn.values().all(|times| *times < 100), "{drawn:?}");
    }

    #[test]
    fn all_keys_of_a_hash_tag_are_drawn_alike() {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Slot(slot_of(b"t")), 0, 0, &Nobody);
        (0..20).for_each(|n| locked.put_bytes(format!("{{t}}{n}").as_bytes(), b"", Deadline::Never));
        let mut drawn = std::collections::HashMap::new();
        (0..2000).for_each(|_| *drawn.entry(locked.random_key().unwrap()).or_insert(0) += 1);
        assert!(drawn.len() == 20 && drawn.values().all(|times| (40..180).contains(times)), "{drawn:?}");
    }

    #[test]
    fn keys_that_came_with_a_successor_are_found() {
        let keyspace = std::sync::Arc::new(Keyspace::new());
        let successor = keyspace.successor();
        Locked::new(&successor, &Needs::Everything, 0, 0, &Nobody).put_bytes(b"new", b"", Deadline::Never);
        keyspace.succeed_by(successor.into());
        let locked = Locked::new(&keyspace, &Needs::Nothing, 0, 0, &Nobody);
        assert_eq!(locked.occupied_slots(0..SLOTS).collect::<Vec<_>>(), [slot_of(b"new")]);
    }

    #[test]
    fn a_random_key_is_live() {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        locked.put_bytes(b"gone", b"", Deadline::At(10));
        locked.put_bytes(b"there", b"", Deadline::Never);
        drop(locked);
        let locked = Locked::new(&keyspace, &Needs::Nothing, 10, 7, &Nobody);
        assert!((0..50).all(|_| locked.random_key().as_deref() == Some(b"there")));
        assert_eq!(locked.count(), 2);
        let empty = Keyspace::new();
        assert_eq!(Locked::new(&empty, &Needs::Nothing, 0, 0, &Nobody).random_key(), None);
    }
}
