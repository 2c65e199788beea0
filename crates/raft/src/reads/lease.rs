//! The leader's lease: until when it may answer reads alone.
//!
//! Raft thesis §6.4.1. A quorum that acknowledged a message sent at time t votes for nobody else before t + the
//! time that each of it has promised; so nobody can have committed a newer value before then. The check comes *after* the read:
//! if the lease is still valid then, the read was current, however long the thread slept in between. No lease outlasts a
//! suspension of the machine.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use slotcast_base::id::MemberId;
use slotcast_base::log_clock::Offsets;
use slotcast_base::suspend::was_suspended;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::wal::timing::DiskState;

/// A group's lease on this node, shared between the group and whoever reads. Cheap to clone and to check.
#[derive(Clone, Debug)]
pub struct Lease {
    start: Instant,
    span: Arc<Span>,
}

/// In nanoseconds after a lease's `start`.
#[derive(Debug, Default)]
struct Span {
    since: AtomicU64,
    /// Or [`NONE`], or [`NEVER_AGAIN`].
    until: AtomicU64,
    term: AtomicU64,
}

const NONE: u64 = 0;
/// In the same word as the lease's end, so that no renewal can overtake it.
const NEVER_AGAIN: u64 = 1;
/// The last of so many parts of a lease is left to the reads that have begun: 22 ms by default.
const PARTS: u64 = 16;

impl Default for Lease {
    fn default() -> Lease {
        Lease::new(Instant::now())
    }
}

impl Lease {
    /// No lease, counted from `now`.
    pub fn new(now: Instant) -> Lease {
        Lease { start: now, span: Arc::default() }
    }

    /// Whether a read finished before `now` was current. True only on a leader that has applied an entry of its
    /// own term.
    #[inline]
    pub fn is_valid(&self, now: Instant) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ReadWithoutLease) {
            return !self.is_revoked();
        }
        self.lasts(now)
    }

    /// Whether reads may begin under it: it is valid, and leaves them the time to finish.
    #[inline]
    pub fn admits_reads(&self, now: Instant) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ReadWithoutLease) {
            return !self.is_revoked();
        }
        let until = self.span.until.load(Ordering::Acquire);
        let length = until.saturating_sub(self.span.since.load(Ordering::Acquire));
        self.nanos(now) < until - length / PARTS && self.since(now).is_some()
    }

    /// Whether it has not ended: for the group itself, which no rule broken on purpose concerns.
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        self.nanos(now) < self.span.until.load(Ordering::Acquire) && self.since(now).is_some()
    }

    /// As of when a majority stood behind it; `None`: there is none, or the machine was suspended since.
    #[inline]
    pub(crate) fn since(&self, now: Instant) -> Option<Instant> {
        let since = self.start + Duration::from_nanos(self.span.since.load(Ordering::Acquire));
        (!self.is_revoked() && !was_suspended(since, now)).then_some(since)
    }

    /// When a majority last stood behind it, also if it has been revoked since; `None`: never, or it is forfeited, or the machine was
    /// suspended since.
    pub(crate) fn last_backed(&self, now: Instant) -> Option<Instant> {
        let nanos = self.span.since.load(Ordering::Acquire);
        let since = self.start + Duration::from_nanos(nanos);
        let is_forfeited = self.span.until.load(Ordering::Acquire) == NEVER_AGAIN;
        (nanos > 0 && !is_forfeited && !was_suspended(since, now)).then_some(since)
    }

    fn nanos(&self, moment: Instant) -> u64 {
        moment.saturating_duration_since(self.start).as_nanos() as u64
    }

    /// Whether there is none, whatever the time.
    #[inline]
    pub fn is_revoked(&self) -> bool {
        self.span.until.load(Ordering::Acquire) <= NEVER_AGAIN
    }

    /// When it ends, or has ended; `None`: there is none.
    pub fn until(&self) -> Option<Instant> {
        let until = self.span.until.load(Ordering::Acquire);
        (until > NEVER_AGAIN).then(|| self.start + Duration::from_nanos(until))
    }

    /// The term in which it was last extended.
    #[inline]
    pub fn term(&self) -> u64 {
        self.span.term.load(Ordering::Acquire)
    }

    /// It is about to be extended in this term.
    pub(crate) fn enter(&self, term: u64) {
        self.span.term.store(term, Ordering::Release);
    }

    /// Lets it last as long as this majority stands behind it.
    pub(crate) fn extend(&self, backing: Backing) {
        self.end_at(self.nanos(backing.until));
        self.span.since.store(self.nanos(backing.since), Ordering::Release);
    }

    /// Ends it at once.
    pub(crate) fn revoke(&self) {
        self.end_at(NONE);
    }

    /// Ends it at once and for good: the state behind it is damaged.
    pub(crate) fn forfeit(&self) {
        self.span.until.store(NEVER_AGAIN, Ordering::Release);
    }

    fn end_at(&self, until: u64) {
        let unless_forfeited = |before| (before != NEVER_AGAIN).then_some(until);
        let _ = self.span.until.try_update(Ordering::AcqRel, Ordering::Acquire, unless_forfeited);
    }
}

