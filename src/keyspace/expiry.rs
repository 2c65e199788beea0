//! Finding records whose time has come, or that of some of their elements.
//!
//! What is past its deadline is absent for every command already; what is left is to give its memory back and to
//! let caches know. The walk is a cursor over slots with a budget of records per step, so a step's cost is bounded
//! whatever the keyspace's size; the finder only names keys, removing them is a write like any other.

use std::iter::repeat_n;

use slotcast_wire::slot::SLOTS;

use crate::keyspace::Keyspace;
use crate::time::Millis;

/// Elements of a record that are removed at once: so its slot is never locked for long. One of which more are past their
/// deadline is named several times.
pub const ELEMENTS_AT_ONCE: usize = 128;

/// Keys that are removed at once, expired or evicted, end with the one that brings their names to so many bytes: the names
/// are copied, and go into the log. The others wait for the next time.
pub const NAME_BYTES: usize = 4 << 20;

/// Walks from `cursor` over at most `budget` records (finishing a slot it has begun), and names at most `most` keys
/// past their deadline, within [`NAME_BYTES`]. The cursor wraps after the last slot. Costs nothing while no key has a deadline.
pub fn lapsed(
    keyspace: &Keyspace,
    now: Millis,
    cursor: &mut u16,
    budget: usize,
    most: usize,
) -> Vec<Box<[u8]>> {
    let mut found = Vec::new();
    let (mut left, mut bytes) = (budget, 0);
    let usage = keyspace.usage();
    if usage.volatile == 0 && usage.dated == 0 {
        return found;
    }
    for _ in 0..SLOTS {
        let slot = keyspace.lock(*cursor);
        for record in slot.iter().filter(|record| record.is_volatile()) {
            let is_gone = record.expires_at().is_some_and(|deadline| deadline <= now);
            let times = if is_gone { 1 } else { record.lapsed_elements(now).div_ceil(ELEMENTS_AT_ONCE) };
            for key in repeat_n(record.key(), times) {
                found.push(Box::from(key));
                bytes += key.len();
                if found.len() >= most || bytes >= NAME_BYTES {
                    return found;
                }
            }
        }
        left = left.saturating_sub(slot.len());
        *cursor = (*cursor + 1) % SLOTS as u16;
        if left == 0 {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::collection::Collection;
    use crate::keyspace::effect::Nobody;
    use crate::keyspace::hash::Hash;
    use crate::keyspace::locked::{Deadline, Locked, Needs};

    #[test]
    fn long_names_are_found_few_at_a_time() {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        for byte in 0..3 {
            locked.put_bytes(&[&b"{a}"[..], &vec![byte; NAME_BYTES / 2]].concat(), b"", Deadline::At(10));
        }
        drop(locked);
        assert_eq!(lapsed(&keyspace, 10, &mut 0, 100, 10).len(), 2);
    }

    #[test]
    fn names_lapsed_keys_once_their_time_has_come() {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        locked.put_bytes(b"early", b"", Deadline::At(10));
        locked.put_bytes(b"late", b"", Deadline::At(20));
        locked.put_bytes(b"never", b"", Deadline::Never);
        drop(locked);
        let mut cursor = 77;
        assert!(lapsed(&keyspace, 9, &mut cursor, 100, 10).is_empty());
        assert_eq!(lapsed(&keyspace, 10, &mut cursor, 100, 10), [Box::from(*b"early")]);
        assert_eq!(lapsed(&keyspace, 20, &mut cursor, 100, 10).len(), 2);
        assert_eq!(lapsed(&keyspace, 20, &mut cursor, 100, 1).len(), 1);
    }

    #[test]
    fn a_hash_is_named_as_often_as_its_lapsed_fields_take() {
        let keyspace = Keyspace::new();
        let mut hash = Hash::default();
        for n in 0..300u32 {
            hash.set(&n.to_le_bytes(), b"", 0);
            hash.date(&n.to_le_bytes(), Some(if n < 200 { 10 } else { 20 }));
        }
        Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody).put(b"h", hash, Deadline::Never);
        let mut cursor = 0;
        assert!(lapsed(&keyspace, 9, &mut cursor, 100, 10).is_empty());
        assert_eq!(lapsed(&keyspace, 20, &mut cursor, 100, 2).len(), 2);
        for (now, left) in [(10, 172), (10, 100), (10, 100), (20, 0)] {
            let names = lapsed(&keyspace, now, &mut cursor, 100, 1);
            let mut locked = Locked::new(&keyspace, &Needs::Everything, now, 0, &Nobody);
            let gone = names.iter().any(|key| locked.expire(key));
            assert_eq!(gone, left == 0);
            assert_eq!(locked.get::<Hash>(b"h").unwrap().map_or(0, Hash::len), left);
        }
        assert_eq!((keyspace.usage().keys, keyspace.usage().dated), (0, 0));
    }
}
