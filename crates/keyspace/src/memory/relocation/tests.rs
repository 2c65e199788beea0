//! Relocation changes addresses, and nothing else.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use slotcast_wire::slot::slot_of;

use super::*;
use crate::effect::Nobody;
use crate::locked::{Deadline, Locked, Needs};
use crate::snapshot::cut::cut;
use crate::snapshot::{Reader, digest};
use crate::types::collection::Collection;
use crate::types::document::parse::parse;
use crate::types::document::root::Document;
use crate::types::filter::Filter;
use crate::types::filter::head::Head;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;

const TAGS: [&str; 2] = ["a", "b"];

fn lock<'k>(keyspace: &'k Keyspace, key: &str, now: u64) -> Locked<'k> {
    Locked::new(keyspace, &Needs::Slot(slot_of(key.as_bytes())), now, 0, &Nobody)
}

fn document(members: usize) -> Document {
    let member =
        |n| format!(r#""a member with a long name, number {n}":[{}0]"#, r#""element","#.repeat(n % 7 * 60));
    parse(format!("{{{}}}", Vec::from_iter((0..members).map(member)).join(",")).as_bytes()).unwrap()
}

fn filter(capacity: u64, items: u32) -> Filter {
    let mut filter = Filter::new(&Head::new(capacity, 0.01, 1, true).unwrap()).unwrap();
    for item in 0..items {
        filter.add(&item.to_le_bytes()).unwrap();
    }
    filter
}

/// Adds elements to a collection of any type, as a snapshot would.
fn extend(collection: &mut dyn Collection, now: u64, elements: usize, value: &[u8]) {
    for n in 0..elements {
        collection.restore(format!("element {n} that was added at {now}").as_bytes(), value).unwrap();
    }
}

fn write(keyspace: &Keyspace, now: u64, (kind, key, size): (u8, usize, usize)) {
    let name = format!("{{{}}}{key}", TAGS[key % TAGS.len()]);
    let mut locked = lock(keyspace, &name, now);
    let key = name.as_bytes();
    match kind {
        0 => locked.put_bytes(key, &vec![b's'; size], Deadline::Never),
        1 => locked.put_bytes(key, &vec![b'd'; size], Deadline::At(1 << 40)),
        2 => _ = locked.edit_bytes(key, |bytes| bytes.resize(size, b'e')),
        3 => _ = locked.remove(key),
        4 => locked.put(key, document(size / 8), Deadline::Never),
        5 => locked.put(key, filter(size as u64 * 20 + 1, 25), Deadline::Never),
        6 => {
            let mut hash = Hash::default();
            extend(&mut hash, now, size + 1, b"value");
            locked.put(key, hash, Deadline::Never);
        }
        7 => {
            let mut set = Set::default();
            extend(&mut set, now, size + 1, b"");
            locked.put(key, set, Deadline::Never);
        }
        _ => {
            let mut list = List::default();
            extend(&mut list, now, size + 1, b"");
            locked.put(key, list, Deadline::Never);
        }
    }
}

fn whole_pass(keyspace: &Keyspace, fits_tables: bool, is_loose: &mut IsLoose<'_>) -> Relocated {
    let mut pass = Relocation::new(fits_tables);
    let mut done = Relocated::default();
    while !pass.is_over() {
        pass.step(keyspace, is_loose, &mut done);
    }
    done
}

fn digests(keyspace: &Keyspace) -> [u64; 2] {
    TAGS.map(|tag| digest(keyspace, slot_of(tag.as_bytes())))
}

fn last_uses(keyspace: &Keyspace) -> BTreeSet<(Vec<u8>, u64)> {
    let mut uses = BTreeSet::new();
    for tag in TAGS {
        let slot = keyspace.lock(slot_of(tag.as_bytes()));
        uses.extend(slot.iter().map(|record| (record.key().to_vec(), record.last_use().0)));
    }
    uses
}

fn counted_anew(keyspace: &Keyspace) -> Usage {
    let usage = |slot: &Slot| {
        slot.iter().fold(Usage::of_bytes(slot.table_memory() as i64), |sum, record| sum + record.usage())
    };
    TAGS.iter().fold(Usage::default(), |sum, tag| sum + usage(&keyspace.lock(slot_of(tag.as_bytes()))))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn moving_everything_at_any_time_changes_nothing_that_shows(
        steps in vec(((0..9u8, 0..24usize, 0..300usize), 0..12usize, any::<bool>()), 2..30),
        fits_tables: bool,
    ) {
        let moved = Arc::new(Keyspace::new());
        let untouched = Keyspace::new();
        let mut pass = Relocation::new(fits_tables);
        let mut snapshot = None;
        let mut reader = Reader::new(Keyspace::new());
        for (nth, (change, pass_steps, pulls)) in steps.iter().enumerate() {
            if nth == steps.len() / 2 {
                snapshot = Some((cut(&moved).fuse(), digests(&untouched)));
            }
            write(&moved, nth as u64, *change);
            write(&untouched, nth as u64, *change);
            let uses = last_uses(&moved);
            for _ in 0..*pass_steps {
                pass.step(&moved, &mut |_| true, &mut Relocated::default());
            }
            if pass.is_over() {
                pass = Relocation::new(fits_tables);
            }
            if let Some(chunk) = snapshot.as_mut().filter(|_| *pulls).and_then(|(cut, _)| cut.next()) {
                reader.take(&chunk.unwrap()).unwrap();
            }
            prop_assert_eq!(last_uses(&moved), uses);
            prop_assert_eq!(moved.usage(), counted_anew(&moved));
        }
        whole_pass(&moved, fits_tables, &mut |_| true);
        prop_assert_eq!(digests(&moved), digests(&untouched));
        let (cut, at_the_cut) = snapshot.unwrap();
        for chunk in cut {
            reader.take(&chunk.unwrap()).unwrap();
        }
        prop_assert_eq!(digests(&reader.finish().unwrap()), at_the_cut);
    }
}

#[test]
fn only_what_is_loose_moves() {
    let keyspace = Keyspace::new();
    for key in 0..200 {
        write(&keyspace, 0, (0, key, 10));
    }
    let address = |key: &str| lock(&keyspace, key, 0).peek(key.as_bytes()).unwrap().address();
    let loose = address("{a}0");
    let firm = address("{a}2");
    let mut is_asked = false;
    let done = whole_pass(&keyspace, false, &mut |at| at == loose && !std::mem::replace(&mut is_asked, true));
    assert_eq!(done, Relocated { hits: 1, misses: 199 + TAGS.len() as u64, key_hits: 1, key_misses: 199 });
    assert!(address("{a}0") != loose && address("{a}2") == firm);
}

#[test]
fn tables_shrink_to_those_of_a_fresh_keyspace() {
    for left in [0, 2, 6, 8, 14, 16, 28, 30, 448, 450] {
        let shrunk = Keyspace::new();
        let fresh = Keyspace::new();
        for key in 0..4 * left + 2 {
            write(&shrunk, 0, (0, key, 1));
        }
        for key in left..4 * left + 2 {
            write(&shrunk, 0, (3, key, 0));
        }
        for key in 0..left {
            write(&fresh, 0, (0, key, 1));
        }
        let excess = shrunk.usage().bytes - fresh.usage().bytes;
        if left > 0 {
            assert_eq!(shrunk.table_slack() as i64, excess);
            whole_pass(&shrunk, false, &mut |_| true);
            assert_eq!(shrunk.table_slack() as i64, excess, "a table that moves keeps its size");
        }
        whole_pass(&shrunk, true, &mut |_| false);
        assert!(excess > 0 && shrunk.usage() == fresh.usage() && shrunk.table_slack() == 0, "{left}");
        assert!(
            (0..left)
                .step_by(2)
                .all(|n| lock(&shrunk, "a", 0).peek(format!("{{a}}{n}").as_bytes()).is_some())
        );
    }
}

#[test]
fn a_pass_waits_for_a_holder_and_for_parked_requests_and_goes_on_where_it_was() {
    let keyspace = Keyspace::new();
    for key in 0..200 {
        write(&keyspace, 0, (0, 2 * key, 1));
    }
    let slot = slot_of(b"a");
    let mut pass = Relocation::new(false);
    let mut done = Relocated::default();
    pass.step(&keyspace, &mut |_| false, &mut done);
    let before = done;

    let held = keyspace.lock(slot);
    pass.step(&keyspace, &mut |_| false, &mut done);
    assert!(pass.is_held_up());
    drop(held);
    keyspace.parked.0.lock().insert(Lock::Slot(slot), Arc::default());
    pass.step(&keyspace, &mut |_| false, &mut done);
    assert!(pass.is_held_up() && done == before);
    keyspace.parked.0.lock().clear();

    while !pass.is_over() {
        pass.step(&keyspace, &mut |_| false, &mut done);
        assert!(!pass.is_held_up());
    }
    assert_eq!(done.key_misses, 200);
}

#[test]
fn a_slot_that_stays_busy_is_left_to_the_next_pass() {
    let keyspace = Keyspace::new();
    write(&keyspace, 0, (0, 0, 1));
    write(&keyspace, 0, (0, 1, 1));
    let held = keyspace.lock(slot_of(b"a"));
    assert_eq!(whole_pass(&keyspace, false, &mut |_| true).key_hits, 1);
    drop(held);
    assert_eq!(whole_pass(&keyspace, false, &mut |_| true).key_hits, 2);
}

/// The addresses that a collection asks about, and the most of them in one call.
fn addresses(collection: &mut dyn Collection, moves: bool) -> (BTreeSet<*const u8>, usize) {
    let mut all = BTreeSet::new();
    let mut most = 0;
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let before = all.len();
        cursor = collection.relocate(from, &mut |address| {
            all.insert(address);
            moves
        });
        most = most.max(all.len() - before);
    }
    (all, most)
}

