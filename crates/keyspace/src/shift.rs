//! Moving every time that a keyspace holds, when its log's time is [shifted](slotcast_base::log_clock::Shift).

use slotcast_base::time::Millis;
use slotcast_wire::slot::SLOTS;

use crate::locked::Locked;
use crate::memory::record::Record;
use crate::reclaim::last_use::LastUse;

/// Commands take no later deadline.
const LATEST: Millis = i64::MAX as Millis;

impl Locked<'_> {
    /// Moves all deadlines and times of use in the held slots by so many milliseconds. No key changes for a client: each has the
    /// time to live that it had, and its version. A snapshot that is being written is given up.
    pub fn shift_times(&mut self, by: i64) {
        let (keyspace, now) = (self.keyspace(), self.now());
        let shifted = |time: Millis| time.saturating_add_signed(by).clamp(1, LATEST);
        keyspace.lose_cut();
        for number in 0..SLOTS as u16 {
            for record in self.held_slot_mut(number).into_iter().flat_map(|slot| slot.iter_mut()) {
                let (before, used) = (record.usage(), record.last_use());
                shift(record, &shifted);
                if let Some(idle) = used.idle(now) {
                    record.touch(LastUse::before(shifted(now), idle, used.count(), used.is_unshared()));
                }
                keyspace.totals.add(record.usage() - before);
            }
        }
        keyspace.deadlines.outdate();
    }
}

fn shift(record: &mut Record, shifted: &dyn Fn(Millis) -> Millis) {
    if let Some(deadline) = record.expires_at() {
        let old = std::mem::replace(record, Record::inline(b"", b"", None));
        *record = old.with_deadline(Some(shifted(deadline)));
    }
    if record.is_boxed() || record.usage().dated > 0 {
        record.edit(|value| value.collection_mut().into_iter().for_each(|value| value.shift_times(shifted)));
    }
}
