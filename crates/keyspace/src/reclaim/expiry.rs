//! Finding records whose time has come, or that of some of their elements, without looking at the others.
//!
//! What is past its deadline is absent for every command already; what is left is to give its memory back and to let caches
//! know. This only names keys: removing them is a write like any other.
//!
//! Keys that are due come out of an index ([`Deadlines`](crate::reclaim::deadlines::Deadlines)). A slow sweep moves its horizon on,
//! and collects the deadlines that were too far away for it when they were set.

use std::iter::repeat_n;
use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::time::Millis;
use smallvec::SmallVec;

use crate::brief_wait::BriefWait;
use crate::memory::record::Record;
use crate::memory::slot::Position;
use crate::reclaim::deadlines::{Entry, Index};
use crate::{FETCHED_AT_ONCE, Keyspace, prefetch_keys};

/// Elements of a record that are removed at once: so its slot is never locked for long. One of which more are past their
/// deadline is named several times.
pub const ELEMENTS_AT_ONCE: usize = 128;

/// Keys that are removed at once, expired or evicted, end with the one that brings their names to so many bytes: the names
/// are copied, and go into the log. The others wait for the next time.
pub const NAME_BYTES: usize = 4 << 20;

/// Between two sweeps, at least; longer where a sweep takes more than half of it.
const MIN_SPAN: Millis = 10_000;
/// Records that a sweep looks at in a millisecond, unless deadlines are about to be missed: some thousandths of a core.
const SWEPT_PER_MILLI: u64 = 200;
/// It hurries from so long before that.
const HURRY: Millis = 2_000;
/// Records that it looks at in one call, at most: about a millisecond's work.
const SWEPT_AT_ONCE: usize = 1 << 15;

/// A key whose slot was busy is looked at again after so long.
const BUSY_RETRY: Millis = 100;

/// Keys past their deadline.
#[derive(Debug, Default)]
pub struct Lapsed {
    /// Their names.
    pub keys: Vec<Box<[u8]>>,
    /// Whether more are due.
    pub has_more: bool,
    /// Whether some may be that the sweep has not come to yet.
    pub is_searching: bool,
}

/// Does what is due of moving the horizon on; whether deadlines may be missed until it is called again.
fn sweep(index: &mut Index, keyspace: &Keyspace, now: Millis) -> bool {
    let horizon = &keyspace.deadlines.horizon;
    let span = (2 * keyspace.usage().keys.max(0) as u64 / SWEPT_PER_MILLI).max(MIN_SPAN);
    if index.sweep.is_none() && now.saturating_add(span) >= index.complete {
        horizon.fetch_max(now.saturating_add(2 * span), Relaxed);
        index.sweep = Some((Position::default(), now));
    }
    let Some((mut position, last)) = index.sweep.take() else { return false };
    let hurries = now.saturating_add(HURRY) >= index.complete;
    let paced = now.saturating_sub(last).saturating_mul(SWEPT_PER_MILLI) as usize;
    let mut budget = if hurries { SWEPT_AT_ONCE } else { paced.min(SWEPT_AT_ONCE) };
    let uncollected = index.complete..horizon.load(Relaxed);
    let collect = |slot, record: &Record| {
        // One that is overdue may have slipped through: a writer put it off whose clock was read earlier.
        if let Some(at) = record.lasts_until().filter(|at| uncollected.contains(at) || *at <= now) {
            index.add(at, Entry::new(slot, keyspace.hash(record.key())));
        }
    };
    match expiring(keyspace) == 0 || keyspace.sweep(&mut position, &mut budget, collect) {
        true => index.complete = uncollected.end,
        false => index.sweep = Some((position, now)),
    }
    // With budget left it has stopped at a busy slot, and hurrying would only hold its thread up.
    hurries && index.sweep.is_some() && budget == 0
}

fn expiring(keyspace: &Keyspace) -> usize {
    let usage = keyspace.usage();
    (usage.volatile + usage.dated).max(0) as usize
}

/// Names at most `most` keys past their deadline, within [`NAME_BYTES`]. Each is named once: if it is not removed then,
/// only the next sweep finds it again. The first call begins the index.
pub fn lapsed(keyspace: &Keyspace, now: Millis, most: usize) -> Lapsed {
    let mut index = keyspace.deadlines.index(keyspace.usage());
    let is_searching = sweep(&mut index, keyspace, now);
    let due = index.take(now, most);
    drop(index);
    let mut wait = BriefWait::default();
    let (keys, looked_at) = name(keyspace, &due, (now, most), &mut wait);
    if looked_at < due.len() {
        keyspace.deadlines.index(keyspace.usage()).due.extend(&due[looked_at..]);
    }
    // Keys that cannot be reached are no backlog: eviction would wait for the room that they are to make.
    let is_held_up = keys.is_empty() && wait.has_timed_out();
    Lapsed { keys, has_more: !is_held_up && (due.len() == most || looked_at < due.len()), is_searching }
}

/// Has [`lapsed`] name a key again, whose slot is busy now.
pub fn retry_later(keyspace: &Keyspace, (slot, hash): (u16, u64), now: Millis) {
    keyspace.deadlines.note((slot, hash), None, Some(now.saturating_add(BUSY_RETRY)), now);
}

