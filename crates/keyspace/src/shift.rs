//! Moving every time that a keyspace holds, when its log's time is [shifted](slotcast_base::log_clock::Shift).

use slotcast_base::time::Millis;
use slotcast_wire::slot::SLOTS;

use crate::locked::Locked;
use crate::memory::record::Record;
use crate::reclaim::last_use::LastUse;
use crate::types::value::Value;

/// Commands take no later deadline.
const LATEST: Millis = i64::MAX as Millis;

impl Locked<'_> {
    /// Moves all deadlines and times of use in the held slots by so many milliseconds. No key changes for a client: each has the
    /// time to live that it had, and its version. A snapshot that is being written is given up.
    pub fn shift_times(&mut self, by: i64) {
        let (keyspace, now) = (self.keyspace(), self.now());
        keyspace.lose_cut();
        for number in 0..SLOTS as u16 {
            for record in self.held_slot_mut(number).into_iter().flat_map(|slot| slot.iter_mut()) {
                let (before, used) = (record.usage(), record.last_use());
                shift_record(record, by);
                if let Some(idle) = used.idle(now) {
                    record.touch(LastUse::before(
                        shift_time(now, by),
                        idle,
                        used.count(),
                        used.is_unshared(),
                    ));
                }
                keyspace.totals.add(record.usage() - before);
            }
        }
        keyspace.deadlines.outdate();
    }
}

/// A time, so many milliseconds later.
pub fn shift_time(time: Millis, by: i64) -> Millis {
    time.saturating_add_signed(by).clamp(1, LATEST)
}

/// Moves the times that a value holds.
pub fn shift_value(value: &mut Value, by: i64) {
    if let Some(collection) = value.collection_mut().filter(|_| by != 0) {
        collection.shift_times(&|time| shift_time(time, by));
    }
}

/// Moves those and a record's deadline.
pub fn shift_record(record: &mut Record, by: i64) {
    if let Some(deadline) = record.expires_at() {
        let old = std::mem::replace(record, Record::inline(b"", b"", None));
        *record = old.with_deadline(Some(shift_time(deadline, by)));
    }
    if record.is_boxed() || record.usage().dated > 0 {
        record.edit(|value| shift_value(value, by));
    }
}
