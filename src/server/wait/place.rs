//! A request's place in the queues of the keys it waits for, as its connection holds it.

use std::sync::Arc;
use std::time::Duration;

use slotcast_session::shared::clients::Unblocked;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::blocking::waiters::{Asks, Waiter};
use slotcast_wire::args::OwnedArgs;
use tokio::sync::oneshot;

/// A place in the queues of some keys. Given up when it is dropped.
pub struct Place {
    pub(crate) shard: Arc<Shard>,
    pub(crate) waiter: Arc<Waiter>,
    pub(crate) asks: Asks,
    /// It stands in the leader's queues by this [ticket](slotcast_shard::blocking::tickets), and `shard` is a stand-in.
    pub(crate) ticket: Option<u64>,
    /// It was asked: the answer comes here.
    pub(crate) answer: Option<oneshot::Receiver<PieceReply>>,
    /// How long it waits (zero: without limit).
    pub(crate) timeout: Duration,
    /// There was nothing for it at first.
    pub(crate) has_waited: bool,
    /// Its connection has sent pushes, and has yet to go on waiting.
    pub(crate) has_let_pushes_pass: bool,
    /// Pushes were sent while its answer was on its way.
    pub(crate) is_overtaken: bool,
    /// It may have been passed over, and has yet to look at its keys again.
    pub(crate) must_look: bool,
    /// Why it is about to end.
    pub(crate) end: Option<End>,
}

impl Place {
    /// Its connection begins to wait, or has sent pushes and goes on.
    pub(crate) fn resume(&mut self) {
        let is_answered = self.answer.is_some() || !self.asks.is_empty();
        self.is_overtaken |= std::mem::take(&mut self.has_let_pushes_pass) && is_answered;
    }

    /// It was asked and has found nothing: it can be asked again, and may have been passed over.
    pub(crate) fn go_on(&mut self) {
        self.has_waited = true;
        self.is_overtaken = false;
        match self.ticket {
            Some(ticket) => self.shard.tickets.go_on(ticket),
            None => self.must_look = true,
        }
    }

    /// Whether it has only read this node's replica, and found its entries at once.
    pub(crate) fn is_plain_read(&self) -> bool {
        !self.has_waited && self.ticket.is_none() && !self.waiter.request().0.is_write()
    }

    /// Gives it up; false: it was asked just now, and its answer is on its way.
    pub(crate) fn leave(&self) -> bool {
        match self.ticket {
            Some(ticket) => self.shard.tickets.leave(ticket),
            None => self.shard.waiters.leave(&self.waiter),
        }
    }

    /// It has its element: the next waiter need not wait for this connection.
    pub(crate) fn end(&self) {
        match self.ticket {
            Some(ticket) => self.shard.tickets.forget(ticket),
            None => self.waiter.end(),
        }
    }

    /// Its request, with the ids that its `$` stand for once those are known.
    pub(crate) fn request(&self) -> Arc<OwnedArgs> {
        let resolved = self.ticket.and_then(|ticket| self.shard.tickets.request(ticket));
        resolved.unwrap_or_else(|| Arc::new(self.waiter.request().1.into()))
    }

    /// Joins the queues of a stand-in's leader. It has no other place.
    pub(crate) fn take_ticket(&mut self, stand_in: Arc<Shard>, request: Arc<OwnedArgs>) {
        self.ticket = Some(stand_in.tickets.join(&self.waiter, stand_in.keyspace.number, request));
        self.shard = stand_in;
        self.must_look = false;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        match self.ticket {
            Some(ticket) => self.shard.tickets.forget(ticket),
            None => self.shard.waiters.forget(&self.waiter),
        }
    }
}

/// Why a wait ends without an element.
pub(crate) enum End {
    TimeOver,
    Unblocked(Unblocked),
    /// The shard may have another leader.
    Rerouted,
    /// Changes no longer reach the replica.
    Stalled,
    /// Its user may have other rights.
    UsersChanged,
    Gone,
    /// The node stops.
    Stopping,
}
