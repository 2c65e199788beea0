//! Which nodes answer, and where: the one place that knows where a node is now.
//!
//! A node is its id, so nothing here is told from outside: an address counts once the node has answered there. If it
//! answers at several (a name and an address, say), it is called at the first of them until it does not answer there any
//! more; a second process under its id can thus not take its calls away.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

/// Nodes remembered; of more the one that has been silent the longest is forgotten. Whoever knows the secret may answer
/// under any number of ids.
const MOST: usize = 4096;

/// What the control connections have found out.
#[derive(Debug)]
pub struct Reach {
    nodes: Mutex<HashMap<NodeId, Found>>,
    changes: watch::Sender<u64>,
    /// This node itself is stopping.
    is_stopping: AtomicBool,
    /// When this node's bus began.
    pub begun: Instant,
}

/// What is known of a node.
#[derive(Debug)]
struct Found {
    /// Where it answers now; at most one entry a connection.
    answers_at: Vec<SocketAddr>,
    /// Where it is called: the first of these, or where it answered last.
    addr: SocketAddr,
    /// Since when that has been empty or not.
    since: Instant,
    /// How often it was connected to.
    connections: u64,
    /// How often it has ceased to answer.
    absences: u64,
    /// The process at its last connection has said that it stops.
    is_stopping: bool,
}

impl Reach {
    /// Nobody answers yet.
    pub fn new() -> Reach {
        Reach {
            nodes: Mutex::default(),
            changes: watch::Sender::new(0),
            is_stopping: AtomicBool::new(false),
            begun: Instant::now(),
        }
    }

