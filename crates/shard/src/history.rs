//! Where a shard's copy stands in the shard's history: its lineage, and the last entry applied.
//!
//! In single-node mode there are no entries: the changes that somebody listens to are numbered instead, one after the
//! other, and a lineage lasts as long as the process.
//!
//! A leader begins a new lineage when the shard has none, and when it has no proof of [`Continuity`]: the directories may have
//! been put back, so that indexes of the old lineage would be used twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::time::Millis;
use slotcast_raft::recovery::continuity::Continuity;

/// How often a leader proposes that a history begin, until one has (ms).
const RETRY: Millis = 1_000;
/// Lineages are positive numbers for clients that know signed ones only.
const GREATEST: u64 = i64::MAX as u64;
/// Numbers below this are exact as doubles, which is how JavaScript reads them. Earlier releases drew greater lineages.
const EXACT: u64 = 1 << 53;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct History {
    lineage: Arc<AtomicU64>,
    applied: AtomicU64,
    /// The lineage that this replica proposes. Each start draws another, so no client can know it from an earlier run.
    drawn: u64,
    /// Shared with its group's member.
    pub(crate) continuity: Continuity,
    /// Clients that round lineages take this one for another.
    is_ambiguous: AtomicBool,
    /// Held while a change of single-node mode is numbered and told.
    turn: Mutex<()>,
    /// When a beginning was last proposed.
    proposed: AtomicU64,
    /// Before this moment of the process's clock the replica's keys may have been missing.
    whole_since: AtomicU64,
}

impl History {
    /// That of a keyspace, which keeps the lineage. Neighbouring seeds give unrelated lineages.
    pub fn of(lineage: Arc<AtomicU64>, seed: u64) -> Self {
        // The upper half is left to successors.
        Self { lineage, drawn: SmallRng::seed_from_u64(seed).random_range(1..EXACT / 2), ..Self::default() }
    }

    /// The lineage that this replica begins if it has to.
    pub fn drawn(&self) -> u64 {
        self.drawn
    }

    /// The lineage; 0: not known yet.
    pub fn lineage(&self) -> u64 {
        self.lineage.load(Ordering::Acquire)
    }

    /// The last entry that is applied as a whole. What a read finds under a slot's lock is at least as new as that,
    /// and every later change has a greater index.
    #[inline]
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// A history begins, here or by a snapshot.
    pub fn begin(&self, lineage: u64) {
        self.lineage.store(lineage, Ordering::Release);
    }

    /// The keys are about to be dropped for a snapshot. Until that is installed the replica is of no history, like a new one.
    pub fn vacate(&self) {
        self.whole_since.store(Millis::MAX, Ordering::SeqCst);
        self.begin(0);
    }

