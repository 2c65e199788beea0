//! A member whose machine died, so that its log may lack its end, though others have counted on that.
//!
//! It keeps its id, its vote and its log, takes entries and acknowledges them. But by voting for somebody who lacks what it
//! has forgotten itself it could make a leader that lacks what was committed. So it neither votes nor stands until it knows
//! a *bar*: where a log ended that has all it may have forgotten. With a bar it votes as if its own log ended there, and
//! once that reaches the bar it is a member like any other. It asks all voters for one, again and again:
//!
//! - Somebody leads, in no older term than any this member had known: what it has forgotten came from that leader or from
//!   earlier ones, so the leader's log has it.
//! - Nobody leads, and all voters answer: whatever any disk still has ends no later than the farthest log. Before their
//!   answers count they promise to hear no earlier leader, by a vote for nobody in a new term.
//! - Nobody has led for [`Timing::missing_copies`]: the voters that answer are enough, if they are a majority. What the
//!   missing ones alone have is lost: a second of writes at most.
//!
//! In the last two cases something acknowledged may be lost, so the promise begins another era (`raft/recovery/era`).
//!
//! The voters may have changed while it was away, so that too few of those it asks are left. So it also asks each candidate for
//! its last change of members. One that it lacks itself, of no older term than any it had known, is a bar: such entries are on
//! the disk before they are acknowledged, so what it has forgotten came earlier.
//!
//! A disk that was put back (`raft/recovery/witness`) has forgotten terms too, and with it a deposed leader would have a majority
//! again. So such a member takes no entries until a leader has a lease without it, or so many voters have told their terms that no
//! election can have passed them all. Who the voters are its disk says, which counts only if nobody knows of a later change.
//!
//! [`Timing::missing_copies`]: crate::state::Timing::missing_copies

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::{VoteRequest, VoteResponse};
use slotcast_base::id::MemberId;

use crate::format::wire::Message;
use crate::recovery::era::{era_of, next_era, term_of};
use crate::runtime::types::{LogId, TypeConfig, Vote};

/// No member: their ids begin at 1.
pub const NOBODY: MemberId = 0;

/// Where a log ends.
pub type End = Option<LogId>;

/// The doubt about one member.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    /// The greatest term it had known.
    pub term: u64,
    /// As if its log ended there it votes.
    pub bar: Option<End>,
    /// How far `term` can be relied on.
    pub terms: Terms,
}

/// What a member in doubt knows of the terms that it has been in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Terms {
    /// Its disk has the last one.
    Kept,
    /// Its disk may be of an earlier time.
    Forgotten,
    /// The others have told it one that is no earlier than its last. Its disk may not have that yet.
    Recalled,
}

impl Doubt {
    /// Of a member that had known terms up to this one.
    pub fn new(term: u64) -> Doubt {
        Doubt { term, bar: None, terms: Terms::Kept }
    }

    /// Of one whose disk says so, but may be of an earlier time.
    pub fn forgetful(term: u64) -> Doubt {
        Doubt { terms: Terms::Forgotten, ..Doubt::new(term) }
    }

    /// Of one that has been told a term that is no earlier than its last.
    pub fn recalled(term: u64) -> Doubt {
        Doubt { terms: Terms::Recalled, ..Doubt::new(term) }
    }

    /// Whether it may hear this message.
    pub fn admits(&self, message: &Message) -> bool {
        match message {
            Message::Vote(request) | Message::PreVote(request) => {
                asks_for_end(request) || self.bar.is_some_and(|bar| request.last_log_id >= bar)
            }
            Message::Transfer(_) => false,
            _ => message.leader().is_none_or(|leader| match self.terms {
                Terms::Kept => true,
                Terms::Forgotten => false,
                Terms::Recalled => leader.leader_id.term >= self.term,
            }),
        }
    }

    /// Whether somebody's last change of members is a bar for this member, whose log ends at `own`.
    pub fn is_bar(&self, change: End, own: End) -> bool {
        self.terms != Terms::Forgotten && change > own && change.is_some_and(|id| term_of(&id) >= self.term)
    }

    /// Whether a log that ends there has all it may have lacked.
    pub fn is_over(&self, end: End) -> bool {
        self.bar.is_some_and(|bar| end >= bar)
    }
}

