//! A pass over all records of a keyspace in the background, in steps that hold no lock for long, however large a slot is.
//!
//! A record that stays in place is met once. A table that changes its size in the middle of a pass is begun again. A step ends
//! at a busy slot, and the next one begins there.
//!
//! A table that is rebuilt at the same size, as by a [relocation](crate::memory::relocation), is not begun again. A record may then
//! be met twice, or move behind the cursor and wait for the next pass.

use parking_lot::MutexGuard;
use slotcast_base::prefetch::prefetch;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::brief_wait::BriefWait;
use crate::memory::record::Record;
use crate::memory::slot::Position;

/// Buckets that are looked at under one lock.
const BUCKETS_AT_ONCE: usize = 256;
/// The table of the slot so far ahead is fetched meanwhile.
const SLOTS_AHEAD: usize = 4;
/// A slot that so many steps have found busy is left to the next pass, or it would keep this one from all slots behind it.
const MAX_BUSY_STEPS: u32 = 100;

impl Keyspace {
    /// Shows the next records with their slots, and takes one from `budget` for each of them and for each lock. Whether the
    /// pass is over.
    pub fn sweep(&self, at: &mut Position, budget: &mut usize, mut show: impl FnMut(u16, &Record)) -> bool {
        while at.slot < SLOTS && *budget > 0 {
            self.prefetch_position(((at.slot + SLOTS_AHEAD) % SLOTS) as u16, 0);
            let Some(slot) = BriefWait::default().lock(self, at.slot as u16) else {
                at.busy_steps += 1;
                if at.busy_steps >= MAX_BUSY_STEPS {
                    *at = Position { slot: at.slot + 1, ..Position::default() };
                }
                return false;
            };
            if slot.buckets() != at.buckets {
                (at.bucket, at.buckets) = (0, slot.buckets());
            }
            let records =
                || slot.in_buckets(at.bucket..at.bucket + BUCKETS_AT_ONCE).map(|(_, record)| record);
            records().for_each(|record| prefetch(record.address()));
            let shown = records().map(|record| show(at.slot as u16, record)).count();
            *budget = budget.saturating_sub(shown + 1);
            at.bucket += BUCKETS_AT_ONCE;
            if at.bucket >= at.buckets {
                (at.slot, at.bucket, at.busy_steps) = (at.slot + 1, 0, 0);
            }
            // The next turn may want the same slot at once, and would get it before a thread that is blocked on it.
            MutexGuard::unlock_fair(slot);
        }
        at.slot == SLOTS
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};

    #[test]
    fn a_large_slot_is_passed_in_steps_and_wholly_though_it_grows() {
        let keyspace = Keyspace::new();
        let put = |keys: std::ops::Range<u32>| {
            let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
            keys.for_each(|n| locked.put_bytes(format!("{{a}}{n}").as_bytes(), b"", Deadline::Never));
        };
        put(0..3000);
        let (mut at, mut met) = (Position::default(), BTreeSet::new());
        loop {
            let before = met.len();
            if keyspace.sweep(&mut at, &mut 100, |_, record| _ = met.insert(record.key().to_vec())) {
                break;
            }
            assert!(met.len() - before < 100 + BUCKETS_AT_ONCE);
            if met.len() > 1000 && keyspace.usage().keys == 3000 {
                put(3000..9000);
            }
        }
        assert_eq!(met.len(), 9000);
    }
}