#[test]
fn a_large_document_moves_in_steps_but_for_what_it_shares() {
    let mut document = document(300);
    let memory = document.memory();
    let (all, most) = addresses(&mut document, false);
    assert!(all.len() > memory / 2048 && most < 100, "{} allocations, {most} at once", all.len());
    let clone = document.clone();
    assert_eq!(addresses(&mut document, true).0.len(), 1, "only the root's box is its own");
    drop(clone);
    addresses(&mut document, true);
    let (after, _) = addresses(&mut document, false);
    assert!(after != all && after.len() == all.len() && document.memory() == memory);
}

#[test]
fn a_filter_of_many_layers_moves_in_steps() {
    let mut filter = filter(1, 25);
    let layers = filter.layers().len();
    let (all, most) = addresses(&mut filter, false);
    assert!(layers > 16 && all.len() == layers + 2 && most < all.len());
    addresses(&mut filter, true);
    assert!((0..25u32).all(|item| filter.contains(&item.to_le_bytes())));
}

#[test]
fn a_skimming_pass_samples_keys_that_stay_and_finds_a_slot_of_loose_ones() {
    let keyspace = Keyspace::new();
    let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
    for number in 0..40_000 {
        locked.put_bytes(format!("{{{}}}{number}", number % 40).as_bytes(), b"", Deadline::Never);
    }
    drop(locked);
    let run = |mut pass: Relocation, loose: &[*const u8]| {
        let mut done = Relocated::default();
        while !pass.is_over() {
            pass.step(&keyspace, &mut |address| loose.binary_search(&address).is_ok(), &mut done);
        }
        done
    };
    assert_eq!(run(Relocation::new(false), &[]).key_misses, 40_000);

    let last = occupied_in(&keyspace).last().unwrap();
    let mut loose = Vec::from_iter(keyspace.lock(last).iter().map(|record| record.address()));
    loose.sort_unstable();
    let done = run(Relocation::new(false).skimming(), &loose);
    assert!(done.key_hits == 1000 && done.key_misses < 6000, "{done:?}");
    assert_eq!(done.hits + done.misses - done.key_hits - done.key_misses, 40, "every table is looked at");
}
