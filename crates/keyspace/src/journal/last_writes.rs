//! Where in the journal each key was last written, so that a read waits only for the writes that it may show.
//!
//! The table has a fixed size and takes no lock to read. Its answer is never too early, and is too late only for a key that shares
//! its bucket with two others that were written since. Keys of the same name in different databases count as one.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use crate::containers::index::hash;

/// With a thousand unlogged keys, 0.2 % of the other keys wait needlessly.
const BUCKETS: usize = 1 << 14;
/// A unit that writes more keys counts as writing all.
const MAX_KEYS: usize = 4 * BUCKETS;

/// The keys that a unit writes.
#[derive(Default)]
pub struct WriteSet {
    hashes: Vec<u64>,
    has_all: bool,
}

impl WriteSet {
    pub fn add(&mut self, key: &[u8]) {
        if self.hashes.len() < MAX_KEYS { self.hashes.push(hash(key)) } else { self.add_all() }
    }

    pub fn add_all(&mut self) {
        self.has_all = true;
    }

    pub fn clear(&mut self) {
        self.hashes.clear();
        self.has_all = false;
    }
}

#[derive(Default)]
struct Bucket {
    /// The hash of the key that was written last, and that write's position.
    hash: AtomicU64,
    position: AtomicU64,
    /// The last write of any other key in this bucket.
    displaced: AtomicU64,
}

#[derive(Default)]
pub struct LastWrites {
    /// Allocated at the first write: a cluster's keyspaces have a journal that stays off.
    buckets: OnceLock<Vec<Bucket>>,
    /// The last write that may have changed any key.
    of_all: AtomicU64,
}

impl LastWrites {
    /// To be called by one thread at a time, in the order of the positions, and before the keys can be read.
    pub fn record(&self, keys: &WriteSet, position: u64) {
        if keys.has_all {
            return self.of_all.store(position, Release);
        }
        let buckets = self.buckets.get_or_init(|| (0..BUCKETS).map(|_| Bucket::default()).collect());
        for &hash in &keys.hashes {
            let bucket = &buckets[hash as usize % BUCKETS];
            if bucket.hash.load(Acquire) != hash {
                // In this order, a reader of the former key finds its position at every moment.
                bucket.displaced.store(bucket.position.load(Acquire), Release);
                bucket.hash.store(hash, Release);
            }
            bucket.position.store(position, Release);
        }
    }

    /// A position at or behind the key's last write.
    pub fn position_of(&self, key: &[u8]) -> u64 {
        let hash = hash(key);
        let own = match self.buckets.get().map(|buckets| &buckets[hash as usize % BUCKETS]) {
            Some(bucket) if bucket.hash.load(Acquire) == hash => bucket.position.load(Acquire),
            Some(bucket) => bucket.displaced.load(Acquire),
            None => 0,
        };
        own.max(self.of_all.load(Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_never_too_early_and_one_write_delays_no_other_key() {
        let writes = LastWrites::default();
        let last = 4 * BUCKETS as u64;
        for position in 1..=last {
            let mut keys = WriteSet::default();
            keys.add(&position.to_le_bytes());
            writes.record(&keys, position);
        }
        for position in 1..last {
            assert!((position..last).contains(&writes.position_of(&position.to_le_bytes())));
        }
    }
}
