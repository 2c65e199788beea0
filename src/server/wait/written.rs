//! Where a connection's writes stand in the logs.

use slotcast_base::id::GroupId;
use smallvec::SmallVec;

/// The index of its last write to each shard, in the order of those writes.
#[derive(Default)]
pub struct Written(SmallVec<[(GroupId, u64); 1]>);

impl Written {
    /// A write is acknowledged.
    pub fn note(&mut self, shard: GroupId, index: u64) {
        self.0.retain(|(id, _)| *id != shard);
        self.0.push((shard, index));
    }

    /// The last of all.
    pub fn last(&self) -> Option<(GroupId, u64)> {
        self.0.last().copied()
    }

    /// Those that WAIT is about. Only a leader can count copies: an earlier write to a shard that another node leads by now would
    /// fail every WAIT for as long as the connection lives.
    pub fn awaited(&self, leads: impl Fn(GroupId) -> bool) -> Vec<(GroupId, u64)> {
        self.0.iter().copied().filter(|write| leads(write.0) || Some(*write) == self.last()).collect()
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
