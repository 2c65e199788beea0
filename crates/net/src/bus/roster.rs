//! The bus's connections that are up, for CLUSTER LINKS, and what they carry. Nothing in the bus depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use slotcast_base::metrics::counter::Counter;
use slotcast_base::time::{Clock, Millis};

/// Who has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// This node, to the peer.
    To,
    /// The peer.
    From,
}

/// The connections in one direction between this node and a peer: there is one for each lane in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connections {
    /// When the oldest was made, by the machine's clock.
    pub since: Millis,
    /// Bytes that wait in their queues.
    pub queued: usize,
}

/// A connection is listed for as long as it holds its [`Listed`].
#[derive(Default)]
pub struct Roster {
    /// Frames to other nodes: calls, answers and pings.
    pub sent: Counter,
    /// Frames from them.
    pub received: Counter,
    open: Mutex<BTreeMap<u64, Open>>,
    next: AtomicU64,
}

struct Open {
    ends: (NodeId, Direction),
    since: Millis,
    queued: Arc<AtomicUsize>,
}

/// Takes a connection off the roster when it is dropped.
pub struct Listed(Arc<Roster>, u64);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

impl Roster {
    /// Lists a connection that has just been made; `queued` counts the bytes that wait for it.
    pub fn enter(self: &Arc<Self>, peer: NodeId, direction: Direction, queued: Arc<AtomicUsize>) -> Listed {
        let number = self.next.fetch_add(1, Relaxed);
        self.open
            .lock()
            .insert(number, Open { ends: (peer, direction), since: Clock::System.machine(), queued });
        Listed(self.clone(), number)
    }

    /// What is up now.
    pub fn by_peer(&self) -> BTreeMap<(NodeId, Direction), Connections> {
        let mut all = BTreeMap::new();
        // The oldest comes first.
        for Open { ends, since, queued } in self.open.lock().values() {
            all.entry(*ends).or_insert(Connections { since: *since, queued: 0 }).queued +=
                queued.load(Relaxed);
        }
        all
    }
}
