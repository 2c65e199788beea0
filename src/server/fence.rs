//! Keeps requests from running after the cluster has given their node up. Their clients have repeated them elsewhere by then, and
//! have gone on: run late, they would overwrite newer values.
//!
//! Requests run under a short lease, which `node::absence` renews for as long as the node runs. When it has run out they are held,
//! until that task has either renewed it or fenced their connections.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_session::context::Context;
use slotcast_session::shared::clients::Client;
use tokio::sync::{Notify, watch};

/// The last time that this node found itself the Sentinels' master.
#[derive(Clone, Copy, Debug)]
pub struct Named {
    /// Of the topology that said so.
    pub epoch: u64,
    /// By the node's clock.
    pub at: Millis,
    /// Since when it had been the master without a break.
    pub since: Millis,
}

/// See the module's documentation.
pub struct Fence {
    open_until: AtomicU64,
    /// On the Sentinels' master: how many nodes are out of its reach. They may have named another, so requests are held from the moment
    /// that one is back.
    missing: AtomicUsize,
    renewed: Notify,
    /// The id of the newest client that was fenced.
    last_client: AtomicU64,
    /// Its value is the time of the last one.
    closings: watch::Sender<Millis>,
    /// `None`: this node has never been the master.
    pub named: Mutex<Option<Named>>,
    /// The newest epoch at which another node has said that this one is not the master.
    pub other_named_in: AtomicU64,
}

impl Default for Fence {
    /// Open for ever, as on a single node.
    fn default() -> Self {
        Self {
            open_until: AtomicU64::new(Millis::MAX),
            missing: AtomicUsize::new(0),
            renewed: Notify::new(),
            last_client: AtomicU64::new(0),
            closings: watch::Sender::new(0),
            named: Mutex::new(None),
            other_named_in: AtomicU64::new(0),
        }
    }
}

impl Fence {
    /// Whether requests have to wait. `now` is read after they were.
    #[inline]
    pub fn holds(&self, context: &Context, now: Millis) -> bool {
        let missing = self.missing.load(SeqCst);
        now > self.open_until.load(SeqCst)
            || missing > 0 && context.view().is_some_and(|view| view.unreachable.len() < missing)
    }

    /// Ends when they need not.
    pub async fn released(&self, context: &Context) {
        loop {
            let renewed = pin!(self.renewed.notified());
            if !self.holds(context, context.clock.now()) {
                return;
            }
            renewed.await;
        }
    }

    /// Lets requests run until then.
    pub fn renew(&self, until: Millis, missing: usize) {
        self.open_until.store(until, SeqCst);
        self.missing.store(missing, SeqCst);
        self.renewed.notify_waiters();
    }

    /// Closes these connections unread, and those that wait to be accepted; how many of the former.
    pub fn close(&self, context: &Context, is_meant: impl Fn(&Client) -> bool) -> usize {
        // First, so that a connection that is being accepted is either in the list or noticed by its listener.
        self.closings.send_replace(context.clock.now());
        context.observations.replaced_in.store(self.other_named_in.load(SeqCst), SeqCst);
        let last = context.clients.last_id();
        self.last_client.store(last, SeqCst);
        let mut clients = context.clients.list();
        clients.retain(|client| client.id <= last && is_meant(client));
        for client in &clients {
            client.kill();
        }
        clients.len()
    }

    /// No write of a client with this id or a lower one may be sent to a leader any more.
    pub fn last_client(&self) -> u64 {
        self.last_client.load(SeqCst)
    }

    /// The time of the last [`Fence::close`], or 0. It changes with each, which tells a listener.
    pub fn closings(&self) -> watch::Receiver<Millis> {
        self.closings.subscribe()
    }
}
