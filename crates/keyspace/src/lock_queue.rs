//! A keyspace's locks, and the state of the queues in which requests [park](crate::parking) for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// What a request can wait for in a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// A slot's lock.
    Slot(u16),
    /// The gate, as requests on several slots share it.
    SharedGate,
    /// The gate, as a single node's scripts and KEYS take it.
    ExclusiveGate,
    /// Room in the buffer of a snapshot that lags.
    SnapshotBuffer,
}

/// A keyspace's queues. One exists while it has a waiter, and a connection or a call of the bus waits in one at most.
#[derive(Default)]
pub(crate) struct Queues(pub Mutex<BTreeMap<Lock, Arc<Queue>>>);

/// The requests that wait for one lock.
#[derive(Default)]
pub(crate) struct Queue {
    /// Held by the head. tokio's mutex is granted in the order of arrival.
    pub head: Arc<tokio::sync::Mutex<()>>,
    pub joined: AtomicU64,
    pub left: AtomicU64,
    /// `joined` when the lock was last seen taken. New requests queue only until so many have left, or the queue of a hot key
    /// would never end.
    pub delayed: AtomicU64,
    pub is_starved: AtomicBool,
}

impl Queue {
    pub fn has_precedence(&self) -> bool {
        self.left.load(Relaxed) < self.delayed.load(Relaxed)
    }

    pub fn note_taken(&self) {
        self.delayed.fetch_max(self.joined.load(Relaxed), Relaxed);
    }
}
