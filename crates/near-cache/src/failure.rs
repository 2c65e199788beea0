//! Failures of what a cache does in the background, where no caller waits for a result.
//!
//! They go to whoever [listens](crate::cache::NearCache::failures), and to `tracing` as warnings, so that a cache that can
//! never work does not look like one that is merely slow.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::error::Error;

/// Failures that may wait for a listener; beyond it the oldest go.
const MAX_WAITING: usize = 256;
/// At most one warning is logged in this time: most failures repeat with every request.
const QUIET: Duration = Duration::from_secs(1);

/// What the cache was doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Doing {
    /// Subscribing to invalidations. Until that succeeds, reads go to the cluster.
    Subscribing,
    /// Giving its name to a node.
    Identifying,
    /// Storing a loaded value in the cluster. Each read loads it again.
    Keeping,
    /// Sending a write that no caller waits for: a deferred one, or one of a batch that was dropped.
    Writing,
    /// Bringing what was written behind to the source. It stays in its queue.
    Storing,
    /// Running one of the application's hooks. It is called again.
    Syncing,
    /// Saving positions. That is tried again.
    Saving,
}

/// One failure.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// What failed.
    pub doing: Doing,
    /// The key, if it concerns one.
    pub key: Option<Bytes>,
    /// Why.
    pub error: Error,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "{:?} \"{}\": {}", self.doing, key.escape_ascii(), self.error),
            None => write!(f, "{:?}: {}", self.doing, self.error),
        }
    }
}

/// Receives a cache's failures.
#[derive(Debug)]
pub struct Failures(broadcast::Receiver<Failure>);

impl Failures {
    /// The next one; none: the cache is gone. A slow listener misses the oldest.
    pub async fn next(&mut self) -> Option<Failure> {
        loop {
            match self.0.recv().await {
                Ok(failure) => return Some(failure),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

/// Where failures are reported. Clones have the same listeners.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    sender: broadcast::Sender<Failure>,
    logged: Arc<Mutex<Option<Instant>>>,
}

impl Default for Reporter {
    fn default() -> Self {
        Self { sender: broadcast::Sender::new(MAX_WAITING), logged: Arc::default() }
    }
}

impl Reporter {
    pub fn listen(&self) -> Failures {
        Failures(self.sender.subscribe())
    }

    pub fn report(&self, doing: Doing, key: Option<&Bytes>, error: Error) {
        let failure = Failure { doing, key: key.cloned(), error };
        if self.may_log(Instant::now()) {
            tracing::warn!("near cache: {failure}");
        }
        let _ = self.sender.send(failure); // nobody listens
    }

    fn may_log(&self, now: Instant) -> bool {
        let mut logged = self.logged.lock();
        let may = logged.is_none_or(|at| now >= at + QUIET);
        if may {
            *logged = Some(now);
        }
        may
    }
}
