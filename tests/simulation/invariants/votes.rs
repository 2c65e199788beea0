//! A member gives one vote a term, and its term never goes back: not in a life, and not over a restart if it comes back
//! as the same member.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, MemberId};
use slotcast_raft::group::Group;
use slotcast_raft::state::GroupState;

use crate::trace::Trace;

/// The last term of each member there ever was, and its votes.
#[derive(Default)]
pub struct Votes {
    terms: BTreeMap<(GroupId, MemberId), u64>,
    given: BTreeMap<(GroupId, MemberId, u64), MemberId>,
}

impl Votes {
    /// A member's disk is put back, and its term with it. What it has voted for others binds it even so: they can tell it. Of a
    /// vote for itself nobody may have heard, and that candidacy has ended with its process.
    pub fn put_back(&mut self, group: &Group) {
        let me = (group.id(), group.member());
        self.terms.remove(&me);
        self.given.retain(|(id, member, _), vote| (*id, *member) != me || vote != member);
    }

    /// Looks at what a node's member says.
    pub fn look(&mut self, node: usize, group: &Group, state: &GroupState, trace: &Trace) {
        let (term, vote) = (state.term, state.voted_for);
        let (id, me) = (group.id(), group.member());
        if term == 0 || state.is_vote_pending {
            return; // It has not said anything yet.
        }
        let before = self.terms.insert((id, me), term).unwrap_or(0);
        if before > term {
            trace.violation(format!("node {node}, {id}: member {me} is back in term {term} after {before}"));
        }
        let Some(vote) = vote else { return };
        let given = *self.given.entry((id, me, term)).or_insert(vote);
        if given != vote {
            trace.violation(format!(
                "node {node}, {id}: member {me} gives its vote of term {term} to {given} and to {vote}"
            ));
        }
    }
}
