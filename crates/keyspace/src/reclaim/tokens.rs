//! Recognising the tokens of the near caches' scopes and tags. Evicting one frees a few bytes, and loses every key of its scope.
//!
//! Hit reports alone cannot keep a token: the random policies and `volatile-ttl` ignore uses, and under LFU a new token ranks last.
//! A token carries no mark. It is a string of 16 hex digits that both libraries write with a TTL of a year or more.

use slotcast_base::time::Millis;

use crate::memory::record::Record;

const DIGITS: usize = 16;
/// What expires sooner is taken for an application's own value, such as a lock or a session id.
const MIN_TTL: Millis = 31 * 24 * 60 * 60 * 1000;
/// A token that nobody has used for so long is a key like any other.
const MAX_IDLE: Millis = 10 * 60 * 1000;

/// Whether a record looks like a token.
pub fn is_token(record: &Record, now: Millis) -> bool {
    let is_digit = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
    record.expires_at().is_some_and(|deadline| deadline.saturating_sub(now) > MIN_TTL)
        && record.string().is_some_and(|value| value.len() == DIGITS && value.iter().all(is_digit))
}

/// Whether a record is a token that was used lately, or may have been: a snapshot holds no uses.
pub fn is_token_in_use(record: &Record, now: Millis) -> bool {
    is_token(record, now) && record.last_use().idle(now).is_none_or(|idle| idle < MAX_IDLE)
}
