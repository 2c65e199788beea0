//! The samples by which this replica is compared with the others: digests of a part of the keyspace at some entry.
//!
//! Each second of the log's time chooses another part, and the first entry of that second is where all replicas take it. So they
//! agree on both without a message or an entry for it. A sample names its entry and its part, and is true whenever it was taken:
//! one that others lack, after a restart or a snapshot, is just not compared.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::snapshot::sample::sample;

use crate::history::History;

/// Of the log's time, for each part (ms).
pub const PERIOD: Millis = 1_000;
/// Samples that are kept; the oldest goes. A replica that lags by more periods is not compared meanwhile.
const KEPT: usize = 8;

/// What a sample is of: the lineage, the last entry applied, and the period that has chosen the part.
pub type Subject = (u64, u64, u64);

/// A replica's latest samples.
#[derive(Default)]
pub struct Samples {
    /// Whether anybody compares them; until then none is taken.
    are_wanted: AtomicBool,
    taken: Mutex<VecDeque<(Subject, u64)>>,
}

impl Samples {
    /// Those that are kept, with their digests. From now on they are taken.
    pub fn latest(&self) -> Vec<(Subject, u64)> {
        self.are_wanted.store(true, Ordering::Relaxed);
        self.taken.lock().iter().copied().collect()
    }

    /// Takes the sample of a period. Only between two entries, by whoever applies them.
    pub fn take(&self, keyspace: &Arc<Keyspace>, history: &History, period: u64) {
        let Samples { are_wanted, taken } = self;
        let subject = (history.lineage(), history.applied(), period);
        if !are_wanted.load(Ordering::Relaxed)
            || subject.0 == 0
            || taken.lock().iter().any(|(known, _)| *known == subject)
        {
            return;
        }
        // An empty database adds nothing, like one that was never used here.
        let add = |sum: u64, keyspace: &Arc<Keyspace>| {
            Some(sum.wrapping_add(sample(keyspace, period)?.rotate_left(keyspace.number)))
        };
        let Some(digest) = keyspace.databases().try_fold(0, add) else { return };
        let mut taken = taken.lock();
        if taken.len() == KEPT {
            taken.pop_front();
        }
        taken.push_back((subject, digest));
    }
}
