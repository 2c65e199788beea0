//! On a leader: the blocked requests of other nodes that stand in its queues, by [session](crate::forwarding::queue_update).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

use crate::blocking::turns::Turns;
use crate::blocking::waiters::Waiter;

/// A shard's sessions, by their names.
pub type Sessions = Mutex<BTreeMap<(u64, u64), Arc<RemoteSession>>>;

/// One node's blocked requests.
#[derive(Default)]
pub struct RemoteSession {
    /// Whose turn has come.
    pub turns: Arc<Turns>,
    /// Held while an update is executed, which locks slots.
    pub mirror: Mutex<Mirror>,
    /// Held by the call whose update has a worker, so that its repeats wait without one.
    pub updating: Arc<tokio::sync::Mutex<()>>,
    /// The node's calls that have begun, and that have ended.
    pub calls: [AtomicUsize; 2],
}

/// What the updates of a session have led to.
#[derive(Default)]
pub struct Mirror {
    /// How many there were.
    pub updates: u64,
    /// The waiters and their databases, by ticket. One for each of the node's connections at most.
    pub waiters: BTreeMap<u64, (u32, Arc<Waiter>)>,
    /// What the last update was told, for its repeat: see [`QueueNews`](crate::forwarding::queue_update::QueueNews).
    pub refused: Vec<u64>,
    /// Likewise.
    pub resolved: Vec<(u64, Vec<u8>)>,
    /// The node has been silent for too long: nothing joins any more.
    pub is_over: bool,
}
