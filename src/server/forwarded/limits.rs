//! How long a leader takes to answer a message, and how much it says.

use std::time::Duration;

use slotcast_shard::log::piece::{OUTCOME_TIMEOUT, outcome_timeout};

/// Bytes of an answer; the bus carries little more.
pub const MAX_ANSWER: usize = 64 << 20;
/// Of one that is copied together from several outcomes.
pub const MAX_JOINED: usize = 1 << 20;
/// Of an outcome without replies, which always fits.
pub const SHORT_OUTCOME: usize = 1;

/// How long a message of so many bytes waits for a script, and again for the log, before its sender is told how things stand.
pub fn patience(length: usize) -> Duration {
    Duration::from_secs(1) + outcome_timeout(length) - OUTCOME_TIMEOUT
}
