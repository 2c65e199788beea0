//! Where a connection's writes stand in the logs.

use std::sync::{Arc, Weak};

use slotcast_base::id::GroupId;
use slotcast_shard::Shard;
use slotcast_shard::fills::backlog::BatchId;
use smallvec::SmallVec;

/// What WAIT and WAITAOF are about.
#[derive(Default)]
pub struct Written {
    /// The index of its last write to each shard, in the order of those writes.
    indexes: SmallVec<(GroupId, u64), 1>,
    /// Its early fills since the last WAIT, which have no index yet; one item for each shard.
    fills: Vec<Fills>,
    /// A WAIT has found that a fill may be lost, and nothing was written since: a repeat must not succeed.
    has_lost: bool,
}

struct Fills {
    id: GroupId,
    /// The replica that took the first of them. If that is gone, nobody knows what has become of it.
    shard: Weak<Shard>,
    first: BatchId,
    last: BatchId,
}

impl Fills {
    fn shard(&self) -> Option<Arc<Shard>> {
        self.shard.upgrade().filter(|shard| shard.proposer().is_some())
    }
}

impl Written {
    /// A write is acknowledged.
    pub fn note(&mut self, shard: GroupId, index: u64) {
        self.has_lost = false;
        self.indexes.retain(|(id, _)| *id != shard);
        self.indexes.push((shard, index));
    }

    /// An early fill is acknowledged.
    pub fn note_fill(&mut self, shard: &Arc<Shard>, batch: BatchId) {
        let id = shard.id;
        self.has_lost = false;
        if self.last().is_none_or(|(last, _)| last != id) {
            self.note(id, self.indexes.iter().find(|write| write.0 == id).map_or(0, |write| write.1));
        }
        match self.fills.iter_mut().find(|fills| fills.id == id) {
            Some(fills) => fills.last = batch,
            None => self.fills.push(Fills { id, shard: Arc::downgrade(shard), first: batch, last: batch }),
        }
    }

    /// The batches that have to be settled before [`Written::resolve_fills`].
    pub fn fills(&self) -> Vec<(Arc<Shard>, BatchId)> {
        self.fills.iter().filter_map(|fills| Some((fills.shard()?, fills.last))).collect()
    }

    /// Lets its fills count as ordinary writes from now on; false: one may be lost.
    pub fn resolve_fills(&mut self) -> bool {
        for fills in self.fills.drain(..) {
            let index = fills.shard().and_then(|shard| shard.fills.index_since(fills.first));
            match (index, self.indexes.iter_mut().find(|write| write.0 == fills.id)) {
                (Some(index), Some((_, known))) => *known = index.max(*known),
                _ => self.has_lost = true,
            }
        }
        !self.has_lost
    }

    /// The last of all.
    pub fn last(&self) -> Option<(GroupId, u64)> {
        self.indexes.last().copied()
    }

    /// Those that WAIT is about. Only a leader can count copies: an earlier write to a shard that another node leads by now would
    /// fail every WAIT for as long as the connection lives.
    pub fn awaited(&self, leads: impl Fn(GroupId) -> bool) -> Vec<(GroupId, u64)> {
        self.indexes.iter().copied().filter(|write| leads(write.0) || Some(*write) == self.last()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_about_the_last_write_and_about_every_shard_that_is_still_led_here() {
        let mut written = Written::default();
        for (shard, index) in [(1, 10), (2, 20), (3, 30), (1, 11), (4, 40)] {
            written.note(GroupId(shard), index);
        }
        let awaited = written.awaited(|shard| shard.0 < 3);
        assert_eq!(awaited, [(GroupId(2), 20), (GroupId(1), 11), (GroupId(4), 40)]);
    }
}
