//! What to do when memory is short.
//!
//! The decision is the leader's (or the single node's): only it knows which keys were used. Victims are removed by a
//! write like any other, so every copy lets the same keys go, and whoever caches them hears of it.

use std::collections::BTreeSet;

use crate::keyspace::effect::Change;
use crate::keyspace::eviction::{Policy, victim};
use crate::keyspace::expiry::NAME_BYTES;
use crate::shard::Shard;
use crate::shard::asker::{Asker, Occasion};
use crate::shard::proposal;

/// A shard's limit and what is taken of it.
#[derive(Clone, Copy, Debug)]
pub struct Pressure {
    /// Bytes that may be used (this shard's share of `maxmemory`), never 0.
    pub limit: u64,
    /// Bytes it uses.
    pub used: u64,
    /// What may go; `None`: nothing.
    pub policy: Option<Policy>,
    /// Records drawn for each victim.
    pub samples: usize,
    /// Keys that go now, at most.
    pub most: usize,
}

/// Memory is short and the policy lets nothing go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfMemory;

impl Shard {
    /// Lets keys go, here or through the log, so that the use falls below the limit.
    pub fn relieve(&self, pressure: &Pressure) -> Result<(), OutOfMemory> {
        let victims = self.victims(pressure)?;
        match self.proposer() {
            Some(proposer) => {
                let mut units = Vec::new();
                proposal::put_evict(&victims, &mut units);
                proposer.submit_removal(units);
            }
            None => {
                let victims: Vec<&[u8]> = victims.iter().map(|key| &**key).collect();
                let (now, asker) = (self.stamp.now(), Asker::default());
                self.remove(&victims, Change::Evicted, Occasion::local(now, 0, asker));
            }
        }
        Ok(())
    }

    fn victims(&self, pressure: &Pressure) -> Result<Vec<Box<[u8]>>, OutOfMemory> {
        let policy = pressure.policy.ok_or(OutOfMemory)?;
        let mut excess = pressure.used.saturating_sub(pressure.limit) as i64;
        let mut victims: BTreeSet<Box<[u8]>> = BTreeSet::new();
        let mut bytes = 0;
        let mut random = || self.random();
        let usage = self.keyspace.usage();
        let average = usage.bytes / usage.keys.max(1);
        // The same key may be drawn twice; where that happens often, nearly nothing is left that may go.
        for _ in 0..2 * pressure.most {
            if excess <= 0 || victims.len() >= pressure.most || bytes >= NAME_BYTES {
                break;
            }
            let now = self.stamp.now();
            let Some(key) = victim(&self.keyspace, policy, pressure.samples, now, &mut random) else { break };
            bytes += key.len();
            if victims.insert(key) {
                excess -= average.max(1);
            }
        }
        if victims.is_empty() { Err(OutOfMemory) } else { Ok(victims.into_iter().collect()) }
    }

    /// A random number that nothing replicated depends on.
    fn random(&self) -> u64 {
        let mut z = self.stamp.seed();
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