    /// A snapshot has been installed, at `now` by the process's clock.
    pub fn refill(&self, now: Millis) {
        let _ = self.whole_since.compare_exchange(Millis::MAX, now + 1, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Whether a read that began at this moment of the process's clock may have missed keys. To be asked after the read.
    #[inline]
    pub fn was_vacant_since(&self, begun: Millis) -> bool {
        begun < self.whole_since.load(Ordering::SeqCst)
    }

    /// To be called once the invalidation log is of the lineage that has begun: the replica's own proves its continuity.
    pub fn note_begun(&self) {
        if self.lineage() == self.drawn {
            self.continuity.prove();
        }
    }

    /// Has the lineage replaced if it is one of an earlier release that rounds to the same double as another shard's.
    pub fn distinguish_from(&self, mut others: impl Iterator<Item = u64>) {
        let lineage = self.lineage();
        if lineage >= EXACT && others.any(|other| other as f64 == lineage as f64) {
            self.is_ambiguous.store(true, Ordering::Relaxed);
        }
    }

    /// The lineage that a leader has to replace by [its own](History::drawn) before it writes; `None`: the present one stays.
    pub fn outdated(&self) -> Option<u64> {
        let lineage = self.lineage();
        let is_ambiguous = lineage >= EXACT && self.is_ambiguous.load(Ordering::Relaxed);
        let stays = lineage == self.drawn || self.continuity.is_proven() && !is_ambiguous;
        (lineage == 0 || !stays).then_some(lineage)
    }

    /// Entries that were acknowledged may be lost: what follows is another history, the same on all copies. Its lineage;
    /// `None`: there was none yet.
    pub fn succeed(&self) -> Option<u64> {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::HistoryKept) {
            return None;
        }
        // Logs and replicas of earlier releases count on this rule, though rounding hides the step in a great lineage.
        self.is_ambiguous.store(true, Ordering::Relaxed);
        let next = Some(self.lineage()).filter(|lineage| *lineage != 0).map(|lineage| lineage % GREATEST + 1);
        next.inspect(|next| self.begin(*next))
    }

    /// Whether its leader should propose at `now` that a history begin: the present one is [outdated](History::outdated),
    /// and that was not proposed just before.
    pub fn should_begin(&self, now: Millis) -> bool {
        let due =
            self.outdated().is_some() && now.saturating_sub(self.proposed.load(Ordering::Relaxed)) >= RETRY;
        if due {
            self.proposed.store(now, Ordering::Relaxed);
        }
        due
    }

    /// An entry is applied as a whole.
    pub fn advance(&self, index: u64) {
        self.applied.store(index, Ordering::Release);
    }

    /// Gives a change of single-node mode the next number, and tells of it before the next one gets its own.
    pub fn number(&self, tell: impl FnOnce(u64)) -> u64 {
        let _turn = self.turn.lock();
        let index = self.applied() + 1;
        tell(index);
        self.advance(index);
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_began_before_the_keys_were_back_does_not_count() {
        let history = History::default();
        history.refill(5);
        assert!(!history.was_vacant_since(0));
        history.vacate();
        assert!(history.was_vacant_since(20));
        history.refill(30);
        assert_eq!([20, 30, 31].map(|begun| history.was_vacant_since(begun)), [true, true, false]);
    }

    #[test]
    fn a_history_is_to_begin_when_there_is_none() {
        let history = History::default();
        assert!(history.should_begin(5_000));
        assert!(!history.should_begin(5_500), "it was proposed just before");
        assert!(history.should_begin(6_000));
        history.begin(7);
        history.continuity.prove();
        assert!(!history.should_begin(9_000));
    }

    #[test]
    fn another_one_follows_when_something_may_be_lost() {
        let history = History::default();
        assert_eq!(history.succeed(), None);
        history.begin(GREATEST - 1);
        assert_eq!((history.succeed(), history.succeed()), (Some(GREATEST), Some(1)));
        assert_eq!(history.lineage(), 1);
    }

    #[test]
    fn lineages_of_neighbouring_seeds_and_their_successors_differ_as_doubles() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in u64::MAX / 3..u64::MAX / 3 + 1_000 {
            let history = History::of(Arc::default(), seed);
            history.begin(history.drawn());
            for lineage in [history.drawn(), history.succeed().unwrap(), history.succeed().unwrap()] {
                assert!(lineage < EXACT && seen.insert((lineage as f64).to_bits()), "{lineage}");
            }
        }
    }

    #[test]
    fn only_its_own_lineage_proves_a_replicas_continuity() {
        let history = History::of(Arc::default(), 1);
        history.begin(7);
        history.note_begun();
        assert_eq!(history.outdated(), Some(7), "it may be out of a backup");
        history.succeed();
        assert_eq!(history.outdated(), Some(8), "every restore of that backup would come to this one");
        history.begin(history.drawn());
        assert_eq!((history.outdated(), history.continuity.is_proven()), (None, false));
        history.note_begun();
        history.succeed();
        assert_eq!((history.outdated(), history.continuity.is_proven()), (None, true));
    }

    #[test]
    fn a_great_lineage_stays_unless_rounding_confuses_it() {
        let great = || {
            let history = History::of(Arc::new(AtomicU64::new(1 << 62)), 1);
            history.continuity.prove();
            history.distinguish_from([7, 1 << 61].into_iter());
            assert_eq!(history.outdated(), None);
            history
        };
        let (beside, succeeded) = (great(), great());
        beside.distinguish_from([(1 << 62) + 2].into_iter());
        succeeded.succeed();
        assert_eq!((beside.outdated(), succeeded.outdated()), (Some(1 << 62), Some((1 << 62) + 1)));
        beside.begin(9);
        assert_eq!(beside.outdated(), None, "another leader has replaced it");
    }
}
