//! Recognising the tokens of the near caches' scopes and tags. Evicting one frees a few bytes, and loses every key of its scope.
//!
//! Hit reports alone cannot keep a token: the random policies and `volatile-ttl` ignore uses, and under LFU a new token ranks last.
//! A token carries no mark. It is a string of 16 hex digits that both libraries write with a TTL of a year or more.
//! The adapter for Next.js has tokens of its own, in JSON (next_entries.js and next_history.js).

use std::cmp::Reverse;

use slotcast_base::time::Millis;

use crate::memory::record::Record;

const DIGITS: usize = 16;
const UUID_BYTES: usize = 36;
const MAX_JSON_BYTES: usize = 128;
/// What expires sooner is taken for an application's own value, such as a lock or a session id.
const MIN_TTL: Millis = 31 * 24 * 60 * 60 * 1000;
/// A token that nobody has used for so long is a key like any other.
const MAX_IDLE: Millis = 10 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Scope,
    /// A tag of Next.js that was never revalidated, or a build's registration.
    Tag,
    /// A tag of Next.js with the time of its revalidation. Without it, older data that a path reads passes for fresh.
    Revalidation,
}

/// A token that a sample has met.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Token {
    kind: Kind,
    idle: Millis,
}

impl Token {
    pub(crate) fn of(record: &Record, now: Millis) -> Option<Token> {
        // A snapshot holds no uses, so what came out of one may be in use.
        Some(Token { kind: kind_of(record, now)?, idle: record.last_use().idle(now).unwrap_or(MAX_IDLE - 1) })
    }
}

/// Whether a record looks like a token.
pub fn is_token(record: &Record, now: Millis) -> bool {
    kind_of(record, now).is_some()
}

fn kind_of(record: &Record, now: Millis) -> Option<Kind> {
    let ttl = record.expires_at().filter(|&deadline| deadline > now)? - now;
    let value = record.string().filter(|value| value.len() <= MAX_JSON_BYTES)?;
    if value.len() == DIGITS {
        let is_digit = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        return (ttl > MIN_TTL && value.iter().all(is_digit)).then_some(Kind::Scope);
    }
    let around_uuid =
        |before: &[u8], after: &[u8]| value.strip_prefix(before)?.get(UUID_BYTES..)?.strip_prefix(after);
    let is_named = |part: &[u8]| record.key().windows(part.len()).any(|window| window == part);
    if let Some(at) = around_uuid(br#"{"token":""#, br#"","at":"#) {
        return is_named(b":tag:").then_some(if at.starts_with(b"0") {
            Kind::Tag
        } else {
            Kind::Revalidation
        });
    }
    (around_uuid(br#"{"id":""#, br#"","builtAt":"#).is_some() && is_named(b":build:")).then_some(Kind::Tag)
}

/// Takes out of a sample the tokens in use, and then revalidations however idle they are. Each has a bounded share, or they
/// would crowd out all values. Beyond it the idlest stay in the sample.
pub(crate) fn spare<T>(sample: &mut Vec<T>, token: impl Fn(&T) -> Option<Token>) {
    // Every page of Next.js brings tags, which must not displace the scopes of other applications.
    remove_up_to_half(sample, |item| {
        token(item).filter(|token| token.idle < MAX_IDLE).map(|token| (token.kind != Kind::Scope, token.idle))
    });
    remove_up_to_half(sample, |item| {
        token(item).filter(|token| token.kind == Kind::Revalidation).map(|token| token.idle)
    });
}

/// Removes items that have a rank, the lowest first.
fn remove_up_to_half<T, R: Ord>(items: &mut Vec<T>, rank: impl Fn(&T) -> Option<R>) {
    let count = items.iter().filter_map(&rank).count().min(items.len() / 2);
    if count > 0 {
        let kept = items.len() - count;
        items.select_nth_unstable_by_key(kept, |item| rank(item).map(Reverse));
        items.truncate(kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The idle times of what may be evicted.
    fn unspared(tokens: &[(Kind, Millis)]) -> Vec<Millis> {
        let mut sample = tokens.to_vec();
        spare(&mut sample, |&(kind, idle)| Some(Token { kind, idle }));
        let mut left = Vec::from_iter(sample.iter().map(|token| token.1));
        left.sort_unstable();
        left
    }

    #[test]
    fn of_too_many_tokens_the_scopes_and_the_busiest_tags_are_spared() {
        assert_eq!(unspared(&[(Kind::Tag, 3), (Kind::Scope, 9), (Kind::Tag, 1), (Kind::Tag, 2)]), [2, 3]);
    }

    #[test]
    fn of_idle_tokens_only_revalidations_are_spared_and_never_all() {
        let (idle, idler) = (MAX_IDLE, 2 * MAX_IDLE);
        assert_eq!(
            unspared(&[(Kind::Tag, idle), (Kind::Scope, idle), (Kind::Revalidation, idler)]),
            [idle, idle]
        );
        assert_eq!(unspared(&[(Kind::Revalidation, idler), (Kind::Revalidation, idle)]), [idler]);
        assert_eq!(unspared(&[(Kind::Revalidation, 1)]), [1]);
    }
}
