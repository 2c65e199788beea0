//! A group has at most one leader a term.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, MemberId};
use slotcast_raft::group::Group;
use slotcast_raft::state::GroupState;

use crate::trace::Trace;

/// Who led when.
#[derive(Default)]
pub struct Leaders {
    by_term: BTreeMap<(GroupId, u64), MemberId>,
}

impl Leaders {
    /// Looks at what a node's member thinks of itself.
    pub fn look(&mut self, node: usize, group: &Group, state: &GroupState, trace: &Trace) {
        if !state.am_leader {
            return;
        }
        let (id, me) = (group.id(), group.member());
        let first = *self.by_term.entry((id, state.term)).or_insert_with(|| {
            trace.note(format!("node {node} leads {id} in term {} (member {me})", state.term));
            me
        });
        if first != me {
            trace.violation(format!("{id}: members {first} and {me} both lead in term {}", state.term));
        }
    }

    /// Terms with a leader, over all groups.
    pub fn count(&self) -> usize {
        self.by_term.len()
    }
}
