//! The replies to write batches whose senders have no replica. Every replica keeps them for a while, so that whichever leads next can
//! answer a repeat.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use slotcast_base::time::Millis;

/// Of the log's time: twice as long as a sender repeats a write.
const KEPT_FOR: Millis = 10_000;
/// Of all together, or of the newest alone; a repeat of one that had to go ends as uncertain.
const MAX_BYTES: usize = 32 << 20;
/// What one takes beside its bytes.
const OVERHEAD: usize = 128;

/// See the module's documentation.
#[derive(Default)]
pub struct Kept {
    outcomes: HashMap<(u64, u64), Bytes>,
    order: VecDeque<(Millis, (u64, u64))>,
    bytes: usize,
}

impl Kept {
    /// Keeps the bytes of a tag's outcome.
    pub fn keep(&mut self, id: (u64, u64), outcome: Vec<u8>, now: Millis) {
        self.bytes += outcome.len() + OVERHEAD;
        self.forget(now);
        self.outcomes.insert(id, outcome.into());
        self.order.push_back((now, id));
    }

    /// Lets those go that are too old or too many.
    pub fn forget(&mut self, now: Millis) {
        while let Some((then, id)) = self.order.front().copied()
            && (self.bytes > MAX_BYTES || then.abs_diff(now) > KEPT_FOR)
        {
            self.order.pop_front();
            self.bytes -= self.outcomes.remove(&id).map_or(0, |outcome| outcome.len() + OVERHEAD);
        }
    }

    /// A tag's outcome.
    pub fn find(&self, id: (u64, u64)) -> Option<Bytes> {
        self.outcomes.get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_by_age_and_by_size() {
        let mut kept = Kept::default();
        let there = |kept: &Kept| Vec::from_iter((0..4).filter(|number| kept.find((1, *number)).is_some()));
        kept.keep((1, 0), vec![0], 0);
        kept.keep((1, 1), vec![0], 1);
        kept.keep((1, 2), vec![0], KEPT_FOR + 1);
        assert_eq!(there(&kept), [1, 2]);
        kept.keep((1, 3), vec![0; MAX_BYTES], KEPT_FOR + 1);
        assert_eq!(there(&kept), [3]);
    }
}
