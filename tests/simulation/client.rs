//! A client: does one thing after the other, follows redirects, reconnects, and keeps a cache of what it reads by the
//! pushes it gets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{sleep, timeout};

use crate::connection::{self, Answer, Connection, Kind, Request};
use crate::door::Door;
use crate::trace::Trace;

/// A request that is not answered within a time between these (ms) is given up, with its connection.
const PATIENCE: std::ops::Range<u64> = 100..1500;
/// Attempts at a request that is refused or sent elsewhere.
const ATTEMPTS: usize = 24;
/// After an attempt that found nobody.
const PAUSE: Duration = Duration::from_millis(100);

/// Where to find the nodes that live.
pub type Doors = Arc<Mutex<Vec<Option<Door>>>>;
/// What a client believes that keys hold, and from which of its connections (by node) it knows.
pub type Cache = BTreeMap<Vec<u8>, (usize, Frame)>;

/// What became of a request.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// It was done.
    Replies(Vec<Frame>),
    /// It was certainly not done.
    Refused,
    /// Nobody knows.
    Unknown,
}

/// Why a request has no replies.
pub enum Silence {
    /// The node was gone before.
    Unsent,
    /// The connection has broken, or the client has given it up.
    Lost,
}

/// See the module's documentation.
pub struct Client {
    pub number: usize,
    pub kind: Kind,
    /// Its connections select this one.
    pub database: u32,
    pub rng: SmallRng,
    pub trace: Trace,
    pub doors: Doors,
    /// See [`PATIENCE`].
    pub patience: std::ops::Range<u64>,
    connections: Vec<Option<Connection>>,
    at: usize,
    pub cache: Cache,
}

impl Client {
    /// A cluster client that knows nothing yet.
    pub fn new(number: usize, seed: u64, doors: Doors, trace: Trace) -> Client {
        let rng = SmallRng::seed_from_u64(seed.wrapping_mul(101).wrapping_add(number as u64));
        let connections: Vec<_> = doors.lock().iter().map(|_| None).collect();
        let (kind, at, cache) = (Kind::Cluster, number % connections.len(), Cache::new());
        Client { number, kind, database: 0, rng, trace, doors, patience: PATIENCE, connections, at, cache }
    }

    /// The same client as one of another kind.
    pub fn of_kind(self, kind: Kind) -> Client {
        Client { kind, ..self }
    }

    /// The same client in a database. For any but 0 it becomes a plain one, unless it is.
    pub fn in_database(self, database: u32) -> Client {
        let kind = if database > 0 && !self.kind.is_plain() { Kind::Plain } else { self.kind };
        Client { kind, database, ..self }
    }

    /// The node that it asks first.
    pub fn home(&self) -> usize {
        self.number % self.connections.len()
    }

    /// Waits up to so many milliseconds.
    pub async fn pause(&mut self, longest: u64) {
        let pause = self.rng.random_range(0..=longest);
        sleep(Duration::from_millis(pause)).await;
    }

    /// Has a request done by whoever can.
    pub async fn request(&mut self, request: &Request) -> Outcome {
        for _ in 0..ATTEMPTS {
            self.pause(2).await;
            match self.request_here(request).await {
                Ok(outcome) => return outcome,
                Err(Some(node)) => self.at = node,
                Err(None) => {
                    self.at = self.rng.random_range(0..self.connections.len());
                    sleep(PAUSE).await;
                }
            }
        }
        Outcome::Refused
    }

    /// Reads a key, again if there was no answer; `None`: there never is.
    pub async fn read(&mut self, key: &[u8]) -> Option<Frame> {
        let words: [&[u8]; 2] = [b"GET", key];
        let get = Request::Commands(vec![words.iter().collect()]);
        for _ in 0..ATTEMPTS {
            if let Outcome::Replies(replies) = self.request(&get).await {
                return replies.into_iter().next();
            }
        }
        None
    }

    /// Has a request done by the node asked last; otherwise whom to ask instead, if that was said.
    pub async fn request_here(&mut self, request: &Request) -> Result<Outcome, Option<usize>> {
        self.request_at(self.at, request).await
    }

    /// Has a request done by a node; otherwise whom to ask instead, if that was said.
    pub async fn request_at(&mut self, node: usize, request: &Request) -> Result<Outcome, Option<usize>> {
        match self.exchange(node, request).await.map(|replies| connection::read(request, replies)) {
            Ok(Answer::Replies(replies)) => {
                self.pause(1).await;
                self.remember(node, request, &replies);
                Ok(Outcome::Replies(replies))
            }
            Ok(Answer::Moved(node)) => Err(Some(node)),
            Ok(Answer::Uncertain) | Err(Silence::Lost) => Ok(Outcome::Unknown),
            Ok(Answer::Refused) | Err(Silence::Unsent) => Err(None),
        }
    }

