//! The memory that scripts on threads of their own will take once their writes count. Each of them sees what the others have claimed,
//! or all would be let into the same room.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

/// One script's part of a node's total, until it is dropped.
pub struct Claim {
    total: Arc<AtomicI64>,
    own: AtomicI64,
}

impl Claim {
    /// Of nothing yet.
    pub fn within(total: Arc<AtomicI64>) -> Self {
        Self { total, own: AtomicI64::new(0) }
    }

    /// Claims so many bytes in all; the bytes of the other scripts.
    pub fn set(&self, bytes: i64) -> i64 {
        let (bytes, before) = (bytes.max(0), self.own.swap(bytes.max(0), SeqCst));
        self.total.fetch_add(bytes - before, SeqCst) - before
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set(0);
    }
}
