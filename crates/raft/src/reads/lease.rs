//! The leader's lease: until when it may answer reads alone.
//!
//! Raft thesis §6.4.1. A quorum that acknowledged a message sent at time t votes for nobody else before t + the
//! election timeout; so nobody can have committed a newer value before then. The check comes *after* the read: if
//! the lease is still valid then, the read was current, however long the thread slept in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use slotcast_base::id::MemberId;
use tokio::time::Instant;

/// A group's lease on this node, shared between the group and whoever reads. Cheap to clone and to check.
#[derive(Clone, Debug)]
pub struct Lease {
    start: Instant,
    /// Nanoseconds after `start`; 0: no lease.
    until: Arc<AtomicU64>,
}

impl Lease {
    /// No lease, counted from `now`.
    pub fn new(now: Instant) -> Lease {
        Lease { start: now, until: Arc::new(AtomicU64::new(0)) }
    }

    /// Whether a read finished before `now` was current. True only on a leader that has applied an entry of its
    /// own term.
    #[inline]
    pub fn is_valid(&self, now: Instant) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ReadWithoutLease) {
            return self.until.load(Ordering::Acquire) > 0;
        }
        self.lasts(now)
    }

    /// Whether it has not ended: for the group itself, which no rule broken on purpose concerns.
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        let now = now.saturating_duration_since(self.start).as_nanos() as u64;
        now < self.until.load(Ordering::Acquire)
    }

    /// Whether there is none, whatever the time.
    #[inline]
    pub fn is_revoked(&self) -> bool {
        self.until.load(Ordering::Acquire) == 0
    }

    /// When it ends, or has ended; `None`: there is none.
    pub fn until(&self) -> Option<Instant> {
        let until = self.until.load(Ordering::Acquire);
        (until > 0).then(|| self.start + Duration::from_nanos(until))
    }

    /// Lets it end at `until`.
    pub(crate) fn extend(&self, until: Instant) {
        let until = until.saturating_duration_since(self.start).as_nanos() as u64;
        self.until.store(until, Ordering::Release);
    }

    /// Ends it at once.
    pub(crate) fn revoke(&self) {
        self.until.store(0, Ordering::Release);
    }
}

/// When each follower was sent the last append that it has answered. openraft keeps such a list too, but takes an answer for
/// one to all appends that end with the same entry, also to those that it has sent since and that nobody may have got.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    term: u64,
    sent: BTreeMap<MemberId, Instant>,
}

impl Answered {
    /// `follower` has taken an append of `term` that was sent at `sent`.
    pub fn note(&mut self, term: u64, follower: MemberId, sent: Instant) {
        if self.term < term {
            *self = Answered { term, sent: BTreeMap::new() };
        }
        if self.term == term {
            let last = self.sent.entry(follower).or_insert(sent);
            *last = sent.max(*last);
        }
    }

    /// The last moment as of which a majority of each of `quorums` stood behind `me`, the leader of `term`.
    pub fn as_of(
        &self,
        term: u64,
        me: MemberId,
        quorums: &[BTreeSet<MemberId>],
        now: Instant,
    ) -> Option<Instant> {
        let sent = |voter: &MemberId| match *voter == me {
            true => Some(now),
            false => self.sent.get(voter).copied().filter(|_| self.term == term),
        };
        let majority = |voters: &BTreeSet<MemberId>| {
            let mut sent: Vec<_> = voters.iter().map(sent).collect();
            sent.sort_unstable();
            sent.get((voters.len().max(1) - 1) / 2).copied().flatten()
        };
        quorums.iter().map(majority).min().flatten()
    }
}

/// How long a lease holds after a quorum has answered, where voters wait for `election_max`: it ends a tenth early, since
/// clocks' rates may differ.
pub(crate) fn lease_length(election_max: Duration) -> Duration {
    election_max - election_max / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_holds_until_its_end_and_not_after_it_is_revoked() {
        let now = Instant::now();
        let lease = Lease::new(now);
        assert!(!lease.is_valid(now));
        lease.extend(now + Duration::from_millis(10));
        assert!(lease.is_valid(now + Duration::from_millis(9)));
        assert!(!lease.is_valid(now + Duration::from_millis(10)));
        lease.revoke();
        assert!(!lease.is_valid(now));
    }

    #[test]
    fn a_majority_of_each_quorum_stands_behind_what_it_has_answered_in_this_term() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5, 6]));
        let mut answered = Answered::default();
        assert_eq!(answered.as_of(7, 1, &[BTreeSet::from([1])], at(9)), Some(at(9)), "alone");
        assert_eq!(answered.as_of(7, 1, std::slice::from_ref(&old), at(9)), None);
        answered.note(7, 2, at(5));
        answered.note(7, 2, at(4));
        answered.note(6, 3, at(8));
        assert_eq!(answered.as_of(7, 1, std::slice::from_ref(&old), at(9)), Some(at(5)));
        assert_eq!(answered.as_of(8, 1, std::slice::from_ref(&old), at(9)), None, "another term");
        answered.note(7, 4, at(6));
        assert_eq!(answered.as_of(7, 1, &[old.clone(), new.clone()], at(9)), None, "two of four");
        answered.note(7, 5, at(3));
        assert_eq!(answered.as_of(7, 1, &[old, new], at(9)), Some(at(3)));
    }
}
