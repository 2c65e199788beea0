//! Which followers a leader's writes wait for. The others get their entries in batches.
//!
//! It only decides when entries are sent: a wrong answer costs a few milliseconds, or a few messages.

use std::collections::BTreeMap;

use slotcast_base::id::MemberId;

/// How far the followers that vote have acknowledged the log.
#[derive(Default)]
pub struct Quorum {
    /// Term and index.
    acknowledged: BTreeMap<MemberId, (u64, u64)>,
}

impl Quorum {
    /// Of a group with these voters besides the leader.
    pub fn of(followers: impl Iterator<Item = MemberId>) -> Quorum {
        Quorum { acknowledged: followers.map(|follower| (follower, (0, 0))).collect() }
    }

    /// A follower has acknowledged the log up to an index, in a term. Whether a majority had done so without it.
    pub fn comes_late(&mut self, follower: MemberId, position: (u64, u64)) -> bool {
        self.acknowledged.entry(follower).and_modify(|own| *own = position);
        let ahead = self.acknowledged.iter().filter(|(id, theirs)| **id != follower && **theirs >= position);
        ahead.count() >= self.acknowledged.len().div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_behind_the_first_majority_come_late() {
        for (followers, needed) in [(1, 1), (2, 1), (3, 2), (4, 2)] {
            let mut quorum = Quorum::of(0..followers);
            assert!(!quorum.comes_late(9, (1, 7)), "a learner counts for nothing");
            let in_time = (0..followers).filter(|follower| !quorum.comes_late(*follower, (1, 7)));
            assert_eq!(Vec::from_iter(in_time), Vec::from_iter(0..needed));
            assert!(!quorum.comes_late(followers - 1, (2, 5)), "nor does an earlier term");
        }
    }
}
