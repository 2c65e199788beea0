//! Before a node stops in order, its connections answer what they have begun and begin nothing more. Otherwise a job that was popped
//! for a client would be lost with its reply.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use slotcast_session::shared::clients::Clients;
use slotcast_topology::PortKind;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

/// Clients that have not taken their replies by then lose them. As long as a write's outcome is waited for.
const LIMIT: Duration = Duration::from_secs(5);

/// See the module's documentation.
#[derive(Default)]
pub struct Drain {
    is_on: AtomicBool,
    serving: watch::Sender<()>,
    closed: watch::Sender<Closed>,
}

/// The ports that take no connections any more.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Closed {
    /// The node is not that far.
    #[default]
    None,
    /// Their clients can still ask this node's Sentinel where to go.
    Standalone,
    /// Only the last replies are left.
    All,
}

/// Held by a connection while it may owe its client a reply.
pub type Serving = watch::Receiver<()>;

impl Drain {
    /// One more connection to wait for.
    pub fn serve(&self) -> Serving {
        self.serving.subscribe()
    }

    /// Whether connections are to begin nothing more.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(SeqCst)
    }

    /// Ends listeners, for good. A client that is refused goes on to the next node at once; one that is accepted and closed may not.
    pub fn close_ports(&self, ports: Closed) {
        self.closed.send_replace(ports);
    }

    /// Ends when a port is among them.
    pub async fn port_closed(&self, port: PortKind) {
        let with = if port.standalone { Closed::Standalone } else { Closed::All };
        let _ = self.closed.subscribe().wait_for(|closed| *closed >= with).await;
    }

    /// Ends when no connection owes a reply.
    pub async fn run(&self, clients: &Clients) {
        self.is_on.store(true, SeqCst);
        clients.wake_all();
        if timeout(LIMIT, self.serving.closed()).await.is_err() {
            warn!(clients = self.serving.receiver_count(), "stopping before all clients have their replies");
        }
    }

    /// The node goes on after all.
    pub fn cancel(&self, clients: &Clients) {
        self.is_on.store(false, SeqCst);
        clients.wake_all();
    }
}
