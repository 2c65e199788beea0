//! A simulated machine's ports for clients. A connection waits in its port's backlog until the node accepts it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use slotcast::server::connection::socket::{Accepted, Listener};
use slotcast_raft::wal::simulated::SimulatedDisk;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::wire::{self, Lie, NodeEnd, Stream};

/// The kinds of port, with their numbers at the first node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Cluster = 7001,
    Standalone = 7401,
    Sentinel = 7801,
    Metrics = 8201,
    Replica = 8601,
}

impl Port {
    /// Its number at a node.
    pub fn at(self, node: usize) -> u16 {
        self as u16 + node as u16
    }

    /// The node at which it has this number.
    pub fn node_of(self, number: u16) -> usize {
        usize::from(number.wrapping_sub(self as u16))
    }
}

/// Where clients come in. It may be that nobody lives behind it any more.
#[derive(Clone)]
pub struct Door {
    node: usize,
    backlogs: Arc<Mutex<BTreeMap<u16, UnboundedSender<NodeEnd>>>>,
    machine: SimulatedDisk,
    lie: Option<Lie>,
}

impl Door {
    /// With no port open.
    pub fn new(node: usize, machine: SimulatedDisk, lie: Option<Lie>) -> Door {
        Door { node, backlogs: Arc::default(), machine, lie }
    }

    /// Opens a port until the result is dropped.
    pub fn listen(&self, number: u16) -> Box<dyn Listener> {
        let (sender, backlog) = unbounded_channel();
        self.backlogs.lock().insert(number, sender);
        Box::new(Backlog(backlog))
    }

    /// A new connection, which has ended already if the port is closed.
    pub fn connect(&self, port: Port) -> Stream {
        let (stream, end) = wire::pair(self.machine.clone(), self.lie, port != Port::Metrics);
        let _ = self.backlogs.lock()[&port.at(self.node)].send(end);
        stream
    }
}

struct Backlog(UnboundedReceiver<NodeEnd>);

impl Listener for Backlog {
    fn poll_accept(&mut self, task: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        self.0
            .poll_recv(task)
            .map(|end| Ok(Accepted::Simulated(Box::new(end.expect("a node keeps its door")))))
    }

    fn discard(&mut self) -> io::Result<()> {
        self.0.try_recv().map(drop).map_err(io::Error::other)
    }
}
