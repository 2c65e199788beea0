//! The replies of one connection that the other nodes have a say in.
//!
//! At the standalone port PUBLISH, PUBSUB, CONFIG SET and some CLIENT commands concern all nodes. Such a request executes here first,
//! alone or in a transaction, and its reply is written. Before it leaves, the connection waits for the other nodes and amends it.
//! At any port, a subscription waits in the same way until the other nodes know of it.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use slotcast_wire::args::OwnedArgs;

use crate::server::push::receipt::Confirmation;

/// What a reply waits for.
pub enum Amendment {
    /// A message, which has had so many receivers here.
    Message(usize, Confirmation),
    /// Messages of scripts, whose receivers no reply counts: any number, and all that went out before the wait begins.
    Uncounted,
    /// A request for all nodes, and this node's reply to it.
    AllNodes(OwnedArgs, Vec<u8>),
    /// CLIENT TRACKING with a REDIRECT to no connection of this node.
    Redirect(OwnedArgs),
    /// A subscription, which needs the other nodes to have this generation of the node's topics. Its reply stays as it is.
    Subscription(u64),
}

/// An amendment with its reply's place in the connection's output; `None`: the client gets no such reply.
pub type Placed = (Option<Range<usize>>, Amendment);

/// Those of one turn: of one transaction, one run, one request, or consecutive messages, whose number the dispatcher limits.
#[derive(Default)]
pub struct Amendments {
    open: Mutex<Vec<Placed>>,
    count: AtomicUsize,
}

impl Amendments {
    /// One more, behind the others.
    pub fn add(&self, place: Option<Range<usize>>, amendment: Amendment) {
        let mut open = self.open.lock();
        open.push((place, amendment));
        self.count.fetch_add(1, Ordering::Release);
    }

    /// A script has published a message. One amendment stands for all such.
    pub fn add_uncounted(&self) {
        let mut open = self.open.lock();
        if !open.iter().any(|(_, amendment)| matches!(amendment, Amendment::Uncounted)) {
            open.push((None, Amendment::Uncounted));
        }
        self.count.fetch_add(1, Ordering::Release);
    }

    /// How many were added since they were last taken.
    #[inline]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Whether all are messages.
    pub fn are_messages(&self) -> bool {
        self.open
            .lock()
            .iter()
            .all(|(_, amendment)| matches!(amendment, Amendment::Message(..) | Amendment::Uncounted))
    }

    /// So many bytes were put in front of the replies.
    pub fn shift(&self, by: usize) {
        let mut open = self.open.lock();
        open.iter_mut()
            .filter_map(|(place, _)| place.as_mut())
            .for_each(|at| *at = at.start + by..at.end + by);
    }

    /// All, in the order of their replies.
    pub fn take(&self) -> Vec<Placed> {
        let mut open = self.open.lock();
        self.count.store(0, Ordering::Release);
        std::mem::take(&mut open)
    }
}