/// What a follower says with each answer to an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// For so long it votes for nobody else.
    pub length: Duration,
    /// Its machine's time.
    pub clock: u64,
    /// Whether it has [proof](crate::recovery::continuity) that its log continues what clients have seen.
    pub is_continuous: bool,
    /// No client reads its replica or listens to it, so it may hear of entries a little later.
    pub is_unread: bool,
    /// How its node's disk is.
    pub disk: DiskState,
}

/// How one member, or a majority, stands behind a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backing {
    /// When the append was sent that it has answered.
    pub since: Instant,
    /// When the lease has to end that rests on it.
    pub until: Instant,
    /// What its clocks say.
    pub clocks: Offsets,
}

impl Backing {
    /// Of a member that promises `length`. The lease ends a tenth early, since clocks' rates may differ.
    pub fn new(since: Instant, length: Duration, clocks: Offsets) -> Backing {
        Backing { since, until: since + length - length / 10, clocks }
    }
}

/// The last append that each follower has answered. openraft keeps such a list too, but without what each
/// follower has promised.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    term: u64,
    followers: BTreeMap<MemberId, Backing>,
}

impl Answered {
    /// `follower` has taken an append of `term`.
    pub fn note(&mut self, term: u64, follower: MemberId, backing: Backing) {
        if self.term < term {
            *self = Answered { term, followers: BTreeMap::new() };
        }
        if self.term == term {
            let last = self.followers.entry(follower).or_insert(backing);
            if last.since <= backing.since {
                *last = backing;
            }
        }
    }

    /// How a majority of each of `quorums` stands behind the leader of `term`, which says `own` of itself now.
    pub fn majority(
        &self,
        term: u64,
        (me, own): (MemberId, Backing),
        quorums: &[BTreeSet<MemberId>],
    ) -> Option<Backing> {
        let of = |voter: &MemberId| match *voter == me {
            true => Some(own),
            false => self.followers.get(voter).copied().filter(|_| self.term == term),
        };
        // The clock of one that has fallen silent may have been set since.
        let clocks = |voter: &MemberId| of(voter).filter(|it| it.until > own.since).map(|it| it.clocks);
        let since = reached(quorums, |voter| Some(of(voter)?.since))?;
        // The leader itself votes for another once its own time has passed since a majority has answered.
        let until = reached(quorums, |voter| Some(of(voter)?.until))?.min(since + (own.until - own.since));
        let least = reached(quorums, |voter| Some(clocks(voter)?.least)).unwrap_or(i64::MIN);
        let most =
            reached(quorums, |voter| Some(Reverse(clocks(voter)?.most))).map_or(i64::MAX, |most| most.0);
        Some(Backing { since, until, clocks: Offsets { least, most } })
    }
}

