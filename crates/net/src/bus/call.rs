//! What a caller says and hears.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use slotcast_base::id::NodeId;
use tokio::sync::oneshot;

/// What a call brings.
pub type Answered = Result<Bytes, BusError>;

/// Which of a peer's connections a call takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Heartbeats, votes and small calls: never behind much.
    Control,
    /// Log entries and snapshots.
    Bulk,
    /// What clients have published: however much that is, the log doesn't wait behind it.
    Messages,
}

/// The bytes of a call, in parts that are sent from where they lie.
#[derive(Clone, Debug, Default)]
pub struct Body {
    /// The first part.
    pub first: Bytes,
    /// The others; most calls have none.
    pub rest: Vec<Bytes>,
}

impl Body {
    /// Appends a part.
    pub fn push(&mut self, part: Bytes) {
        if self.first.is_empty() && self.rest.is_empty() {
            self.first = part;
        } else {
            self.rest.push(part);
        }
    }

    /// Bytes of all parts.
    pub fn size(&self) -> usize {
        self.first.len() + self.rest.iter().map(Bytes::len).sum::<usize>()
    }
}

impl From<Bytes> for Body {
    fn from(first: Bytes) -> Body {
        Body { first, rest: Vec::new() }
    }
}

/// Whom to call: a node, wherever it is now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The node that must answer; `None`: whoever is at the address.
    pub node: Option<NodeId>,
    /// Where it was when the caller heard of it. Good enough until the bus has met the node
    /// ([`crate::bus::Bus::whereabouts`]).
    pub addr: SocketAddr,
}

impl Peer {
    /// Whoever is there.
    pub fn at(addr: SocketAddr) -> Peer {
        Peer { node: None, addr }
    }
}

/// Why a call brought no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BusError {
    /// The peer has certainly not seen the call: no connection, a wrong node there, a full queue.
    NotDelivered(String),
    /// The peer has no such service.
    NotServed,
    /// The peer may have seen it: the connection broke, or no answer came in time.
    Unknown(String),
}

impl fmt::Display for BusError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BusError::NotDelivered(why) => write!(f, "not delivered: {why}"),
            BusError::NotServed => f.write_str("not delivered: that node does not serve this call"),
            BusError::Unknown(why) => write!(f, "no answer: {why}"),
        }
    }
}

impl std::error::Error for BusError {}

/// What answers a service's calls: (calling node, request) to answer. It must not block; its synchronous part
/// runs in the order in which the calls of one lane arrived.
pub type Service = Arc<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// A call's answer to come.
pub struct PendingAnswer(pub(super) Result<oneshot::Receiver<Answered>, BusError>);

impl PendingAnswer {
    pub(super) fn failed(why: String) -> PendingAnswer {
        PendingAnswer(Err(BusError::NotDelivered(why)))
    }
}

impl Future for PendingAnswer {
    type Output = Answered;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Err(error) => Poll::Ready(Err(error.clone())),
            Ok(receiver) => Pin::new(receiver).poll(context).map(|answer| match answer {
                Ok(answer) => answer,
                Err(_) => Err(BusError::Unknown("the bus is shut down".into())),
            }),
        }
    }
}
