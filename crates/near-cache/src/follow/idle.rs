//! Decides when a cache is idle, so that its stream can be suspended.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::events::Events;
use crate::read::fetching::Fetching;

/// Nothing has needed the stream for so long.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Watches the use of one cache.
#[derive(Debug)]
pub struct Idleness {
    fetching: Arc<Fetching>,
    events: Events,
    /// Their count at the last look.
    hits: u64,
    /// None: never.
    needed_at: Option<Duration>,
}

impl Idleness {
    /// A new cache with room is about to be read, so that counts as a need.
    pub fn new(fetching: Arc<Fetching>, events: Events) -> Self {
        fetching.demand.note_access();
        Self { fetching, events, hits: 0, needed_at: None }
    }

    /// Whether the cache has to learn the shards' positions at its start: a write can be deferred only from a position.
    pub fn needs_positions(&self) -> bool {
        self.fetching.recovery.lock().defers()
    }

    /// To be called a few times a second while the stream is followed.
    pub fn is_idle(&mut self, now: Duration) -> bool {
        let Fetching { l1, recovery, counts, demand, .. } = &*self.fetching;
        let hits = l1.hits() + counts.hits.load(Ordering::Relaxed);
        let was_read = std::mem::replace(&mut self.hits, hits) != hits;
        let is_needed = demand.take_need(l1.entries() > 0);
        if is_needed || was_read || self.events.is_heard() || !recovery.lock().is_empty() {
            self.needed_at = Some(now);
        }
        self.needed_at.is_none_or(|at| now.saturating_sub(at) >= IDLE_AFTER)
    }
}
