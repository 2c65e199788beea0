//! Incoming connections: first strangers, whose number, time and bytes are few; then nodes, whose calls are answered.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::RwLock;
use slotcast_base::id::{MAX_NODES, NodeId};
use slotcast_base::time::Alarm;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::stage::Stage;
use slotcast_event_loop::{in_class, spawn};
use tokio::time::{sleep, timeout};

use crate::bus::call::{Lane, Service};
use crate::bus::complaints::Complaints;
use crate::bus::contact::{Contact, Contacts};
use crate::bus::frame::Frame;
use crate::bus::handshake::{Credentials, Refusal};
use crate::bus::places::{Place, Places};
use crate::bus::reach::Reach;
use crate::bus::roster::{Direction, Roster};
use crate::bus::stream::{Reader, Room, Writer};
use crate::bus::transport::{Halves, Incoming, Listener};

/// Connections from who has proven nothing yet ...
const STRANGERS: usize = 256;
/// ... and the time it has for that.
const STRANGER_TIME: Duration = Duration::from_secs(2);
/// Connections that other nodes hold here.
const CONNECTIONS: usize = 4 * MAX_NODES;
/// The same for one node. It needs one a lane, and more while it doesn't know yet that old ones are dead. A node of format
/// version 5 opens up to eight more.
const CONNECTIONS_EACH: usize = 24;
/// Calls of one connection being answered; beyond that nothing more is read from it.
const MAX_ANSWERING: usize = 4096;
/// A connection whose node sends nothing (not even a ping) for so long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// After a failed accept (out of file descriptors, say).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Who answers which service.
pub type Services = Arc<RwLock<HashMap<u8, Service>>>;

/// What all incoming connections share.
pub struct Entrance {
    credentials: Credentials,
    services: Services,
    room: Room,
    reach: Arc<Reach>,
    roster: Arc<Roster>,
    contacts: Arc<Contacts>,
    complaints: Complaints,
    /// By the network that somebody comes from.
    strangers: Arc<Places<IpAddr>>,
    /// By node. Those that this node has never connected to itself count as one: there may be any number of them.
    nodes: Arc<Places<Option<NodeId>>>,
}

impl Entrance {
    /// With all places free.
    pub fn new(
        credentials: Credentials,
        services: Services,
        room: Room,
        reach: Arc<Reach>,
        roster: Arc<Roster>,
        contacts: Arc<Contacts>,
    ) -> Entrance {
        let (strangers, nodes) = (Places::new(STRANGERS), Places::new(CONNECTIONS));
        Entrance {
            credentials,
            services,
            room,
            reach,
            roster,
            contacts,
            complaints: Complaints::default(),
            strangers,
            nodes,
        }
    }
}

/// Accepts connections for ever.
pub async fn accept(mut listener: Box<dyn Listener>, entrance: Arc<Entrance>) {
    loop {
        match listener.accept().await {
            Ok(incoming) => {
                let place = entrance.strangers.take(network(incoming.from.ip()), STRANGERS);
                spawn(Class::Control, entrance.clone().serve(incoming, place));
            }
            Err(error) => {
                tracing::warn!(%error, "the node bus cannot accept a connection; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Where an address belongs: whoever has an IPv6 address has the 2^64 beside it.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

impl Entrance {
    /// From a stranger's first byte to a node's last.
    async fn serve(self: Arc<Self>, incoming: Incoming, mut place: Place<IpAddr>) {
        let Incoming { mut halves, from, at } = incoming;
        let examined = timeout(STRANGER_TIME, self.credentials.examine(&mut halves));
        let proven = match place.hold(examined).await {
            Some(Ok(Ok(proven))) => proven,
            Some(Ok(Err(refusal))) => return self.complain(from, &refusal),
            Some(Err(_)) => return tracing::debug!(%from, "a stranger said nothing in time"),
            None => return tracing::debug!(%from, "a stranger gave way to another"),
        };
        drop(place);
        self.contacts.note(Contact::Accepted { at });
        let mut place = match self.reach.connections(proven.node) {
            0 => self.nodes.take(None, CONNECTIONS),
            _ => self.nodes.take(Some(proven.node), CONNECTIONS_EACH),
        };
        let node = proven.node;
        let stage = Stage::named(format_args!("receive_{}_{}", proven.lane as u8, node.short()));
        let answering = stage.measure_polls(Box::pin(async move { self.answer(halves, node).await }));
        // The entries of different nodes are taken in side by side.
        let class = if proven.lane == Lane::Bulk { Class::Raft } else { Class::Control };
        let Some(Err(error)) = place.hold(in_class(class, answering)).await else {
            return tracing::warn!(%from, "closing a bus connection: there are too many");
        };
        tracing::debug!(%from, %error, "an incoming bus connection ended");
    }

    fn complain(&self, from: SocketAddr, refusal: &Refusal) {
        match self.complaints.note(refusal) {
            Some(others) => {
                tracing::warn!(%from, others, "a connection to the node bus is refused: {refusal}")
            }
            None => tracing::debug!(%from, "a connection to the node bus is refused: {refusal}"),
        }
    }

    /// Answers a node's calls until the connection breaks.
    async fn answer(&self, halves: Halves, node: NodeId) -> io::Result<()> {
        let mut reader = Reader::new(halves.0, self.room.clone(), self.roster.clone());
        let mut writer = Writer::new(halves.1, self.roster.clone());
        let mut answering: FuturesUnordered<Answering> = FuturesUnordered::new();
        // Answers have no queue: each is written when it is ready.
        let _listed = self.roster.enter(node, Direction::From, Arc::default());
        let mut idle = Alarm::default();
        loop {
            while answering.len() < MAX_ANSWERING
                && let Some(frame) = reader.buffered()?
            {
                match frame {
                    Frame::Request { id, service, body } => {
                        let service = self.services.read().get(&service).cloned();
                        match begin(service, id, node, body) {
                            Ok(frame) => writer.feed(&frame).await?,
                            Err(later) => answering.push(later),
                        }
                    }
                    Frame::Ping => writer.feed(&Frame::Pong).await?,
                    Frame::Answer { .. } | Frame::Pong => {}
                }
            }
            writer.flush().await?;
            tokio::select! {
                biased;
                Some(frame) = answering.next() => {
                    writer.feed(&frame).await?;
                    while let Some(Some(frame)) = futures::FutureExt::now_or_never(answering.next()) {
                        writer.feed(&frame).await?;
                    }
                }
                filled = idle.within(IDLE_TIMEOUT, reader.fill()), if answering.len() < MAX_ANSWERING => {
                    filled.ok_or(io::ErrorKind::TimedOut)??;
                }
            }
        }
    }
}

/// A call whose answer isn't there yet.
struct Answering {
    id: u64,
    answer: BoxFuture<'static, Bytes>,
}

impl Future for Answering {
    type Output = Frame;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Frame> {
        let id = self.id;
        self.answer.as_mut().poll(context).map(|body| Frame::Answer { id, served: true, body })
    }
}

/// Starts answering: the first poll happens here, so that a service sees the calls in the order they came.
fn begin(service: Option<Service>, id: u64, from: NodeId, body: Bytes) -> Result<Frame, Answering> {
    let Some(service) = service else {
        return Ok(Frame::Answer { id, served: false, body: Bytes::new() });
    };
    let mut answer = service(from, body);
    // Polled again by whoever keeps it, with a real waker; until then a wake-up cannot be missed.
    match answer.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())) {
        Poll::Ready(body) => Ok(Frame::Answer { id, served: true, body }),
        Poll::Pending => Err(Answering { id, answer }),
    }
}
