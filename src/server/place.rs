//! A request's place in the queues of the keys it waits for, as its connection holds it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::session::clients::Unblocked;
use crate::shard::Shard;
use crate::shard::asker::PieceReply;
use crate::shard::waiters::{Asks, Waiter};

/// A place in the queues of some keys. Given up when it is dropped.
pub struct Place {
    pub(super) shard: Arc<Shard>,
    pub(super) waiter: Arc<Waiter>,
    pub(super) asks: Asks,
    /// It was asked: the answer comes here.
    pub(super) answer: Option<oneshot::Receiver<PieceReply>>,
    /// How long it waits (zero: without limit), and since when that is known.
    pub(super) timeout: Duration,
    pub(super) has_begun: bool,
    /// Why it is about to end.
    pub(super) end: Option<End>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shard.waiters.forget(&self.waiter);
    }
}

/// Why a wait ends without an element.
pub(super) enum End {
    TimeOver,
    Unblocked(Unblocked),
    /// The shard may have another leader.
    Rerouted,
    /// Its user may have other rights.
    UsersChanged,
    Gone,
}
