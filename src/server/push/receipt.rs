//! What the other nodes report of a message whose publisher waits for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tokio::sync::oneshot;

/// What became of a message on the other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// Subscribers that have it in their queues.
    pub receivers: u64,
    /// Some node has not confirmed it, and is no longer waited for.
    pub is_partial: bool,
}

/// Ends when no node is waited for any more.
pub type Confirmation = oneshot::Receiver<Delivery>;

/// Travels with a message, one clone for each node. When the last is dropped, the publisher has its [`Confirmation`].
#[derive(Clone)]
pub struct Receipt(Arc<Sums>);

struct Sums {
    receivers: AtomicU64,
    is_partial: AtomicBool,
    publisher: Option<oneshot::Sender<Delivery>>,
}

impl Receipt {
    /// For one message.
    pub fn new() -> (Receipt, Confirmation) {
        let (publisher, confirmation) = oneshot::channel();
        let (receivers, is_partial) = Default::default();
        (Receipt(Arc::new(Sums { receivers, is_partial, publisher: Some(publisher) })), confirmation)
    }

    /// A node has delivered the message to so many.
    pub fn confirm(self, receivers: u64) {
        self.0.receivers.fetch_add(receivers, Relaxed);
    }

    /// A node is not waited for.
    pub fn give_up(self) {
        self.0.is_partial.store(true, Relaxed);
    }
}

impl Drop for Sums {
    fn drop(&mut self) {
        let delivery =
            Delivery { receivers: *self.receivers.get_mut(), is_partial: *self.is_partial.get_mut() };
        // The publisher's connection may have closed.
        let _ = self.publisher.take().map(|publisher| publisher.send(delivery));
    }
}
