//! Who needs the stream of invalidations. Reads, writes and listeners say so here, and the follower suspends a stream that nobody
//! needs (`idle.rs`). Hits say nothing: the follower sees their count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::policy::Policy;

/// Shared by a cache's callers and its follower.
#[derive(Debug, Default)]
pub struct Demand {
    has_room: bool,
    /// The stream was needed since the follower last looked.
    is_needed: AtomicBool,
    needed: Notify,
    is_lasting: AtomicBool,
    serves_stale: AtomicBool,
    holds: Arc<()>,
    /// Some shard has had no proof since the last suspension.
    is_behind: AtomicBool,
    /// When the first read began to wait for that.
    awaited_since: Mutex<Option<Instant>>,
    confirmed: Notify,
}

/// The stream is not suspended while this lives.
#[derive(Debug)]
pub struct Hold {
    _count: Arc<()>,
}

impl Demand {
    /// `has_room`: the cache can keep entries.
    pub fn new(has_room: bool) -> Self {
        Self { has_room, ..Self::default() }
    }

    /// Whether the cache can keep entries.
    pub fn has_room(&self) -> bool {
        self.has_room
    }

    /// A read or write that needs the stream only for the entry that it leaves.
    pub fn note_access(&self) {
        if self.has_room {
            self.note_need();
        }
    }

    /// Something needs the stream now.
    pub fn note_need(&self) {
        if !self.is_needed.load(Ordering::Acquire) && !self.is_needed.swap(true, Ordering::AcqRel) {
            self.needed.notify_one();
        }
    }

    /// The application watches the stream's progress, and may look again at any time.
    pub fn note_lasting_need(&self) {
        self.is_lasting.store(true, Ordering::Release);
        self.note_need();
    }

    /// The application reads with this policy.
    pub fn note_policy(&self, policy: &Policy) {
        if !policy.stale_for.is_zero() && !self.serves_stale.swap(true, Ordering::AcqRel) {
            self.note_access();
        }
    }

    /// Something needs the stream for a while.
    pub fn hold(&self) -> Hold {
        let hold = Hold { _count: self.holds.clone() };
        self.note_need();
        hold
    }

    /// Whether the stream is needed, or was since the last call. `has_entries`: the cache holds some.
    pub fn take_need(&self, has_entries: bool) -> bool {
        // `stale_for` counts from the last proof, so an outage must not find that old.
        self.is_needed.swap(false, Ordering::AcqRel)
            || self.is_lasting.load(Ordering::Acquire)
            || Arc::strong_count(&self.holds) > 1
            || (has_entries && self.serves_stale.load(Ordering::Acquire))
    }

    /// Waits until a suspended stream is needed.
    pub async fn needed(&self) {
        while !self.is_needed.load(Ordering::Acquire) {
            self.needed.notified().await;
        }
    }

    /// The follower is about to suspend the stream.
    pub fn fall_behind(&self) {
        *self.awaited_since.lock() = None;
        self.is_behind.store(true, Ordering::Release);
    }

    /// Whether some shard has had no proof since the last suspension.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// A heartbeat has come. `is_caught_up`: now every shard has a proof.
    pub fn note_proof(&self, is_caught_up: bool) {
        self.is_behind.store(!is_caught_up, Ordering::Release);
        self.confirmed.notify_waiters();
    }

    /// Waits while `is_suspended`. `patience` counts from the first such call after a suspension, so an outage delays few reads.
    pub async fn await_proof(&self, patience: Duration, is_suspended: impl Fn() -> bool) {
        loop {
            let confirmed = self.confirmed.notified();
            if !is_suspended() {
                return;
            }
            let since = *self.awaited_since.lock().get_or_insert_with(Instant::now);
            if since.elapsed() >= patience || timeout_at(since + patience, confirmed).await.is_err() {
                return;
            }
        }
    }
}