/// Whether a request for a vote only wants to know where the log ends, and that its voter hears no earlier leader.
pub fn asks_for_end(request: &VoteRequest<TypeConfig>) -> bool {
    request.vote.leader_id.voted_for == NOBODY
}

/// The request that does so: of nobody, whose log is longer than any.
pub fn question(term: u64) -> VoteRequest<TypeConfig> {
    let beyond = LogId::new(openraft::alias::CommittedLeaderIdOf::<TypeConfig>::new(u64::MAX), u64::MAX);
    VoteRequest::new(Vote::new(term, NOBODY), Some(beyond))
}

/// What a round of answers comes to.
#[derive(Debug, PartialEq)]
pub enum Finding {
    /// This is the bar.
    Bar(End),
    /// Nobody leads: ask for promises in this term.
    Promise(u64),
    /// Nobody leads, but these may have what the others have lost.
    Missing(BTreeSet<MemberId>),
    /// A leader is heard somewhere, or somebody stands for election.
    Wait,
}

/// A round of questions.
pub struct Round<'a> {
    /// The greatest term the asker had known when it came back.
    pub term: u64,
    /// The voters; two sets while they change.
    pub voters: &'a [BTreeSet<MemberId>],
    /// Whether the answers are promises.
    pub promised: bool,
    /// Whether a majority is enough.
    pub most_do: bool,
}

impl Round<'_> {
    /// A term that is no earlier than any in which `me` has helped a leader; or whose answers are missing for that.
    pub fn recall(
        &self,
        me: MemberId,
        answers: &BTreeMap<MemberId, VoteResponse<TypeConfig>>,
    ) -> Result<u64, BTreeSet<MemberId>> {
        let missing: BTreeSet<MemberId> =
            self.voters.iter().flatten().filter(|id| !answers.contains_key(id)).copied().collect();
        let could_elect = |voters: &BTreeSet<MemberId>| {
            voters.iter().filter(|id| **id == me || missing.contains(id)).count() > voters.len() / 2
        };
        let is_enough = missing.is_empty() || !self.voters.iter().any(could_elect);
        if !is_enough && !self.do_without(&missing) {
            return Err(missing);
        }
        Ok(answers.values().map(|answer| answer.vote.leader_id.term).fold(self.term, u64::max))
    }

    /// Whether the others are a majority, and that is enough by now.
    fn do_without(&self, missing: &BTreeSet<MemberId>) -> bool {
        self.most_do && self.voters.iter().all(|voters| voters.difference(missing).count() > voters.len() / 2)
    }

    /// What these voters' answers come to.
    pub fn judge(&self, answers: &BTreeMap<MemberId, VoteResponse<TypeConfig>>) -> Finding {
        let leads = |(id, answer): &(&MemberId, &VoteResponse<TypeConfig>)| {
            let Vote { leader_id, committed } = answer.vote;
            committed
                && leader_id.voted_for == **id
                && leader_id.term >= self.term
                && answer.last_log_id.is_some()
        };
        if let Some((_, leader)) = answers.iter().find(leads) {
            return Finding::Bar(leader.last_log_id);
        }
        if self.voters.is_empty() || answers.values().any(|answer| !answer.vote_granted) {
            return Finding::Wait;
        }
        let all: BTreeSet<MemberId> = self.voters.iter().flatten().copied().collect();
        let missing: BTreeSet<MemberId> =
            all.iter().filter(|id| !answers.contains_key(id)).copied().collect();
        if !missing.is_empty() && !self.do_without(&missing) {
            return Finding::Missing(missing);
        }
        if self.promised {
            return Finding::Bar(answers.values().filter_map(|answer| answer.last_log_id).max());
        }
        let terms = answers.values().map(|answer| answer.vote.leader_id.term);
        let greatest = terms.max().unwrap_or(0).max(self.term);
        // One era is enough for all who came back.
        let is_new = era_of(greatest) > era_of(self.term);
        Finding::Promise(if is_new { greatest + 1 } else { next_era(greatest) })
    }
}

#[cfg(test)]
mod tests {
    use openraft::alias::CommittedLeaderIdOf;

    use super::*;

