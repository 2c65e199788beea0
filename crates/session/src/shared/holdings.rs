//! The memory that connections take: counted by each one for itself, and summed up for `maxmemory-clients`.
//!
//! A connection's own task says what its buffers take whenever that has changed, which for a client that reads its
//! replies and sends whole requests is never. Others queue pushes for it and say so in steps, so that the sum is not
//! touched with every push. It doesn't know what to do about a sum that is too large.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Pushes are added to the sum in such steps.
const STEP: u64 = 16 << 10;

/// What a connection's own task knows of its memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// What a connection takes that does nothing.
    pub own: usize,
    /// Requests that are not complete, or wait.
    pub input: usize,
    /// Memory kept for more of them.
    pub input_free: usize,
    /// Memory of the replies and pushes that its socket has not taken.
    pub output: usize,
    /// Requests between MULTI and EXEC, and watched keys.
    pub transaction: usize,
    /// A request that waits for an element, and its places in the queues.
    pub waiter: usize,
    /// Names of channels, and prefixes of keys, that it wants to hear of.
    pub names: usize,
}

impl Holdings {
    /// All of them.
    pub fn total(&self) -> u64 {
        let Self { own, input, input_free, output, transaction, waiter, names } = *self;
        (own + input + input_free + output + transaction + waiter + names) as u64
    }
}

/// One connection's part of the sum. What it has added leaves the sum with it.
#[derive(Debug)]
pub struct Share {
    sum: Arc<AtomicU64>,
    held: AtomicU64,
    queued: AtomicU64,
}

impl Share {
    /// Nothing yet.
    pub fn of(sum: &Arc<AtomicU64>) -> Self {
        Self { sum: sum.clone(), held: AtomicU64::new(0), queued: AtomicU64::new(0) }
    }

    /// Bytes that the connection holds, pushes that wait included.
    pub fn bytes(&self) -> u64 {
        self.held.load(Relaxed) + self.queued.load(Relaxed)
    }

    /// Bytes of pushes that wait.
    pub fn queued(&self) -> u64 {
        self.queued.load(Relaxed)
    }

    /// What its buffers hold now. Called by the connection's own task only.
    pub fn hold(&self, bytes: u64) {
        let before = self.held.swap(bytes, Relaxed);
        self.sum.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }

    /// What of pushes waits now. Called by one thread at a time.
    pub fn queue(&self, bytes: u64) {
        let before = self.queued.swap(bytes, Relaxed);
        if bytes / STEP != before / STEP {
            self.sum.fetch_add(in_steps(bytes).wrapping_sub(in_steps(before)), Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.held.load(Relaxed) + in_steps(self.queued()), Relaxed);
    }
}

fn in_steps(bytes: u64) -> u64 {
    bytes / STEP * STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_what_the_shares_hold_and_loses_those_that_go() {
        let sum = Arc::default();
        let (one, other) = (Share::of(&sum), Share::of(&sum));
        one.hold(1_000);
        other.hold(500);
        other.queue(10 * STEP + 7);
        other.queue(3 * STEP + 5);
        one.hold(10);
        assert_eq!((other.bytes(), other.queued()), (500 + 3 * STEP + 5, 3 * STEP + 5));
        assert_eq!(sum.load(Relaxed), 510 + 3 * STEP);
        drop(other);
        assert_eq!(sum.load(Relaxed), 10);
        drop(one);
        assert_eq!(sum.load(Relaxed), 0);
    }
}
