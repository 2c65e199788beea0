//! Logs stay within their bounds, in memory and on disk, however long a node is away.

use std::fmt;

use crate::node::{LOG_BYTES, NODES, log_bytes};
use crate::world::World;

/// Between two looks (ms).
const EVERY: u64 = 20;
/// One group's log may take so many times its limit in memory: that much is kept behind a snapshot that is being sent.
const MEMORY_FACTOR: usize = 4;
/// And beyond that what one shard is written until an append to a silent follower is given up: a second of the load.
const BEING_SENT: usize = 128 << 10;
/// Files that may stay for a follower that lacks them.
const SPARE: u64 = 16 * LOG_BYTES as u64;
/// Beside these a disk holds snapshots, and what is written until the next snapshot is
/// found due, is written and is found written: two seconds of the load.
const UNDER_WAY: u64 = 512 << 10;

/// The most that was seen.
#[derive(Default)]
pub struct Peak {
    /// Bytes of one group's log.
    memory: usize,
    /// Bytes of one node's files.
    disk: u64,
}

impl Peak {
    /// Looks at all nodes, if it is time.
    pub fn look(&mut self, world: &World) {
        if world.now.is_multiple_of(EVERY) {
            let groups = world.nodes().iter().flatten().flat_map(|node| node.cluster.groups());
            self.memory = groups.map(|group| group.state().borrow().log_bytes).fold(self.memory, usize::max);
            self.disk = (0..NODES).map(|node| world.disk_used(node)).fold(self.disk, u64::max);
        }
    }

    /// It was within the bounds.
    pub fn check(&self, world: &World, seed: u64) {
        let memory = MEMORY_FACTOR * log_bytes(seed, world.durability()) + BEING_SENT;
        let disk = SPARE + UNDER_WAY;
        if self.memory > memory || self.disk > disk {
            world.trace.violation(format!("{self}, beyond the bounds of {memory} and {disk}"));
        }
    }
}

impl fmt::Display for Peak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "logs of {} bytes in memory and {} on disk", self.memory, self.disk)
    }
}
