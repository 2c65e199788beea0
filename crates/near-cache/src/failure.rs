//! Failures of what a cache does in the background, where no caller waits for a result.
//!
//! They go to whoever [listens](crate::cache::NearCache::failures), and to `tracing` as warnings, so that a cache that can
//! never work does not look like one that is merely slow. Keys can be secrets, such as session ids, so a warning names none.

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

impl Failure {
    /// What may be logged. The text of an error can quote a key, be it the server's, a codec's or the application's.
    fn without_keys(&self) -> String {
        if matches!(self.doing, Doing::Subscribing | Doing::Identifying | Doing::Saving) {
            return self.error.to_string();
        }
        let kind = match &self.error {
            Error::Refused(text) => match text.split(' ').next().filter(|word| is_error_code(word)) {
                Some(code) => &format!("the cluster refused with {code}"),
                None => "the cluster refused",
            },
            Error::Unserved(_) => "nobody served the request in time",
            Error::Uncertain(_) => "the outcome is unknown",
            Error::Source(_) => "the application's function failed",
            Error::Malformed(_) => "what is stored is of another type",
        };
        format!("{kind}; NearCache::failures has the details")
    }
}

fn is_error_code(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase())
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
            tracing::warn!("near cache: {:?}: {}", failure.doing, failure.without_keys());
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

#[cfg(test)]
mod tests {
    use tracing::field::Field;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    struct Log(Arc<Mutex<String>>);

    impl Subscriber for Log {
        fn event(&self, event: &Event<'_>) {
            event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
                self.0.lock().push_str(&format!("{value:?}\n"))
            });
        }
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[tokio::test]
    async fn a_listener_is_told_the_key_and_the_log_is_not() {
        let key = Bytes::from_static(b"session:secret");
        let log = Arc::<Mutex<String>>::default();
        // Global, because a callsite that another test reaches first, without a subscriber, would stay disabled.
        tracing::subscriber::set_global_default(Log(log.clone())).unwrap();
        let errors = [
            Error::Refused("NOPERM no permissions to access the 'session:secret' key".into()),
            Error::Refused("session:secret is odd".into()),
            Error::Uncertain("session:secret".into()),
            Error::Unserved("session:secret".into()),
            Error::Malformed("session:secret".into()),
            Error::unloaded("session:secret".into()),
        ];
        for error in errors {
            let reporter = Reporter::default();
            let mut failures = reporter.listen();
            reporter.report(Doing::Keeping, Some(&key), error.clone());
            assert_eq!(
                failures.next().await,
                Some(Failure { doing: Doing::Keeping, key: Some(key.clone()), error })
            );
        }
        let log = log.lock();
        assert!(
            log.matches("Keeping").count() >= 6 && log.contains("NOPERM") && !log.contains("secret"),
            "{log}"
        );
    }
}
