//! SCAN: a cursor is a slot, the order in which that slot is walked, and a position in that order.
//!
//! A small slot is read whole at each call, and walked in the *fixed order* of `scan_order`, which is the same on every node. A
//! large slot is walked in the *table's order*, that of the hash by which its table finds keys, so a call reads only a few
//! buckets. That hash has a secret seed, which differs between nodes and between starts. So the cursor carries a fingerprint of
//! the seed, and a keyspace that is given another's cursor begins the slot again.

use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::locked::Locked;
use crate::memory::hint::RUN;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::scan_order::{self, page, position_of};
use crate::walk::occupied_in;

const POSITION_BITS: u32 = 20;
const POSITIONS: usize = 1 << POSITION_BITS;
const SEED_BITS: u32 = 18;
const SLOT_SHIFT: u32 = POSITION_BITS + 1 + SEED_BITS;
/// Clients keep cursors in doubles, which are exact below this.
const CURSORS: u64 = 1 << f64::MANTISSA_DIGITS;
const _: () = assert!((SLOTS as u64) << SLOT_SHIFT == CURSORS);

/// Keys of a slot that is walked in the fixed order.
const SMALL: usize = 256;
/// Finding a key by its position costs as much as reading so many keys in a row.
const PROBE_COST: usize = 16;
/// Calls in which a large slot is walked in the fixed order. Each reads all of it, so each returns more than COUNT asks for.
const MAX_CALLS: usize = 64;

/// The slot in which a walk goes on.
pub fn slot_of_cursor(cursor: u64) -> usize {
    Cursor::decode(cursor).slot
}

/// The cursor at the beginning of a slot.
pub fn cursor_of_slot(slot: u16) -> u64 {
    Cursor { slot: slot.into(), ..Cursor::default() }.encode()
}

/// Where a walk stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cursor {
    slot: usize,
    /// The fingerprint of the seed in whose order the slot is walked; 0: in the fixed order.
    seed: u32,
    /// Whether the slot was begun again because the cursor came from another keyspace.
    has_moved: bool,
    position: u32,
}

impl Cursor {
    fn decode(number: u64) -> Self {
        if number >= CURSORS {
            // From a node of version 4 or lower, in a rolling upgrade.
            return Cursor { slot: (number >> scan_order::POSITION_BITS) as usize, ..Cursor::default() };
        }
        Cursor {
            slot: (number >> SLOT_SHIFT) as usize,
            seed: (number >> (POSITION_BITS + 1)) as u32 % (1 << SEED_BITS),
            has_moved: number >> POSITION_BITS & 1 == 1,
            position: number as u32 % POSITIONS as u32,
        }
    }

    fn encode(self) -> u64 {
        let order = u64::from(self.seed) << 1 | u64::from(self.has_moved);
        (self.slot as u64) << SLOT_SHIFT | order << POSITION_BITS | u64::from(self.position)
    }

    /// How a keyspace with this seed goes on in a slot of `len` keys. A slot is begun again three times at most, so a walk ends
    /// even if every call goes to another node.
    fn adapted(self, seed: u32, len: usize) -> Self {
        let start = Cursor { position: 0, ..self };
        match self.seed {
            0 if self.has_moved || len <= SMALL => self,
            0 => Cursor { seed, ..start },
            own if own == seed => self,
            _ if self.has_moved => Cursor { seed: 0, ..start },
            _ => Cursor { seed, has_moved: true, ..start },
        }
    }
}

impl Keyspace {
    /// The slots that a page of `count` keys may visit. It takes no lock.
    pub fn slots_of_page(&self, cursor: u64, count: usize) -> impl Iterator<Item = u16> {
        let first = slot_of_cursor(cursor);
        let mut left = count;
        occupied_in(self).filter(move |slot| usize::from(*slot) >= first).take_while(move |slot| {
            let is_reached = left > 0;
            // Earlier pages may have had all keys of the cursor's own slot.
            if usize::from(*slot) > first {
                left = left.saturating_sub(self.slot_len(*slot));
            }
            is_reached
        })
    }
}