/// The keys that entries stand for, as far as their time has come; and how many entries that took.
fn name(
    keyspace: &Keyspace,
    due: &[Entry],
    (now, most): (Millis, usize),
    wait: &mut BriefWait,
) -> (Vec<Box<[u8]>>, usize) {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    for (at, entry) in due.iter().enumerate() {
        if keys.len() >= most || bytes >= NAME_BYTES {
            return (keys, at);
        }
        if at % FETCHED_AT_ONCE == 0 {
            let next = due[at..].iter().take(FETCHED_AT_ONCE);
            let places = next.map(|entry| (keyspace, entry.slot(), entry.hash()));
            prefetch_keys(&places.collect::<SmallVec<_, FETCHED_AT_ONCE>>());
        }
        let Some(slot) = wait.lock(keyspace, entry.slot()) else {
            retry_later(keyspace, (entry.slot(), entry.hash()), now);
            continue;
        };
        let is_meant = |record: &Record| Entry::new(entry.slot(), keyspace.hash(record.key())) == *entry;
        let Some(record) = slot.find_by(entry.hash(), is_meant) else { continue };
        let is_gone = record.expires_at().is_some_and(|deadline| deadline <= now);
        let times = if is_gone { 1 } else { record.lapsed_elements(now).div_ceil(ELEMENTS_AT_ONCE) };
        if times == 0 {
            keyspace.deadlines.note((entry.slot(), entry.hash()), None, record.lasts_until(), now);
        }
        // Removing some of a record's elements reports the others.
        for key in repeat_n(record.key(), times.min(most - keys.len())) {
            keys.push(Box::from(key));
            bytes += key.len();
            if bytes >= NAME_BYTES {
                break;
            }
        }
    }
    (keys, due.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::reclaim::deadlines::TICK;
    use crate::types::collection::Collection;
    use crate::types::hash::Hash;

    fn at<'k>(keyspace: &'k Keyspace, key: &[u8], now: Millis) -> Locked<'k> {
        Locked::new(keyspace, &Needs::Slot(slotcast_wire::slot::slot_of(key)), now, 0, &Nobody)
    }

    /// Removes all that is named at this moment; how many keys went.
    fn expire(keyspace: &Keyspace, now: Millis) -> usize {
        let Lapsed { keys, has_more, is_searching } = lapsed(keyspace, now, 100);
        let gone = keys.iter().filter(|key| at(keyspace, key, now).expire(key)).count();
        gone + if has_more || is_searching || !keys.is_empty() { expire(keyspace, now) } else { 0 }
    }

    #[test]
    fn long_names_are_found_few_at_a_time_and_none_is_forgotten() {
        let keyspace = Keyspace::new();
        for byte in 0..3 {
            let key = [&b"{a}"[..], &vec![byte; NAME_BYTES / 2]].concat();
            at(&keyspace, &key, 0).put_bytes(&key, b"", Deadline::At(10));
        }
        let [first, second] = [(); 2].map(|()| lapsed(&keyspace, TICK, 10));
        assert_eq!(
            (first.keys.len(), first.has_more, second.keys.len(), second.has_more),
            (2, true, 1, false)
        );
    }

    #[test]
    fn far_deadlines_take_no_memory_and_removed_keys_leave_little() {
        let keyspace = Keyspace::new();
        expire(&keyspace, 1);
        at(&keyspace, b"far", 1).put_bytes(b"far", b"", Deadline::At(100 * MIN_SPAN));
        assert_eq!((expire(&keyspace, 2), keyspace.deadlines.memory()), (0, 0));
        for _ in 0..100_000 {
            at(&keyspace, b"lock", 2).put_bytes(b"lock", b"", Deadline::At(5_000));
            at(&keyspace, b"lock", 2).remove(b"lock");
        }
        assert_eq!((expire(&keyspace, 3), keyspace.deadlines.memory()), (0, 0));
        assert_eq!(expire(&keyspace, 100 * MIN_SPAN + TICK), 1, "also when the clock jumps");
    }

    #[test]
    fn the_fields_of_a_hash_go_each_in_its_time() {
        let keyspace = Keyspace::new();
        expire(&keyspace, 1);
        let mut hash = Hash::default();
        for n in 0..30_000u32 {
            hash.set(&n.to_le_bytes(), b"", 0);
            hash.date(&n.to_le_bytes(), Some(if n < 20_000 { 10 * TICK } else { 20 * TICK }));
        }
        at(&keyspace, b"h", 1).put(b"h", hash, Deadline::Never);
        for (now, left) in [(9 * TICK, 30_000), (10 * TICK, 10_000), (20 * TICK, 0)] {
            expire(&keyspace, now);
            assert_eq!(at(&keyspace, b"h", 1).get::<Hash>(b"h").unwrap().map_or(0, Hash::len), left);
        }
        assert_eq!((keyspace.usage().keys, keyspace.usage().dated), (0, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn no_key_outlives_its_tick(steps in proptest::collection::vec((0..8u8, 0..6u8, 0..3_000u64), 0..150)) {
            let (keyspace, mut now) = (Keyspace::new(), TICK);
            for (step, key, ticks) in steps {
                let (key, deadline) = (&[key], now + ticks * TICK);
                match step {
                    0 => at(&keyspace, key, now).put_bytes(key, b"", Deadline::At(deadline)),
                    1 => drop(at(&keyspace, key, now).set_deadline(key, Some(deadline))),
                    2 => drop(at(&keyspace, key, now).set_deadline(key, None)),
                    3 => drop(Locked::new(&keyspace, &Needs::Everything, now, 0, &Nobody).rename(key, &[0])),
                    4 if ticks < 300 => keyspace.deadlines.stop(),
                    _ => {
                        now += ticks / 8 * TICK;
                        expire(&keyspace, now);
                        let live = (0..6).filter(|key| !at(&keyspace, &[*key], now).is_absent(&[*key])).count();
                        prop_assert_eq!(keyspace.usage().keys, live as i64);
                    }
                }
            }
        }
    }
}
