//! Counts the bytes that wait for a node's disk, and names what happens as they grow.
//!
//! The limits apply only while the disk [lags](crate::wal::timing::LAG): a quick disk takes a burst of any size. They ascend, so that
//! requests which were begun below one limit can end below the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The node relays its clients' requests to the leaders, and no longer serves them from its followers.
pub const RELAY_BYTES: usize = 4 << 20;
/// Its leaders propose nothing.
pub const PROPOSE_BYTES: usize = 16 << 20;
/// Its shards' followers fetch no entries.
pub const FETCH_BYTES: usize = 32 << 20;
/// Its shards' followers take no entries, and nobody may begin to wait for a flush.
pub const APPEND_BYTES: usize = 40 << 20;
/// Its member of the metadata group takes no entries either.
pub const MAX_BYTES: usize = 64 << 20;
/// What a waiting call takes beside its records, about.
const CALL_BYTES: usize = 512;

/// The sum of all charges.
#[derive(Default)]
pub struct Backlog(Arc<AtomicUsize>);

/// Counts in a backlog until it is dropped.
#[derive(Default)]
pub struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Backlog {
    /// Counts a call with records of so many bytes.
    pub fn charge(&self, bytes: usize) -> Charge {
        let bytes = bytes + CALL_BYTES;
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Charge { total: self.0.clone(), bytes }
    }

    /// The bytes that wait now.
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