impl Locked<'_> {
    /// Visits the live ones of the next `count` records, in one slot `only` or in all; the next cursor, 0 at the end.
    pub fn scan(&self, cursor: u64, count: usize, only: Option<u16>, mut visit: impl FnMut(&Record)) -> u64 {
        let (first, end) = only.map_or((0, SLOTS), |slot| (usize::from(slot), usize::from(slot) + 1));
        let (mut cursor, mut left) = (Cursor::decode(cursor), count);
        for number in self.occupied_slots(cursor.slot.max(first)..end) {
            if cursor.slot != usize::from(number) {
                cursor = Cursor { slot: number.into(), ..Cursor::default() };
            }
            let unfinished = self.with_slot(number, |keyspace, slot| {
                let cover = self.cover_of(number).map(|cover| (cover, cover.keyspace().lock(number)));
                let len = slot.len() + cover.as_ref().map_or(0, |(_, over)| over.len());
                let cursor = cursor.adapted(fingerprint(keyspace), len);
                let (mut records, mut next) = next_records(keyspace, slot, cursor, left);
                if let Some((cover, over)) = &cover {
                    // Both pages begin at the cursor, and count as far as the shorter one goes.
                    let (written, end) = next_records(keyspace, over, cursor, left);
                    next = next.into_iter().chain(end).min();
                    records.retain(|(_, record)| !cover.covers(number, record.key()));
                    records.extend(written);
                    records.retain(|(position, _)| next.is_none_or(|next| *position < next));
                }
                records.sort_unstable_by_key(|(position, record)| (*position, record.key()));
                left = left.saturating_sub(records.len());
                let records = records.into_iter().map(|(_, record)| record);
                records.filter(|record| !record.is_lapsed(self.now())).for_each(&mut visit);
                next.map(|position| Cursor { position, ..cursor })
            });
            if let Some(cursor) = unfinished.flatten() {
                return cursor.encode();
            }
            if left == 0 && cursor.slot + 1 < end {
                return Cursor { slot: cursor.slot + 1, ..Cursor::default() }.encode();
            }
        }
        0
    }
}

/// Tells seeds apart; never 0.
fn fingerprint(keyspace: &Keyspace) -> u32 {
    (keyspace.hash(b"the order of a table") % ((1 << SEED_BITS) - 1)) as u32 + 1
}

/// A key's position in the table's order. The hash's lowest bits choose the bucket, and a table that doubles takes one more of
/// them. Reversed, they give each run of buckets one range of positions, at every size of the table.
fn table_position(hash: u64) -> u32 {
    ((hash / RUN as u64) as u32).reverse_bits() >> (u32::BITS - POSITION_BITS)
}

