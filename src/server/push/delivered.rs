//! The [numbered messages](slotcast_shard::forwarding::messages) that this node has delivered. Each may come from the log and from
//! other nodes, and the first arrival counts.
//!
//! A connection begins its next batch only when a node has the messages of the last, or is named as lagging. So it is enough to
//! remember each connection's newest batch.

use hashbrown::HashMap;
use slotcast_shard::forwarding::messages::MessageId;

/// Bytes after which the connections are forgotten that have published nothing since the last time. A copy that arrives even later
/// is delivered again.
const GENERATION_BYTES: usize = 4 << 20;
/// What a connection takes besides its counts.
const OVERHEAD: usize = 96;
/// Counts that are kept of a batch. Only scripts publish more, and no reply counts their receivers.
const MAX_COUNTS: usize = 1 << 16;

/// See the module's documentation.
#[derive(Default)]
pub struct Delivered {
    recent: HashMap<u64, Progress>,
    older: HashMap<u64, Progress>,
    recent_bytes: usize,
}

#[derive(Default)]
struct Progress {
    batch: u64,
    /// The number of its first message that is not delivered.
    next: u32,
    /// The numbers of those that had receivers, and how many.
    counts: Vec<(u32, u32)>,
}

impl Progress {
    fn bytes(&self) -> usize {
        OVERHEAD + self.counts.capacity() * size_of::<(u32, u32)>()
    }
}

impl Delivered {
    /// Calls `deliver` unless the message has been here before. Returns the number of its receivers either way.
    pub fn once(&mut self, id: MessageId, deliver: impl FnOnce() -> usize) -> usize {
        let publisher = id.series.publisher;
        if self.recent_bytes > GENERATION_BYTES {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        let progress = self.recent.entry(publisher).or_insert_with(|| {
            let known = self.older.remove(&publisher).unwrap_or_default();
            self.recent_bytes += known.bytes();
            known
        });
        if (id.series.batch, id.nth) < (progress.batch, progress.next) {
            let place = progress.counts.binary_search_by_key(&id.nth, |(nth, _)| *nth);
            return place.map_or(0, |place| progress.counts[place].1 as usize);
        }
        self.recent_bytes -= progress.bytes();
        if id.series.batch > progress.batch {
            *progress = Progress { batch: id.series.batch, ..Progress::default() };
        }
        let receivers = deliver();
        progress.next = id.nth.saturating_add(1);
        if receivers > 0 && progress.counts.len() < MAX_COUNTS {
            progress.counts.push((id.nth, receivers as u32));
        }
        self.recent_bytes += progress.bytes();
        receivers
    }
}

#[cfg(test)]
mod tests {
    use slotcast_shard::forwarding::messages::Series;

    use super::*;

    fn id(publisher: u64, batch: u64, nth: u32) -> MessageId {
        MessageId { series: Series { publisher, batch }, nth }
    }

    #[test]
    fn the_first_arrival_delivers_and_the_second_learns_its_count() {
        let mut delivered = Delivered::default();
        let again = || panic!("delivered twice");
        assert_eq!([0, 1, 2].map(|nth| delivered.once(id(1, 1, nth), || nth as usize)), [0, 1, 2]);
        assert_eq!([0, 1, 2].map(|nth| delivered.once(id(1, 1, nth), again)), [0, 1, 2]);
        assert_eq!(delivered.once(id(2, 1, 0), || 7), 7);
        assert_eq!(delivered.once(id(1, 2, 0), || 8), 8);
        assert_eq!(delivered.once(id(1, 1, 2), again), 0);
    }

    #[test]
    fn connections_that_come_and_go_take_bounded_memory_and_push_no_busy_one_out() {
        let mut delivered = Delivered::default();
        delivered.once(id(0, 1, 0), || 3);
        for publisher in 1..200_000 {
            delivered.once(id(publisher, 1, 0), || 1);
            if publisher % 10_000 == 0 {
                assert_eq!(delivered.once(id(0, 1, 0), || 0), 3);
            }
        }
        assert!(delivered.recent.len() + delivered.older.len() < 2 * GENERATION_BYTES / OVERHEAD);
    }
}
