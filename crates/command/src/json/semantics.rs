//! What a JSON request means, by the format version of the log entry that holds it.

use slotcast_base::version;

/// The differences are listed in docs/reference/upgrade.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Semantics {
    /// Frozen: old logs, and the replicas of a cluster that is being upgraded, depend on each result.
    Format6,
    /// Those of RedisJSON 8.
    Redis,
}

impl Semantics {
    /// The semantics under a request's `rules`.
    pub fn of(rules: u16) -> Self {
        if rules >= version::REDIS_JSON { Self::Redis } else { Self::Format6 }
    }
}
