//! Rules broken on purpose, to prove that `scripts/verify` and the simulation notice. Compiled with the feature `broken` only, which no
//! build for use has; even then each has to be asked for, with `SLOTCAST_BROKEN=acknowledged-early,…`.

use std::sync::LazyLock;

static ASKED_FOR: LazyLock<Vec<String>> = LazyLock::new(|| {
    let rules = std::env::var("SLOTCAST_BROKEN").unwrap_or_default();
    rules.split(',').map(str::to_owned).collect()
});

/// A rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A SET is acknowledged when it has been proposed.
    AcknowledgedEarly,
    /// A read is answered although the lease has run out.
    ReadWithoutLease,
    /// A vote is kept in memory only.
    VoteForgotten,
    /// A change is left out of the invalidation log: those of every hundredth entry.
    ChangeLeftOut,
    /// A subscription to the invalidation log goes on from now instead of from where it stood.
    ResumedFromNow,
    /// A node vouches for its copies although no quorum stands behind it.
    VouchedAlone,
    /// A shard's history goes on although what was acknowledged in it may be lost.
    HistoryKept,
    /// A forwarded write is executed as often as it comes.
    RepeatExecuted,
    /// All that a shard is forwarded counts as one sender's, so numbers of different nodes and of earlier processes collide.
    LifeIgnored,
    /// A forwarded write that a leader does not take is routed again as a new one.
    RefusalBelieved,
    /// A forwarded write that a snapshot has brought is routed again as a new one.
    SnapshotRepeated,
    /// A follower reads without waiting for its read index.
    IndexIgnored,
    /// Followers hear of commits that their leader has not applied.
    FollowerAhead,
    /// A SET is an early fill although its key has a value.
    FillOverwrites,
    /// A SET is an early fill although another write to its key is under way.
    FillBehindWrite,
    /// Reads do not wait for early fills.
    FillUnseen,
    /// Early fills that were lost are proposed in a later term.
    FillInLaterTerm,
    /// A SET is an early fill although the lease has run out.
    FillWithoutLease,
    /// A fence leaves the versions of absent keys as they are.
    FillUnfenced,
    /// A node that was given up runs the requests from before its return.
    FenceRemoved,
    /// A closed client's requests outlast an obstacle.
    ClosedClientKept,
    /// Reads and writes pass the slots that a transaction across shards holds.
    HoldsIgnored,
    /// An old hold is released without asking the shard that decides.
    ReleaseWithoutAsking,
    /// An abort does not bar a later commit.
    LateCommit,
    /// The record of a commit is dropped while a hold may still ask for it.
    RecordForgotten,
    /// Nobody ends the holds of a coordinator that has died.
    NoRecovery,
}

/// All of them, by the names to ask for them by.
pub const ALL: [(&str, Rule); 26] = [
    ("acknowledged-early", Rule::AcknowledgedEarly),
    ("read-without-lease", Rule::ReadWithoutLease),
    ("vote-forgotten", Rule::VoteForgotten),
    ("change-left-out", Rule::ChangeLeftOut),
    ("resumed-from-now", Rule::ResumedFromNow),
    ("vouched-alone", Rule::VouchedAlone),
    ("history-kept", Rule::HistoryKept),
    ("repeat-executed", Rule::RepeatExecuted),
    ("life-ignored", Rule::LifeIgnored),
    ("refusal-believed", Rule::RefusalBelieved),
    ("snapshot-repeated", Rule::SnapshotRepeated),
    ("index-ignored", Rule::IndexIgnored),
    ("follower-ahead", Rule::FollowerAhead),
    ("fill-overwrites", Rule::FillOverwrites),
    ("fill-behind-write", Rule::FillBehindWrite),
    ("fill-unseen", Rule::FillUnseen),
    ("fill-in-later-term", Rule::FillInLaterTerm),
    ("fill-without-lease", Rule::FillWithoutLease),
    ("fill-unfenced", Rule::FillUnfenced),
    ("fence-removed", Rule::FenceRemoved),
    ("closed-client-kept", Rule::ClosedClientKept),
    ("ignore-holds", Rule::HoldsIgnored),
    ("release-without-asking", Rule::ReleaseWithoutAsking),
    ("late-commit", Rule::LateCommit),
    ("record-forgotten", Rule::RecordForgotten),
    ("no-recovery", Rule::NoRecovery),
];

/// Whether a rule is to be broken.
pub fn breaks(rule: Rule) -> bool {
    let named = |asked: &String| ALL.iter().any(|(name, known)| *known == rule && asked == name);
    ASKED_FOR.iter().any(named)
}
