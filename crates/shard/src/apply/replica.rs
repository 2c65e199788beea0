//! A shard's state machine as a node runs it: [`ShardMachine`], on the node's workers.

use std::sync::Arc;

use bytes::Bytes;
use slotcast_base::log_clock::LogClock;
use slotcast_raft::machine::{Cut, Local, Machine, Stager, TooNew};
use slotcast_raft::workers::Workers;

use crate::Shard;
use crate::apply::machine::ShardMachine;

/// What a shard's Raft group replicates into.
pub struct Replica {
    machine: ShardMachine,
    workers: Workers,
}

impl Replica {
    /// Its entries are applied, and its snapshots cut and installed, by `workers`.
    pub fn new(shard: Arc<Shard>, workers: Workers) -> Replica {
        Replica { machine: ShardMachine::new(shard), workers }
    }
}

impl Machine for Replica {
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew> {
        self.machine.apply(index, term, bytes, local)
    }

    fn replay(&mut self, first: u64, term: u64, entries: &[&[u8]]) -> Result<(), TooNew> {
        self.machine.replay(first, term, entries)
    }

    fn clock(&self) -> Option<Arc<LogClock>> {
        self.machine.clock()
    }

    fn begin_era(&mut self, index: u64) {
        self.machine.begin_era(index);
    }

    fn workers(&self) -> Workers {
        self.workers.clone()
    }

    fn snapshot(&mut self) -> Option<Cut> {
        self.machine.snapshot()
    }

    fn stager(&self) -> Stager {
        self.machine.stager()
    }
}