    fn end(term: u64, index: u64) -> End {
        Some(LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(term), index))
    }

    /// Members that answer: who, its vote, and where its log ends.
    fn answers<const N: usize>(
        of: [(MemberId, Vote, End); N],
    ) -> BTreeMap<MemberId, VoteResponse<TypeConfig>> {
        of.into_iter().map(|(id, vote, end)| (id, VoteResponse::new(vote, end, true))).collect()
    }

    fn judge(
        (promised, most_do): (bool, bool),
        answers: &BTreeMap<MemberId, VoteResponse<TypeConfig>>,
    ) -> Finding {
        Round { term: 7, voters: &[BTreeSet::from([1, 2, 3])], promised, most_do }.judge(answers)
    }

    #[test]
    fn it_votes_as_if_its_log_ended_at_its_bar_and_never_stands() {
        let vote = |last_log_id| Message::Vote(VoteRequest::new(Vote::new(9, 11), last_log_id));
        let mut doubt = Doubt::new(7);
        assert!(!doubt.admits(&vote(end(8, 50))) && doubt.admits(&Message::Vote(question(9))));
        assert!(!doubt.is_over(end(8, 50)));
        doubt.bar = Some(end(7, 40));
        assert!(!doubt.admits(&vote(end(7, 39))) && doubt.admits(&vote(end(7, 40))));
        assert!(!doubt.is_over(end(7, 39)) && doubt.is_over(end(8, 3)));
    }

    #[test]
    fn forgotten_terms_are_recalled_once_no_election_can_have_passed_all_who_answer() {
        let voters = [BTreeSet::from([1, 2, 3])];
        let round = |most_do| Round { term: 7, voters: &voters, promised: false, most_do };
        let mut heard = answers([(1, Vote::new(7, 2), None), (2, Vote::new_committed(7, 2), None)]);
        assert_eq!((round(false).recall(1, &heard), round(true).recall(1, &heard)), (Err([3].into()), Ok(7)));
        heard.extend(answers([(3, Vote::new_committed(8, 1), None)]));
        assert_eq!(round(false).recall(1, &heard), Ok(8));
        heard.retain(|id, _| *id == 1);
        assert_eq!(round(true).recall(1, &heard), Err([2, 3].into()), "its own answer is no majority");
    }

    #[test]
    fn a_change_of_members_that_it_lacks_is_a_bar_unless_others_have_led_since() {
        let doubt = Doubt::new(7);
        assert!(doubt.is_bar(end(7, 21), end(7, 20)) && doubt.is_bar(end(8, 5), end(7, 20)));
        assert!(!doubt.is_bar(end(7, 20), end(7, 20)) && !doubt.is_bar(None, None));
        assert!(!doubt.is_bar(end(6, 90), end(6, 20)));
    }

    #[test]
    fn the_end_of_a_leaders_log_is_a_bar_unless_others_have_led_since() {
        let others = |leads| answers([(1, Vote::new(9, 3), end(7, 12)), (2, leads, end(6, 4))]);
        assert_eq!(judge((false, false), &others(Vote::new_committed(7, 2))), Finding::Bar(end(6, 4)));
        assert_eq!(judge((false, false), &others(Vote::new_committed(6, 2))), Finding::Missing([3].into()));
        assert_eq!(judge((false, false), &others(Vote::new_committed(7, 1))), Finding::Missing([3].into()));
    }

    #[test]
    fn without_a_leader_all_logs_are_looked_at_or_after_a_while_most() {
        let vote = Vote::new(7, 3);
        let mut heard = answers([(1, vote, end(7, 12)), (2, vote, end(6, 40)), (3, vote, None)]);
        assert_eq!(judge((false, false), &heard), Finding::Promise(next_era(7)));
        assert_eq!(judge((true, false), &heard), Finding::Bar(end(7, 12)));
        heard.remove(&1);
        assert_eq!(judge((true, false), &heard), Finding::Missing([1].into()));
        assert_eq!(judge((true, true), &heard), Finding::Bar(end(6, 40)));
        heard.remove(&2);
        assert_eq!(judge((true, true), &heard), Finding::Missing([1, 2].into()));
    }

    #[test]
    fn nobody_is_disturbed_who_hears_a_leader_and_one_new_era_is_enough() {
        let vote = Vote::new(next_era(7) + 3, 3);
        let mut heard = answers([(1, vote, end(7, 12)), (2, vote, end(6, 40)), (3, vote, None)]);
        assert_eq!(judge((false, false), &heard), Finding::Promise(next_era(7) + 4));
        heard.insert(2, VoteResponse::new(Vote::new_committed(7, 1), end(7, 12), false));
        assert_eq!(judge((false, true), &heard), Finding::Wait);
    }
}
