//! Locking slots for work that no client has asked for: expiry, eviction and sampling.
//!
//! Such work shares its thread with the housekeeping or with other clients' connections, and a slow write may hold a slot for
//! seconds. So it leaves a busy slot out, and comes back to it later.

use std::time::Duration;

use parking_lot::MutexGuard;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::memory::slot::Slot;

/// Far longer than an ordinary command holds a slot.
const LONGEST_WAIT: Duration = Duration::from_millis(1);

/// The locks of one step of background work. Once it has waited in vain it takes only free locks, because the write that holds
/// one slot may hold all of them.
#[derive(Debug, Default)]
pub struct BriefWait {
    has_timed_out: bool,
}

impl BriefWait {
    /// Locks a slot; `None`: it is busy.
    pub fn lock<'k>(&mut self, keyspace: &'k Keyspace, slot: u16) -> Option<MutexGuard<'k, Slot>> {
        let slot = &keyspace.slots[slot as usize % SLOTS].slot;
        let guard = if self.has_timed_out { slot.try_lock() } else { slot.try_lock_for(LONGEST_WAIT) };
        self.has_timed_out |= guard.is_none();
        guard
    }

    /// Whether any slot was busy.
    pub fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::memory::slot::Position;
    use crate::reclaim::eviction::{Choice, First, Policy};
    use crate::reclaim::expiry::lapsed;
    use crate::reclaim::sample::Sampler;
    use crate::reclaim::shared_uses::{merge, put};

    const KEYS: [&[u8]; 2] = [b"busy", b"free"];

    /// Each test holds a slot itself, so code that waits for it never returns.
    fn keyspace() -> Keyspace {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 1, 0, &Nobody);
        KEYS.iter().for_each(|key| locked.put_bytes(key, b"v", Deadline::At(1_000)));
        drop(locked);
        keyspace
    }

    #[test]
    fn expiry_leaves_a_busy_slot_for_later() {
        let keyspace = keyspace();
        assert!(lapsed(&keyspace, 1, 10).keys.is_empty());
        let held = keyspace.lock(slot_of(b"busy"));
        let due = lapsed(&keyspace, 2_000, 10);
        assert_eq!((due.keys, due.has_more), (vec![Box::from(KEYS[1])], false));
        drop(held);
        assert_eq!(lapsed(&keyspace, 2_200, 10).keys, [Box::from(KEYS[0])]);
    }

    #[test]
    fn eviction_chooses_among_the_free_slots() {
        let (keyspace, policy) = (keyspace(), Policy { volatile: false, first: First::LeastRecent });
        let _held = keyspace.lock(slot_of(b"busy"));
        let choice = Choice { keyspace: &keyspace, serves: &|_| true, policy, now: 2, seed: 0 };
        let victims = choice.victims(&mut Sampler::default(), 1 << 20, 5);
        assert_eq!(Vec::from_iter(victims.iter().map(|victim| &*victim.key)), [KEYS[1]]);
    }

    #[test]
    fn a_sweep_stops_at_a_busy_slot_and_goes_on_there() {
        let (keyspace, mut at, mut uses, mut met) = (keyspace(), Position::default(), Vec::new(), 0);
        let mut sweep = |uses: &mut Vec<u8>| {
            keyspace.sweep(&mut at, &mut (2 * SLOTS), |slot, record| {
                put(slot, record, 2, uses);
                met += 1;
            })
        };
        let held = keyspace.lock(slot_of(b"busy"));
        assert!(!sweep(&mut uses));
        drop(held);
        assert!(sweep(&mut uses));
        assert_eq!(met, 2);
        let _held = keyspace.lock(slot_of(b"busy"));
        assert!(!uses.is_empty() && merge(&keyspace, &uses, 3).is_ok());
    }

    #[test]
    fn a_busy_slot_can_be_counted_but_not_held() {
        let keyspace = keyspace();
        let (slot, mut locked) = (slot_of(b"busy"), Locked::new(&keyspace, &Needs::Nothing, 1, 0, &Nobody));
        let held = keyspace.lock(slot);
        assert_eq!(keyspace.slot_len(slot), 1);
        assert!(!locked.hold_all_unless_busy() && !locked.hold_unless_busy(slot, &mut BriefWait::default()));
        drop(held);
        assert!(locked.hold_all_unless_busy() && locked.remove(b"busy"));
        assert_eq!(keyspace.slot_len(slot), 0);
    }
}
