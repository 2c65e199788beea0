//! A shard's state machine as a node runs it: [`ShardMachine`], on the node's workers, and with [samples] and [sizes]
//! taken between its entries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::log_clock::LogClock;
use slotcast_raft::machine::{Cut, Gauge, Local, Machine, Sizer, Stager, TooNew};
use slotcast_raft::recovery::continuity::Continuity;
use slotcast_raft::workers::{Work, Workers};

use crate::Shard;
use crate::apply::machine::ShardMachine;
use crate::apply::{samples, sizes};

/// For tests of a replica that stops: applying an entry that holds the bytes of this environment variable panics.
const PANIC_ON: &str = "SLOTCAST_PANIC_ON";

/// What a shard's Raft group replicates into.
pub struct Replica {
    shard: Arc<Shard>,
    machine: ShardMachine,
    workers: Workers,
    /// See [`PANIC_ON`].
    poison: Option<String>,
}

impl Replica {
    /// Its entries are applied, and its snapshots cut and installed, by `workers`.
    pub fn new(shard: Arc<Shard>, workers: Workers) -> Replica {
        let poison = std::env::var(PANIC_ON).ok().filter(|poison| !poison.is_empty());
        Replica { machine: ShardMachine::new(shard.clone()), shard, workers, poison }
    }

    fn is_poisoned(&self, entry: &[u8]) -> bool {
        self.poison
            .as_ref()
            .is_some_and(|poison| entry.windows(poison.len()).any(|bytes| bytes == poison.as_bytes()))
    }
}

impl Machine for Replica {
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew> {
        assert!(!self.is_poisoned(bytes), "{PANIC_ON} asks for it");
        let shard = &self.shard;
        let _changing = shard.sizes.changing();
        let before = shard.stamp.applied().millis();
        self.machine.apply(index, term, bytes, local)?;
        let now = shard.stamp.applied().millis();
        if now / sizes::PERIOD != before / sizes::PERIOD {
            shard.sizes.keep(&shard.keyspace, &shard.history);
        }
        if now / samples::PERIOD != before / samples::PERIOD {
            shard.samples.take(&shard.keyspace, &shard.history, now / samples::PERIOD);
        }
        Ok(())
    }

    fn replay(&mut self, first: u64, term: u64, entries: &[&[u8]]) -> Result<(), TooNew> {
        let sound = entries.iter().take_while(|entry| !self.is_poisoned(entry)).count();
        if sound > 0 {
            let _changing = self.shard.sizes.changing();
            self.machine.replay(first, term, &entries[..sound])?;
        }
        assert!(sound == entries.len(), "{PANIC_ON} asks for it");
        Ok(())
    }

    fn last_applied(&self) -> Option<u64> {
        Some(self.shard.history.applied())
    }

    fn clock(&self) -> Option<Arc<LogClock>> {
        self.machine.clock()
    }

    fn continuity(&self) -> Continuity {
        self.machine.continuity()
    }

    fn begin_era(&mut self, index: u64) {
        self.machine.begin_era(index);
    }

    fn note_skip(&mut self, entry: &[u8]) {
        self.machine.note_skip(entry);
    }

    fn workers(&self) -> Workers {
        self.workers.clone()
    }

    fn snapshot(&mut self) -> Option<Cut> {
        self.machine.snapshot()
    }

    fn snapshot_within(&mut self, patience: Duration) -> Option<Cut> {
        self.machine.snapshot_within(patience)
    }

    fn sizer(&self) -> Option<Sizer> {
        self.machine.sizer()
    }

    fn gauge(&self) -> Option<Gauge> {
        self.machine.gauge()
    }

    fn stager(&self) -> Stager {
        self.machine.stager()
    }

    fn vacate(&mut self) -> Work {
        let Shard { departure, history, keyspace, .. } = &*self.shard;
        // A migration that it began as a leader must copy no empty slot.
        let mut departure = departure.lock();
        *departure = None;
        history.vacate();
        Box::new(keyspace.take_keys())
    }
}
