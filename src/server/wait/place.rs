//! A request's place in the queues of the keys it waits for, as its connection holds it.

use std::sync::Arc;
use std::time::Duration;

use slotcast_session::shared::clients::Unblocked;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::blocking::waiters::{Asks, Waiter};
use tokio::sync::oneshot;

/// A place in the queues of some keys. Given up when it is dropped.
pub struct Place {
    pub(crate) shard: Arc<Shard>,
    pub(crate) waiter: Arc<Waiter>,
    pub(crate) asks: Asks,
    /// It was asked: the answer comes here.
    pub(crate) answer: Option<oneshot::Receiver<PieceReply>>,
    /// How long it waits (zero: without limit).
    pub(crate) timeout: Duration,
    /// Why it is about to end.
    pub(crate) end: Option<End>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shard.waiters.forget(&self.waiter);
    }
}

/// Why a wait ends without an element.
pub(crate) enum End {
    TimeOver,
    Unblocked(Unblocked),
    /// The shard may have another leader.
    Rerouted,
    /// Its user may have other rights.
    UsersChanged,
    Gone,
    /// The node stops.
    Stopping,
}
