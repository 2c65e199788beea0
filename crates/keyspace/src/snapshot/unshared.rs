//! Estimates the memory that only a cut's clone of a large collection holds. The two share their blocks until those change.

use crate::memory::record::Record;
use crate::types::filter::Filter;
use crate::types::value::{Value, ValueRef};

/// What an edit copies of the shared blocks, about.
const EDIT_BYTES: usize = 4 << 10;
/// The same for lists and streams. They change at their ends, where one copy serves many edits.
const QUEUE_EDIT_BYTES: usize = 64;

/// Of one clone.
pub(super) struct Unshared {
    /// The estimate.
    pub bytes: usize,
    all: usize,
    /// The collection's size before its last change. What it has lost since, the clone still holds.
    before: usize,
}

impl Unshared {
    /// Of a record that has just been cloned.
    pub fn of(record: &Record) -> Self {
        Self { bytes: 0, all: record.memory(), before: record.memory() }
    }

    /// What the next change of the record adds.
    pub fn cost(&self, record: &Record, is_replaced: bool) -> usize {
        let copied = match record.value() {
            _ if is_replaced => self.all,
            ValueRef::Collection(value) if matches!(*value, Value::List(_) | Value::Stream(_)) => {
                QUEUE_EDIT_BYTES
            }
            // An item of a filter changes a page for each of its hashes.
            value => {
                let last = value.of::<Filter>().and_then(|filter| filter.layers().last());
                EDIT_BYTES * last.map_or(1, |layer| layer.head().hashes as usize)
            }
        };
        (copied + self.before.saturating_sub(record.memory())).min(self.all - self.bytes)
    }

    /// Adds that, and returns it.
    pub fn charge(&mut self, record: &Record, is_replaced: bool) -> usize {
        let cost = self.cost(record, is_replaced);
        (self.bytes, self.before) = (self.bytes + cost, record.memory());
        cost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::list::{End, List};

    #[test]
    fn a_queue_costs_what_is_popped_and_hardly_what_is_pushed() {
        let mut list = List::default();
        (0..100).for_each(|_| list.push(End::Right, &vec![1; 100_000]));
        let record = |list: &List| Record::of(b"jobs", Value::List(list.clone()), None);
        let mut clone = Unshared::of(&record(&list));
        for _ in 0..1000 {
            clone.charge(&record(&list), false);
            list.push(End::Right, b"job");
        }
        assert!(clone.bytes < 100_000, "{}", clone.bytes);
        for _ in 0..50 {
            clone.charge(&record(&list), false);
            list.pop(End::Left);
        }
        assert!((4_800_000..6_000_000).contains(&clone.bytes), "{}", clone.bytes);
    }
}
