//! The changes that the application's hooks have yet to be told. Unlike a listener's queue it loses none: while a hook is busy,
//! changes are merged, and beyond a limit keys give way to their slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_wire::invalidation::Reason;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;

use crate::events::{Event, Observer};
use crate::memory::told::Start;
use crate::start::changes::Changes;

/// Keys that are kept by name; of further ones the slots are.
const MAX_KEYS: usize = 100_000;
/// Bytes of them, likewise.
const MAX_BYTES: usize = 16 << 20;

/// What has come since it was last taken.
#[derive(Debug, Default)]
pub struct Untold {
    pub changes: Changes,
    /// Some shard could not be resumed.
    pub is_cold: bool,
    /// Where the application stands once it has dealt with all this, of the shards that have said something.
    pub positions: BTreeMap<u32, Position>,
    bytes: usize,
}

impl Untold {
    fn add_key(&mut self, key: &Bytes) {
        if self.changes.contains(key) {
            return;
        }
        if self.changes.keys.len() < MAX_KEYS && self.bytes + key.len() <= MAX_BYTES {
            self.bytes += key.len();
            self.changes.keys.insert(key.clone());
        } else {
            self.changes.slots.insert(slot_of(key));
        }
    }

    fn add_slots(&mut self, ranges: &[(u16, u16)]) {
        self.changes.slots.extend(ranges.iter().flat_map(|(first, last)| *first..=*last));
    }
}

/// Filled by the task that follows the streams, emptied by the one that calls the hooks.
#[derive(Debug, Default)]
pub struct Backlog {
    untold: Mutex<Untold>,
    grown: Notify,
}

impl Backlog {
    pub fn take(&self) -> Untold {
        std::mem::take(&mut self.untold.lock())
    }

    /// Waits until there may be something to take.
    pub async fn grown(&self) {
        self.grown.notified().await;
    }
}

impl Observer for Backlog {
    fn observe(&self, event: &Event) {
        let mut untold = self.untold.lock();
        let to = match event {
            Event::Subscribed(shard) => {
                untold.is_cold |= shard.start == Start::Flush;
                if shard.start != Start::Resumed {
                    untold.add_slots(&shard.slots);
                }
                shard.position
            }
            Event::Changed { keys, to } => {
                keys.iter().for_each(|key| untold.add_key(key));
                *to
            }
            Event::Dropped { slots, reason, to } => {
                untold.is_cold |= matches!(reason, Reason::Window | Reason::Lineage);
                untold.add_slots(slots);
                *to
            }
            _ => return,
        };
        untold.positions.insert(to.shard, to);
        self.grown.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn however_long_nobody_takes_them_no_change_is_lost() {
        let backlog = Backlog::default();
        let key = |n: u64| Bytes::from(format!("{n:01000}"));
        let at = |index| Position { shard: 1, lineage: 7, index };
        let count = (MAX_BYTES / 1000 + 50) as u64;
        (0..count).for_each(|n| backlog.observe(&Event::Changed { keys: [key(n)].into(), to: at(n) }));
        let untold = backlog.take();
        assert_eq!(untold.changes.keys.len(), MAX_BYTES / 1000);
        assert!((count - 100..count).all(|n| untold.changes.contains(key(n))) && !untold.is_cold);
        assert_eq!(untold.positions[&1], at(count - 1));
        backlog.observe(&Event::Dropped { slots: vec![(3, 4)], reason: Reason::Window, to: at(count) });
        let untold = backlog.take();
        assert!(untold.is_cold && untold.changes.keys.is_empty() && untold.changes.slots == [3, 4].into());
    }
}