    /// Notes whether `node` answers at `addr`; wakes the watchers if it answers now and did not before, or the other way
    /// round.
    pub fn note(&self, node: NodeId, addr: SocketAddr, answers: bool) {
        let mut nodes = self.nodes.lock();
        if nodes.len() >= MOST && !nodes.contains_key(&node) {
            let silent = nodes.iter().filter(|(_, found)| found.answers_at.is_empty());
            let longest = silent.min_by_key(|(_, found)| found.since).map(|(node, _)| *node);
            longest.and_then(|longest| nodes.remove(&longest));
        }
        let (since, answers_at) = (Instant::now(), Vec::new());
        let found = nodes.entry(node).or_insert(Found {
            answers_at,
            addr,
            since,
            connections: 0,
            absences: 0,
            is_stopping: false,
        });
        let before = !found.answers_at.is_empty();
        match answers {
            true if !found.answers_at.contains(&addr) => found.answers_at.push(addr),
            true => {}
            false => found.answers_at.retain(|other| *other != addr),
        }
        found.addr = found.answers_at.first().copied().unwrap_or(found.addr);
        let now = !found.answers_at.is_empty();
        if now != before {
            found.since = since;
            found.absences += u64::from(before);
            drop(nodes);
            let what = if now { "a peer answers" } else { "a peer no longer answers" };
            tracing::debug!(node = %node.short(), %addr, "{what}");
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Notes a new connection to `node`, perhaps to another process than the last one.
    pub fn connected(&self, node: NodeId, addr: SocketAddr) {
        self.note(node, addr, true);
        if let Some(found) = self.nodes.lock().get_mut(&node) {
            found.connections += 1;
            found.is_stopping = false;
        }
        self.changes.send_modify(|count| *count += 1);
    }

    /// How often `node` was connected to.
    pub fn connections(&self, node: NodeId) -> u64 {
        self.nodes.lock().get(&node).map_or(0, |found| found.connections)
    }

    /// How often `node` has ceased to answer.
    pub fn absences(&self, node: NodeId) -> u64 {
        self.nodes.lock().get(&node).map_or(0, |found| found.absences)
    }

    /// Since when `node` answers without a break.
    pub fn answers_since(&self, node: NodeId) -> Option<Instant> {
        self.nodes.lock().get(&node).filter(|found| !found.answers_at.is_empty()).map(|found| found.since)
    }

    /// Notes that a peer stops, or with `None` this node.
    pub fn note_stopping(&self, peer: Option<NodeId>) {
        let was_known = match peer {
            Some(peer) => self
                .nodes
                .lock()
                .get_mut(&peer)
                .is_none_or(|found| std::mem::replace(&mut found.is_stopping, true)),
            None => self.is_stopping.swap(true, SeqCst),
        };
        if !was_known {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Takes that back for a peer.
    pub fn forget_stopping(&self, peer: NodeId) {
        let was_noted =
            self.nodes.lock().get_mut(&peer).is_some_and(|found| std::mem::take(&mut found.is_stopping));
        if was_noted {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Whether a stop is noted.
    pub fn is_stopping(&self, peer: Option<NodeId>) -> bool {
        match peer {
            Some(peer) => self.nodes.lock().get(&peer).is_some_and(|found| found.is_stopping),
            None => self.is_stopping.load(SeqCst),
        }
    }

    /// Whether `node` answers.
    pub fn answers(&self, node: NodeId) -> bool {
        self.nodes.lock().get(&node).is_some_and(|found| !found.answers_at.is_empty())
    }

    /// Where `node` answers; `Err`: for how long it has not.
    pub fn find(&self, node: NodeId) -> Result<SocketAddr, Duration> {
        match self.nodes.lock().get(&node) {
            Some(found) if !found.answers_at.is_empty() => Ok(found.addr),
            Some(found) => Err(found.since.elapsed()),
            None => Err(self.begun.elapsed()),
        }
    }

    /// All that answer, and where; by id.
    pub fn answering(&self) -> BTreeMap<NodeId, SocketAddr> {
        let nodes = self.nodes.lock();
        nodes
            .iter()
            .filter(|(_, found)| !found.answers_at.is_empty())
            .map(|(id, found)| (*id, found.addr))
            .collect()
    }

    /// Where `node` is, or was last; `None`: it has never answered.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.nodes.lock().get(&node).map(|found| found.addr)
    }

    /// See [`crate::bus::Bus::tick`].
    pub fn tick(&self, pace: Duration, now: Instant) -> Instant {
        let pace = pace.as_micros().max(1) as u64;
        let passed = now.saturating_duration_since(self.begun).as_micros() as u64;
        self.begun + Duration::from_micros((passed / pace + 1) * pace)
    }

    /// Counts the changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bytes([1; 20]);

    fn addr(n: u8) -> SocketAddr {
        ([10, 0, 0, n], 17000).into()
    }

    #[test]
    fn a_node_is_stopping_until_its_next_connection() {
        let reach = Reach::new();
        reach.connected(NODE, addr(1));
        reach.note_stopping(Some(NODE));
        reach.note(NODE, addr(1), false);
        assert!(reach.is_stopping(Some(NODE)) && !reach.is_stopping(None));
        assert_eq!(reach.answers_since(NODE), None);
        reach.connected(NODE, addr(1));
        assert!(!reach.is_stopping(Some(NODE)));
        assert_eq!(reach.absences(NODE), 1);
    }

    #[test]
    fn a_node_is_called_where_it_answers_and_stays_there_as_long_as_it_does() {
        let reach = Reach::new();
        assert_eq!((reach.address(NODE), reach.answers(NODE)), (None, false));
        reach.note(NODE, addr(1), true);
        reach.note(NODE, addr(2), true);
        assert_eq!(reach.address(NODE), Some(addr(1)));
        let mut changes = reach.changes();
        changes.mark_unchanged();
        reach.note(NODE, addr(1), false);
        assert_eq!((reach.address(NODE), reach.answers(NODE)), (Some(addr(2)), true));
        assert!(!changes.has_changed().unwrap(), "it has answered all the time");
        reach.note(NODE, addr(2), false);
        assert_eq!((reach.address(NODE), reach.answers(NODE)), (Some(addr(2)), false));
        assert!(changes.has_changed().unwrap() && reach.find(NODE).is_err());
    }
}