    /// Sends a request to a node, and returns its replies as they are.
    pub async fn exchange(&mut self, node: usize, request: &Request) -> Result<Vec<Frame>, Silence> {
        self.hear();
        if self.connections[node].is_none() {
            let door = self.doors.lock()[node].clone().ok_or(Silence::Unsent)?;
            self.connections[node] =
                Some(Connection::new(door.connect(self.kind.port()), self.kind, self.database, request));
        }
        let Some(count) = self.connections[node].as_mut().and_then(|there| there.send(request)) else {
            self.disconnect(node);
            return Err(Silence::Unsent);
        };
        let patience = Duration::from_millis(self.rng.random_range(self.patience.clone()));
        let replies = timeout(patience, self.replies(node, count)).await.ok().flatten();
        let is_redirect = |reply: &&Frame| {
            reply.as_error().is_some_and(|error| error.starts_with("MOVED") || error.starts_with("ASK"))
        };
        if let Some(redirect) = replies.iter().flatten().find(is_redirect).filter(|_| self.kind.is_plain()) {
            self.trace.violation(format!("node {node} tells a plain client {redirect:?}"));
        }
        if replies.is_none() {
            self.disconnect(node);
            self.at = self.rng.random_range(0..self.connections.len());
        }
        replies.ok_or(Silence::Lost)
    }

    /// Whether WATCH is still in force at the node asked last: it ends with its connection.
    pub fn is_watching(&mut self) -> bool {
        self.hear();
        self.connections[self.at].as_ref().is_some_and(|there| there.watches)
    }

    /// Whether its connection to a node is still open.
    pub fn is_connected_to(&mut self, node: usize) -> bool {
        self.hear();
        self.connections[node].is_some()
    }

    /// Ends WATCH wherever it is in force.
    pub fn unwatch(&mut self) {
        self.connections.iter_mut().flatten().for_each(Connection::unwatch);
    }

    /// So many replies of a node; `None`: it closes the connection.
    async fn replies(&mut self, node: usize, count: usize) -> Option<Vec<Frame>> {
        let mut replies = Vec::new();
        while replies.len() < count {
            let frame = self.connections[node].as_mut()?.stream.frames.recv().await?;
            replies.extend(self.take(node, frame));
        }
        Some(replies)
    }

    /// Takes the pushes that have come, and notes connections that have broken.
    pub fn hear(&mut self) {
        for node in 0..self.connections.len() {
            while let Some(connection) = &mut self.connections[node] {
                match connection.stream.frames.try_recv().map(|frame| self.take(node, frame)) {
                    Ok(Some(reply)) => {
                        self.trace.violation(format!("node {node} answers {reply:?} to nothing"))
                    }
                    Ok(None) => {}
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => self.disconnect(node),
                }
            }
        }
    }

    /// Takes a frame of a node, and gives it back if it is a reply to a request.
    fn take(&mut self, node: usize, frame: Frame) -> Option<Frame> {
        let settings = &mut self.connections[node].as_mut()?.settings;
        match frame {
            Frame::Push(parts) => self.invalidate(node, parts.get(1)),
            frame if *settings > 0 => {
                *settings -= 1;
                if let Some(error) = frame.as_error() {
                    self.trace.violation(format!("node {node} refuses a setting: {error}"));
                }
            }
            frame => return Some(frame),
        }
        None
    }

    fn disconnect(&mut self, node: usize) {
        self.connections[node] = None;
        self.cache.retain(|_, (known_from, _)| *known_from != node);
    }

    fn invalidate(&mut self, node: usize, keys: Option<&Frame>) {
        match keys {
            Some(Frame::Array(keys)) => {
                keys.iter().filter_map(Frame::as_bytes).for_each(|key| drop(self.cache.remove(key)));
            }
            _ => self.cache.retain(|_, (known_from, _)| *known_from != node),
        }
    }

    /// Caches what was read. Pushes of this connection that came before the replies have been heard.
    fn remember(&mut self, node: usize, request: &Request, replies: &[Frame]) {
        let (Request::Commands(requests) | Request::Transaction(requests)) = request else { return };
        if !self.kind.tracks() || requests.len() != replies.len() {
            return; // An aborted transaction has one reply, and read nothing.
        }
        for (args, reply) in requests.iter().zip(replies) {
            let args: &OwnedArgs = args;
            if args.as_args().name() == b"GET" {
                self.cache.insert(args.as_args().at(1).to_vec(), (node, reply.clone()));
            }
        }
    }
}
