//! Lets requests through to shards that are not down, and tells `outages.rs` what became of each, also of one that is dropped.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::Error;
use crate::memory::l1::L1;
use crate::net::breaker::SOMEWHERE;
use crate::net::outages::Outages;

/// Every request for a slot passes it.
#[derive(Debug)]
pub struct Gate {
    /// What is known of the shards.
    pub outages: Mutex<Outages>,
    /// Wakes the prober.
    pub suspected: Notify,
    /// Knows each slot's shard. It is set only while the prober runs: without it, a shard that is down would stay so.
    pub owners: RwLock<Option<Arc<L1>>>,
}

/// A request under way. `probe` makes a read of its key.
pub struct Ticket<'a, P: Fn() -> Vec<u8>> {
    gate: &'a Gate,
    slot: u16,
    /// None once it is answered, or if nobody probes.
    shard: Option<u32>,
    asked: Instant,
    probe: P,
}

impl Gate {
    /// `timeout`: how long one request is tried.
    pub fn new(timeout: Duration) -> Self {
        Self {
            outages: Mutex::new(Outages::new(timeout)),
            suspected: Notify::new(),
            owners: RwLock::default(),
        }
    }

    /// Takes note of a request.
    pub fn ticket<P: Fn() -> Vec<u8>>(&self, slot: u16, probe: P) -> Ticket<'_, P> {
        Ticket { gate: self, slot, shard: self.shard_of(slot), asked: Instant::now(), probe }
    }

    /// To be called before each attempt.
    pub fn admit(&self, slot: u16) -> Result<(), Error> {
        match self.shard_of(slot).is_some_and(|shard| self.outages.lock().is_down(shard)) {
            true => Err(Error::Unserved("its shard has not answered lately".into())),
            false => Ok(()),
        }
    }

    fn shard_of(&self, slot: u16) -> Option<u32> {
        self.owners.read().as_ref().map(|l1| l1.owner_of(slot).unwrap_or(SOMEWHERE))
    }
}

impl<P: Fn() -> Vec<u8>> Ticket<'_, P> {
    /// The request has ended.
    pub fn end<T>(mut self, outcome: &Result<T, Error>) {
        if !matches!(outcome, Err(Error::Unserved(_) | Error::Uncertain(_)))
            && let Some(shard) = self.shard.take()
        {
            self.gate.outages.lock().answered(shard, Instant::now());
        }
    }
}

impl<P: Fn() -> Vec<u8>> Drop for Ticket<'_, P> {
    fn drop(&mut self) {
        let Some(shard) = self.shard else { return };
        let probe = (self.slot, (self.probe)());
        self.gate.outages.lock().unanswered(shard, probe, self.asked, Instant::now());
        self.gate.suspected.notify_one();
    }
}
