//! A WAIT or WAITAOF, as its connection holds it.

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slotcast_session::verdict::Copies;
use tokio::sync::watch;
use tokio::time::Instant;

/// For each write that is awaited: whether its leader's disk is known to have it, and how many replicas count.
pub type Counts = Vec<(bool, usize)>;

/// Its questions stay open while pushes interrupt the wait: an answer may take longer than they leave.
pub struct Counting {
    pub(super) copies: Copies,
    /// Its client was unblocked, has gone, or has shut its sending half: it gets what is counted so far.
    pub(super) is_cut_short: watch::Sender<bool>,
    /// With the deadline that it was begun with. The lock is never taken: it only makes a connection `Sync`.
    pub(super) begun: Option<(Option<Instant>, Mutex<BoxFuture<'static, Counts>>)>,
}

impl Counting {
    /// One that has asked nobody yet.
    pub fn new(copies: Copies) -> Self {
        Counting { copies, is_cut_short: watch::Sender::new(false), begun: None }
    }
}
