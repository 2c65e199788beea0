//! The uses of keys as bytes, from one replica to another.
//!
//! Every replica applies the writes, but a read is seen by one alone. Without this a new leader would take the keys that are
//! read most, and so written least, for the coldest. A read only sets a bit in its record; a sweep collects those later.
//!
//! ```text
//! use = slot u16 | count u8 | idle milliseconds (short) | key (short bytes)
//! ```
//!
//! Idle times, not moments, so that the nodes' clocks need not agree.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::time::Millis;
use slotcast_wire::slot::SLOTS;
use smallvec::SmallVec;

use crate::brief_wait::BriefWait;
use crate::memory::record::Record;
use crate::reclaim::last_use::LastUse;
use crate::{FETCHED_AT_ONCE, Keyspace, prefetch_keys};

/// The uses of longer keys stay where they are.
const MAX_KEY: usize = 1024;

/// Appends the last use of a record, if one is known; the record counts as shared then. Its slot must be locked.
pub fn put(slot: u16, record: &Record, now: Millis, out: &mut Vec<u8>) {
    let used = record.last_use();
    let Some(idle) = used.idle(now).filter(|_| record.key().len() <= MAX_KEY) else { return };
    out.extend_from_slice(&slot.to_le_bytes());
    out.push(used.count());
    put_short(out, idle);
    put_short_bytes(out, record.key());
    record.touch(used.shared());
}

/// Takes in another replica's uses: of each key the later use and the higher count stay. Those of busy slots are dropped.
pub fn merge(keyspace: &Keyspace, mut bytes: &[u8], now: Millis) -> Result<(), Malformed> {
    let mut wait = BriefWait::default();
    while !bytes.is_empty() {
        let mut uses = SmallVec::<_, FETCHED_AT_ONCE>::new();
        let mut places = SmallVec::<_, FETCHED_AT_ONCE>::new();
        while !bytes.is_empty() && uses.len() < FETCHED_AT_ONCE {
            let (slot, [count]) = (u16::from_le_bytes(take(&mut bytes)?) % SLOTS as u16, take(&mut bytes)?);
            let (idle, key) = (read_short(&mut bytes)?, read_short_bytes(&mut bytes)?);
            keyspace.prefetch_slot(slot);
            places.push((keyspace, slot, keyspace.hash(key)));
            uses.push((key, idle, count));
        }
        prefetch_keys(&places);
        let counting = keyspace.uses.counting();
        for ((_, slot, hash), (key, idle, count)) in places.into_iter().zip(uses) {
            let Some(slot) = wait.lock(keyspace, slot) else { continue };
            let Some(record) = slot.find(hash, key) else { continue };
            let (own, other) = (record.last_use(), LastUse::before(now, idle, count, false));
            let idle = own.idle(now).map_or(idle, |own| own.min(idle));
            // A frequency falls from the last use on, so both are taken as of the later one.
            let count =
                |used: LastUse| counting.frequency(used, now.saturating_sub(idle)).unwrap_or(used.count());
            record.touch(LastUse::before(now, idle, count(own).max(count(other)), own.is_unshared()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::reclaim::uses::Counting;

    fn at(keyspace: &Keyspace, now: Millis) -> Locked<'_> {
        Locked::new(keyspace, &Needs::Slot(slot_of(b"k")), now, 0, &Nobody)
    }

    #[test]
    fn a_read_reaches_a_replica_whose_clock_differs_and_takes_nothing_back() {
        let [leader, follower] = [(); 2].map(|()| Keyspace::new());
        for keyspace in [&leader, &follower] {
            keyspace.uses.count(Counting::Adaptive);
            at(keyspace, 1_000).put_bytes(b"k", b"v", Deadline::Never);
        }
        let last_use = |keyspace| at(keyspace, 1).live(b"k").unwrap().last_use();
        [2_000, 3_000].into_iter().for_each(|now| _ = at(&leader, now).find(b"k"));
        assert!(leader.uses.take_unshared() && last_use(&leader).is_unshared());
        let mut bytes = Vec::new();
        put(slot_of(b"k"), at(&leader, 1).live(b"k").unwrap(), 3_500, &mut bytes);
        merge(&follower, &bytes, 9_500).unwrap();
        assert_eq!(last_use(&follower), LastUse::new(9_000, 2, false));
        assert!(!last_use(&leader).is_unshared());
        at(&follower, 9_900).find(b"k");
        merge(&follower, &bytes, 10_000).unwrap();
        assert_eq!(last_use(&follower), LastUse::new(9_900, 3, true));
    }

    proptest! {
        #[test]
        fn nonsense_does_no_harm(bytes: Vec<u8>, now: u64) {
            let keyspace = Keyspace::new();
            let _ = merge(&keyspace, &bytes, now);
            prop_assert_eq!(keyspace.usage().keys, 0);
        }
    }
}
