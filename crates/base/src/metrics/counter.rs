//! A count that any thread may add to.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A counter that only grows (or is reset by CONFIG RESETSTAT).
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    /// The count.
    pub fn count(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Back to zero.
    pub fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}