/// See [`page`].
fn next_records<'s>(
    keyspace: &Keyspace,
    slot: &'s Slot,
    cursor: Cursor,
    mut count: usize,
) -> (Vec<(u32, &'s Record)>, Option<u32>) {
    let is_fixed = cursor.seed == 0;
    let placed = |record: &'s Record| match is_fixed {
        true => ((position_of(record.key()) >> (scan_order::POSITION_BITS - POSITION_BITS)) as u32, record),
        false => (table_position(keyspace.hash(record.key())), record),
    };
    if is_fixed && slot.len() > SMALL {
        count = count.max(slot.len().div_ceil(MAX_CALLS));
    }
    if is_fixed || slot.len() <= SMALL || slot.len() / PROBE_COST <= count {
        return page(cursor.position, count, |from, found| {
            found.extend(slot.iter_fetching().map(placed).filter(|(position, _)| *position >= from));
            None
        });
    }
    let runs = slot.buckets() / RUN;
    // In a table with more runs than there are positions, several runs share one.
    let ranges = runs.min(POSITIONS);
    page(cursor.position, count, |from, found| {
        let end = (from | (POSITIONS / ranges - 1) as u32) + 1;
        let run = (from.reverse_bits() >> (u32::BITS - POSITION_BITS)) as usize % ranges;
        let homes = (run..runs).step_by(ranges).flat_map(|run| run * RUN..(run + 1) * RUN);
        found.extend(
            slot.reached_from(homes).map(placed).filter(|(position, _)| (from..end).contains(position)),
        );
        Some(end).filter(|end| *end < POSITIONS as u32)
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::ops::Range;

    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Needs};
    use crate::territory::Territory;

    fn put(keyspace: &Keyspace, prefix: &str, numbers: Range<usize>) {
        for key in numbers.map(|n| format!("{prefix}{n}").into_bytes()) {
            Locked::new(keyspace, &Needs::Slot(slot_of(&key)), 0, 0, &Nobody).put_bytes(
                &key,
                b"",
                Deadline::Never,
            );
        }
    }

    fn remove(keyspace: &Keyspace, prefix: &str, numbers: Range<usize>) {
        for key in numbers.map(|n| format!("{prefix}{n}").into_bytes()) {
            Locked::new(keyspace, &Needs::Slot(slot_of(&key)), 0, 0, &Nobody).remove(&key);
        }
    }

    /// How often a walk returns each key, and how many keys each call returns. `at` names the keyspace for a call.
    fn walked<'k>(count: usize, at: impl Fn(usize) -> &'k Keyspace) -> (BTreeMap<String, usize>, Vec<usize>) {
        let (mut cursor, mut times, mut pages) = (0, BTreeMap::new(), Vec::new());
        loop {
            let (locked, mut shown) = (Locked::new(at(pages.len()), &Needs::Nothing, 0, 0, &Nobody), 0);
            cursor = locked.scan(cursor, count, None, |record| {
                *times.entry(String::from_utf8_lossy(record.key()).into_owned()).or_default() += 1;
                shown += 1;
            });
            pages.push(shown);
            assert_eq!(cursor as f64 as u64, cursor);
            assert!(cursor < CURSORS && pages.len() < 5000);
            if cursor == 0 {
                return (times, pages);
            }
        }
    }

    /// Two replicas whose seeds can be told apart.
    fn replicas(keys: usize) -> [Keyspace; 2] {
        let one = Keyspace::new();
        let other =
            std::iter::repeat_with(Keyspace::new).find(|other| fingerprint(other) != fingerprint(&one));
        let both = [one, other.unwrap()];
        both.iter().for_each(|keyspace| put(keyspace, "{t}", 0..keys));
        both
    }

    #[test]
    fn every_key_comes_once_and_count_is_kept_to() {
        // 1792 keys fill a table to its limit, where they lie farthest from their own buckets.
        for (tag, keys, count) in [("", 1792, 7), ("{t}", 200, 7), ("{t}", 1792, 7), ("{t}", 1792, 500)] {
            let keyspace = Keyspace::new();
            put(&keyspace, tag, 0..keys);
            let (times, pages) = walked(count, |_| &keyspace);
            assert!(times.len() == keys && times.values().all(|times| *times == 1), "{tag} {keys} {count}");
            assert!(pages.iter().all(|shown| *shown <= count + 1), "{pages:?}");
            assert!(pages.len() <= keys / count + 5, "{pages:?}");
        }
    }

    #[test]
    fn a_call_reads_few_keys_of_a_large_slot() {
        let keyspace = Keyspace::new();
        put(&keyspace, "{t}", 0..20_000);
        let slot = keyspace.lock(slot_of(b"t"));
        let read: usize = (0..20).map(|run| slot.reached_from(run * RUN..(run + 1) * RUN).count()).sum();
        assert!((20..20 * 100).contains(&read), "{read}");
    }

    /// What `Slot::reached_from` assumes of hashbrown.
    #[test]
    fn every_key_is_reached_from_its_own_bucket_with_and_without_tombstones() {
        let keyspace = Keyspace::new();
        put(&keyspace, "{t}", 0..1792);
        for gone in [0..0, 0..600] {
            remove(&keyspace, "{t}", gone);
            let slot = keyspace.lock(slot_of(b"t"));
            for record in slot.iter() {
                let home = keyspace.hash(record.key()) as usize % slot.buckets();
                assert!(slot.reached_from(home..home + 1).any(|other| other.key() == record.key()));
            }
        }
    }

    #[test]
    fn a_slot_that_grows_and_shrinks_hides_no_key_that_stays() {
        for stay in [100, 600] {
            let keyspace = Keyspace::new();
            put(&keyspace, "{t}", 0..stay);
            let (times, _) = walked(10, |call| {
                match call % 16 {
                    3 => put(&keyspace, &format!("{{t}}{call}-"), 0..3000),
                    7 => remove(&keyspace, &format!("{{t}}{}-", call - 4), 0..3000),
                    _ => {}
                }
                &keyspace
            });
            assert!((0..stay).all(|n| times.contains_key(&format!("{{t}}{n}"))));
        }
    }

    #[test]
    fn a_cursor_goes_on_at_another_replica() {
        let large = replicas(1000);
        let (times, pages) = walked(10, |call| &large[usize::from(call >= 30)]);
        assert!(times.len() == 1000 && pages.iter().all(|shown| *shown <= 11), "{pages:?}");
        let (times, pages) = walked(10, |call| &large[call % 2]);
        assert!(times.len() == 1000 && pages.len() <= MAX_CALLS + 8, "{pages:?}");
        let small = replicas(SMALL);
        let (times, _) = walked(10, |call| &small[call % 2]);
        assert!(times.len() == SMALL && times.values().all(|times| *times == 1));
    }

    #[test]
    fn a_successor_goes_on_where_the_cursor_stands() {
        let keyspace = Keyspace::new();
        let both = [&keyspace, &keyspace.successor()];
        put(both[1], "{t}gone", 0..2000);
        both.iter().for_each(|keyspace| put(keyspace, "{t}", 0..600));
        remove(both[1], "{t}gone", 0..2000);
        let (times, _) = walked(10, |call| both[call % 2]);
        assert!(times.len() == 600 && times.values().all(|times| *times == 1));
    }

    #[test]
    fn a_cursor_of_version_4_goes_on_in_its_slot() {
        let keyspace = Keyspace::new();
        ["{bar}", "{foo}"].iter().for_each(|tag| put(&keyspace, tag, 0..5));
        let (locked, mut shown) = (Locked::new(&keyspace, &Needs::Nothing, 0, 0, &Nobody), 0);
        let next = locked.scan(u64::from(slot_of(b"foo")) << 48 | 1 << 47, 10, None, |_| shown += 1);
        assert_eq!((next, shown), (0, 5));
    }

    #[test]
    fn only_slots_with_keys_are_asked_for() {
        struct Counting(Keyspace, Cell<usize>);
        impl Territory for Counting {
            fn keyspace_of(&self, _: u16) -> Option<&Keyspace> {
                self.1.set(self.1.get() + 1);
                Some(&self.0)
            }

            fn occupied(&self, word: usize) -> u64 {
                self.0.occupied(word)
            }
        }
        let counting = Counting(Keyspace::new(), Cell::new(0));
        ["{bar}", "{foo}"].iter().for_each(|tag| put(&counting.0, tag, 0..3));
        let locked = Locked::new(&counting.0, &Needs::Nothing, 0, 0, &Nobody).over(&counting);
        let asked = |only| (locked.scan(0, 10, only, |_| ()), counting.1.take());
        assert_eq!([asked(None), asked(Some(slot_of(b"foo")))], [(0, 2), (0, 1)]);
        assert!(locked.random_key().is_some() && counting.1.take() == 1);
        remove(&counting.0, "{bar}", 0..3);
        assert_eq!([asked(None), asked(None)], [(0, 2), (0, 1)]);
    }
}