/// The greatest value that a majority of each of `quorums` reaches.
fn reached<T: Ord + Copy>(quorums: &[BTreeSet<MemberId>], of: impl Fn(&MemberId) -> Option<T>) -> Option<T> {
    let majority = |voters: &BTreeSet<MemberId>| {
        let mut values: SmallVec<_, 8> = voters.iter().map(&of).collect();
        values.sort_unstable();
        values.get((voters.len().max(1) - 1) / 2).copied().flatten()
    };
    quorums.iter().map(majority).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: Offsets = Offsets { least: 0, most: 0 };
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_lease_holds_until_its_end_and_not_after_it_is_revoked() {
        let now = Instant::now();
        let lease = Lease::new(now);
        assert!(!lease.is_valid(now));
        lease.extend(Backing::new(now, Duration::from_millis(10), RIGHT));
        assert!(lease.is_valid(now + Duration::from_millis(8)));
        assert!(!lease.is_valid(now + Duration::from_millis(9)));
        lease.revoke();
        assert!(!lease.is_valid(now));
    }

    #[test]
    fn no_read_begins_just_before_a_lease_ends() {
        let now = Instant::now() + SECOND;
        let at = |ms| now + Duration::from_millis(ms);
        let lease = Lease::new(now - SECOND);
        assert!(!lease.admits_reads(now));
        lease.extend(Backing::new(now, Duration::from_millis(400), RIGHT));
        assert!(lease.admits_reads(at(330)));
        assert!(!lease.admits_reads(at(340)) && lease.is_valid(at(359)));
        lease.revoke();
        assert!(!lease.admits_reads(now));
    }

    #[test]
    fn its_last_backing_outlasts_a_lease_unless_that_is_forfeited() {
        let start = Instant::now();
        let now = start + SECOND;
        let lease = Lease::new(start);
        assert_eq!(lease.last_backed(now), None);
        lease.extend(Backing::new(now, SECOND, RIGHT));
        lease.revoke();
        assert_eq!(lease.last_backed(now), Some(now));
        lease.forfeit();
        assert_eq!(lease.last_backed(now), None);
    }

    #[test]
    fn a_majority_of_each_quorum_stands_behind_what_it_has_answered_in_this_term() {
        let start = Instant::now();
        let at = |ms| Backing::new(start + Duration::from_millis(ms), SECOND, RIGHT);
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5, 6]));
        let (me, joint) = ((1, at(9)), [old.clone(), new]);
        let mut answered = Answered::default();
        assert_eq!(answered.majority(7, me, &[BTreeSet::from([1])]), Some(at(9)), "alone");
        assert_eq!(answered.majority(7, me, &joint[..1]), None);
        answered.note(7, 2, at(5));
        answered.note(7, 2, at(4));
        answered.note(6, 3, at(8));
        assert_eq!(answered.majority(7, me, &joint[..1]), Some(at(5)));
        assert_eq!(answered.majority(8, me, &joint[..1]), None, "another term");
        answered.note(7, 4, at(6));
        assert_eq!(answered.majority(7, me, &joint), None, "two of four");
        answered.note(7, 5, at(3));
        assert_eq!(answered.majority(7, me, &joint), Some(at(3)));
    }

    #[test]
    fn the_lease_is_as_long_as_a_majority_promises_and_no_longer_than_the_leader_does() {
        let (now, voters) = (Instant::now(), [BTreeSet::from([1, 2, 3])]);
        let promises = |seconds| Backing::new(now, SECOND * seconds, RIGHT);
        let mut answered = Answered::default();
        answered.note(7, 2, promises(10));
        assert_eq!(answered.majority(7, (1, promises(40)), &voters), Some(promises(10)));
        answered.note(7, 3, promises(20));
        assert_eq!(answered.majority(7, (1, promises(40)), &voters), Some(promises(20)));
        assert_eq!(answered.majority(7, (1, promises(5)), &voters), Some(promises(5)));
    }

    #[test]
    fn one_wrong_clock_decides_nothing_and_that_of_a_silent_follower_does_not_count() {
        let (now, voters) = (Instant::now(), [BTreeSet::from([1, 2, 3])]);
        let says = |at, ahead| Backing::new(at, SECOND, Offsets { least: ahead, most: ahead });
        let mut answered = Answered::default();
        let clocks = |answered: &Answered, own| answered.majority(7, (1, own), &voters).unwrap().clocks;
        answered.note(7, 2, says(now, 3));
        assert_eq!(clocks(&answered, says(now, 900)), Offsets { least: 3, most: 900 });
        answered.note(7, 3, says(now, -5));
        assert_eq!(clocks(&answered, says(now, 900)), Offsets { least: 3, most: 3 });
        answered.note(7, 3, says(now + SECOND, -5));
        assert_eq!(clocks(&answered, says(now + SECOND, 900)), Offsets { least: -5, most: 900 });
    }
}
