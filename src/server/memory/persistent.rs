//! Estimates the bytes of keys without a deadline, which no `volatile-*` policy can evict.

use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::brief_wait::BriefWait;
use slotcast_keyspace::memory::record::Record;
use slotcast_wire::slot::SLOTS;

/// Records of a keyspace that tell how large its keys with a deadline are.
const SAMPLED: usize = 4096;
/// A [`PersistentShare`] is sampled again after so long, or when the keys have grown or shrunk by this part.
const SHARE_LASTS: Millis = 200;
const STEADY_PART: u64 = 128;

/// About the bytes of a shard's keys without a deadline, in all its databases.
pub fn persistent_bytes(first: &Arc<Keyspace>) -> u64 {
    first.databases().map(|keyspace| (keyspace.usage().bytes - volatile_bytes(keyspace)).max(0) as u64).sum()
}

/// The share of a node's bytes that have no deadline. It is remembered, because every batch of an import asks for it.
#[derive(Default)]
pub struct PersistentShare(Mutex<Sample>);

#[derive(Clone, Copy, Default)]
struct Sample {
    at: Millis,
    total: u64,
    persistent: u64,
}

impl PersistentShare {
    /// From 0 to 1, given each shard's first database.
    pub fn of<'a>(&self, shards: impl Iterator<Item = &'a Arc<Keyspace>> + Clone, now: Millis) -> f64 {
        let total: u64 = shards.clone().map(Keyspace::total_bytes).sum();
        let mut sample = *self.0.lock();
        if now >= sample.at + SHARE_LASTS || total.abs_diff(sample.total) > total / STEADY_PART {
            sample = Sample { at: now, total, persistent: shards.map(persistent_bytes).sum() };
            *self.0.lock() = sample;
        }
        sample.persistent as f64 / sample.total.max(1) as f64
    }
}

/// By a sample. The average key would not do: one large value without a deadline may outweigh all the others.
fn volatile_bytes(keyspace: &Keyspace) -> i64 {
    let (usage, mut wait) = (keyspace.usage(), BriefWait::default());
    if usage.volatile <= 0 || usage.volatile >= usage.keys {
        return if usage.volatile > 0 { usage.bytes } else { 0 };
    }
    let (mut left, mut keys, mut bytes) = (SAMPLED, 0, 0);
    for number in (0..SLOTS).filter(|number| keyspace.occupied(number / 64) >> (number % 64) & 1 == 1) {
        let Some(slot) = wait.lock(keyspace, number as u16) else { continue };
        for record in slot.iter().take(left).map(Record::usage) {
            (left, keys, bytes) = (left - 1, keys + record.volatile, bytes + record.bytes * record.volatile);
        }
        if left == 0 {
            break;
        }
    }
    usage.volatile.saturating_mul(if keys > 0 { bytes / keys } else { usage.bytes_per_key() as i64 })
}
