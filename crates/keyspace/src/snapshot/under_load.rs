//! Tests of cuts whose consumers are slower than the writers, and of several databases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotcast_wire::slot::{SLOTS, slot_of};

use crate::Keyspace;
use crate::effect::Nobody;
use crate::locked::{Deadline, Locked, Needs};
use crate::snapshot::cut::Cut;
use crate::snapshot::hold::hold;
use crate::snapshot::item::ITEMS;
use crate::snapshot::throttle::{LONG_PATIENCE, PATIENCE};
use crate::snapshot::{Reader, digest};
use crate::types::list::{End, List};

const SLICE: usize = 64 << 10;
const LIMIT: usize = 512 << 10;
const VALUE: usize = 20_000;
const KEYS: usize = 200;

fn each_key(keyspace: &Keyspace, mut change: impl FnMut(&mut Locked<'_>, &[u8])) {
    for key in (0..KEYS).map(|n| format!("key:{n}").into_bytes()) {
        change(&mut Locked::new(keyspace, &Needs::Slot(slot_of(&key)), 1, 0, &Nobody), &key);
    }
}

fn put(locked: &mut Locked<'_>, key: &[u8]) {
    locked.put_bytes(key, &[b'x'; VALUE], Deadline::Never);
}

fn filled() -> Arc<Keyspace> {
    let first = Arc::new(Keyspace::new());
    (0..2).for_each(|number| each_key(first.database(number), put));
    first
}

fn digests(first: &Arc<Keyspace>) -> Vec<u64> {
    let sum = |keyspace| (0..SLOTS as u16).map(|slot| digest(keyspace, slot)).fold(0, u64::wrapping_add);
    first.databases().map(|keyspace| sum(keyspace)).collect()
}

fn begin(first: &Arc<Keyspace>, limit: usize) -> Cut {
    let mut cut = Cut::within(ITEMS, SLICE, Some(limit));
    cut.add(first, |_| true);
    cut
}

/// The digests of what a cut holds.
fn consume(mut cut: Cut, mut between: impl FnMut(&Cut)) -> Vec<u64> {
    let (restored, mut readers) = (Arc::new(Keyspace::new()), BTreeMap::new());
    while let Some(chunk) = cut.next() {
        let new = || Reader::new(restored.database(cut.database()).clone());
        readers.entry(cut.database()).or_insert_with(new).take(&chunk.unwrap()).unwrap();
        between(&cut);
    }
    readers.into_values().for_each(|reader| drop(reader.finish().unwrap()));
    digests(&restored)
}

/// The consumer begins only when the writer has reached the limit.
fn ends_within_its_limit(first: &Arc<Keyspace>, write: impl FnOnce() + Send) {
    let (expected, cut) = (digests(first), begin(first, LIMIT));
    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        while cut.held() < LIMIT {
            assert!(!writer.is_finished(), "what it changed was not counted");
            std::thread::yield_now();
        }
        let slowly = |cut: &Cut| {
            std::thread::sleep(Duration::from_millis(1));
            assert!(cut.held() < 2 * LIMIT, "{} bytes are held", cut.held());
        };
        assert_eq!(consume(cut, slowly), expected);
    });
}

#[test]
fn a_writer_that_holds_all_slots_waits_for_the_consumer() {
    let first = filled();
    ends_within_its_limit(&first, || {
        for locked in hold(&first, 1).iter_mut().rev() {
            (0..KEYS).for_each(|n| assert!(locked.set_deadline(format!("key:{n}").as_bytes(), Some(99))));
        }
    });
}

#[test]
fn new_keys_wait_for_flushed_ones() {
    let first = filled();
    ends_within_its_limit(&first, || {
        hold(&first, 1).iter_mut().for_each(Locked::flush);
        each_key(first.database(1), put);
    });
}

#[test]
fn large_collections_count_when_they_are_removed() {
    let first = Arc::new(Keyspace::new());
    let push = |list: &mut List| (true, (0..4).for_each(|_| list.push(End::Left, &[b'x'; VALUE])));
    each_key(&first, |locked, key| locked.edit(key, push).unwrap());
    ends_within_its_limit(&first, || each_key(&first, |locked, key| assert!(locked.remove(key))));
}

#[test]
fn a_stalled_consumer_loses_its_cut_and_no_other() {
    let first = filled();
    let (expected, begun) = (digests(&first), Instant::now());
    let (mut stalled, other) = (begin(&first, LIMIT), begin(&first, usize::MAX));
    each_key(&first, put);
    assert!(begun.elapsed() >= PATIENCE);
    assert_eq!(stalled.held(), 0);
    assert!(stalled.next().unwrap().is_err() && stalled.next().is_none());
    assert_eq!(consume(other, |_| ()), expected);
}

#[test]
fn a_cut_follows_its_tables_through_swaps() {
    let first = filled();
    let (expected, cut, mut pulls) = (digests(&first), begin(&first, usize::MAX), 0);
    first.database(2);
    let swap = |_: &Cut| {
        pulls += 1;
        if pulls % 10 == 0 {
            let mut held = hold(&first, 1);
            let [one, other] = held.get_disjoint_mut([pulls % 3, (pulls + 1) % 3]).unwrap();
            one.swap(other);
            put(one, format!("key:{pulls}").as_bytes());
            other.remove(format!("key:{}", pulls + 1).as_bytes());
        }
    };
    assert_eq!(consume(cut, swap), expected);
}

#[test]
fn a_bounded_wait_ends_a_cut_that_does_not_count_as_stalled() {
    let first = filled();
    let (mut cut, begun) = (begin(&first, LIMIT).patient(), Instant::now());
    cut.bound_each_wait();
    each_key(&first, put);
    assert!(begun.elapsed() < LONG_PATIENCE && cut.next().unwrap().is_err());
}
