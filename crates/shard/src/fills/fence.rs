//! Makes a lost fill count as a change of its key, as an eviction would.
//!
//! Otherwise whoever has seen the key absent before the fill, by VERSION or WATCH, could still store an older value. Nobody knows which
//! keys were lost. So a leader begins its term, and follows a loss, with a **fence**: an entry that renews the versions of all absent keys.

use tokio::sync::oneshot::{Receiver, error::TryRecvError};

use crate::asker::PieceReply;
use crate::fills::backlog::BatchId;
use crate::log::mailbox::ReturnAddress;

/// What changes whenever fills may have been lost: the term, whether its first entry is applied, and the last lost batch.
pub(crate) type Losses = (u64, bool, BatchId);

/// No leader has this term, so an entry that is bound to it is refused.
const NO_TERM: u64 = 0;

/// When a leader has to propose a fence.
#[derive(Default)]
pub(crate) struct Fence {
    /// Whether this node has ever had `fill-ack leader`, so that other nodes are taken to have had it too.
    pub is_wanted: bool,
    covered: Losses,
    /// Of the last one, while it is under way.
    outcome: Option<Receiver<PieceReply>>,
    has_failed: bool,
}

impl Fence {
    /// Whether the last one had no outcome yet at the last [look](Fence::take_due).
    pub fn is_under_way(&self) -> bool {
        self.outcome.is_some()
    }

    /// The only term in which an entry would stand behind the fences that it needs; `None`: any.
    pub fn term(&self) -> Option<u64> {
        self.is_wanted.then_some(if self.has_failed || self.is_under_way() {
            NO_TERM
        } else {
            self.covered.0
        })
    }

    /// If one has to go before any other entry: where its outcome is to be sent. One that has failed is repeated only under a lease,
    /// or it might be refused again and again.
    pub fn take_due(&mut self, losses: Losses, is_leased: impl FnOnce() -> bool) -> Option<ReturnAddress> {
        match self.outcome.as_mut().map(Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => {}
            Some(outcome) => {
                (self.outcome, self.has_failed) = (None, !matches!(outcome, Ok(PieceReply::Applied { .. })))
            }
        }
        let is_due = std::mem::replace(&mut self.covered, losses) != losses || self.has_failed && is_leased();
        (is_due && self.is_wanted).then(|| {
            let (reply, outcome) = ReturnAddress::here();
            (self.outcome, self.has_failed) = (Some(outcome), false);
            reply
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_goes_for_each_term_and_each_loss_and_again_if_it_fails() {
        let mut fence = Fence::default();
        assert!(fence.take_due((1, true, 0), || true).is_none());
        fence.is_wanted = true;
        assert!(fence.take_due((1, true, 0), || true).is_none(), "switching fills on loses none");
        assert_eq!(fence.term(), Some(1));
        let _first = fence.take_due((2, true, 0), || false).unwrap();
        assert!(fence.take_due((2, true, 0), || true).is_none());
        fence.take_due((2, true, 7), || false).unwrap().send(PieceReply::NotLeader);
        assert!(fence.take_due((2, true, 7), || false).is_none());
        assert_eq!((fence.is_under_way(), fence.term()), (false, Some(NO_TERM)), "no write passes meanwhile");
        assert!(fence.take_due((2, true, 7), || true).is_some());
    }
}
