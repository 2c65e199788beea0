//! Entries whose writes a leader has acknowledged before it proposes them.
//!
//! Such an entry may be lost, but must never land behind a write that was made after the acknowledgement. So it enters the log at
//! once and in the term of its [`Pledge`], or never. A handover and an orderly stop wait for it.

use std::sync::Arc;

use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::{Instant, timeout};

use crate::group::Group;
use crate::proposal::{Done, Outcome, Proposal};

/// A leader's commitment to propose one entry in its present term.
#[derive(Debug)]
pub struct Pledge {
    term: u64,
    _delays_handover: OwnedRwLockReadGuard<()>,
}

impl Pledge {
    /// The term of the lease under which it was given.
    pub fn term(&self) -> u64 {
        self.term
    }
}

impl Group {
    /// A pledge for the term of the latest lease, which the caller has to check. `None`: the leadership is about to be given up,
    /// or proposals wait, behind which its entry would be refused.
    pub fn pledge(&self) -> Option<Pledge> {
        if !self.0.queue.lock().waiting.is_empty() {
            return None;
        }
        let guard = self.0.pledges.clone().try_read_owned().ok()?;
        Some(Pledge { term: self.0.lease.term(), _delays_handover: guard })
    }

    /// As [`Group::propose`], but the entry is refused where another would wait, and in any other term than the pledge's.
    pub fn propose_pledged(&self, pledge: Pledge, proposal: Proposal, done: Done) {
        let (inside, term) = (Arc::downgrade(&self.0), pledge.term);
        let done = move |outcome| {
            // Another leader may still commit it, so no read here may find its keys absent.
            if let (Outcome::Unknown, Some(inside)) = (&outcome, inside.upgrade()) {
                inside.end_lease(term);
            }
            done(outcome);
            drop(pledge);
        };
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::FillInLaterTerm) {
            return self.propose_until_applied(proposal, Box::new(done));
        }
        self.0.propose_until(Instant::now(), proposal, Some(term), Box::new(done));
    }

    /// Waits until the entries of all pledges have their outcomes, and lets no pledge be given while the result lives. It gives up
    /// after an election timeout: a leader that cannot commit must still be able to go.
    pub async fn redeem_pledges(&self) -> impl Send + use<'_> {
        timeout(self.0.options.timing.election_max, self.0.pledges.write()).await.ok()
    }

    /// Breaks the rule: an entry that was lost is proposed again when this member leads a later term.
    #[cfg(feature = "broken")]
    fn propose_until_applied(&self, proposal: Proposal, done: Done) {
        let (this, term) = (self.clone(), self.0.lease.term());
        let again = Proposal { bytes: proposal.bytes.clone(), local: None };
        let done = move |outcome| {
            if !matches!(outcome, Outcome::Applied { .. }) {
                this.0.runtime.clone().spawn(async move {
                    if this.state().wait_for(|state| state.ready && state.term > term).await.is_ok() {
                        this.propose(again, Box::new(drop));
                    }
                });
            }
            done(outcome);
        };
        self.propose(proposal, Box::new(done));
    }
}
