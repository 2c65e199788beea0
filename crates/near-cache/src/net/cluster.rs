//! The cluster as a client sees it: which node serves which slot, and a request brought to the one that does.
//!
//! What the nodes say is followed: MOVED changes one slot's node at once, a lost connection or CLUSTERDOWN asks for all of
//! them again. Requests are repeated, with a pause that grows and is never the same, as long as they certainly did nothing
//! and there is time; a read is repeated whatever became of it.
//!
//! A standalone port and a single node name no slots and serve them all. The cache stays with one for as long as its connection
//! holds: a node that cannot serve closes it or falls silent.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::SliceRandom;
use slotcast_wire::frame::Frame;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::slot::{SLOTS, slot_of};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::error::Error;
use crate::net::connection::{Answer, Connection, Lost, request};
use crate::net::gate::Gate;
use crate::options::Options;

/// Of the pauses between attempts: the first is up to this, each may be twice as long as the one before.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(320);
/// MOVED is followed so often in a row without a pause.
const QUICK_REDIRECTS: u32 = 3;
/// How long one node is asked, if any will do.
const ASK_ONE: Duration = Duration::from_millis(1500);
/// The slots aren't asked for more often than this.
const REFRESH_PAUSE: Duration = Duration::from_millis(50);

const NO_REPLY: &str = "no reply in time";
/// How a standalone port and a single node refuse CLUSTER SLOTS.
const NO_CLUSTER: &str = "cluster support disabled";

/// What a request does, which decides whether it may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// May be repeated. So may a write under a condition that it ends itself.
    Read,
    /// May not, once it may have been seen.
    Write,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Cluster {
    /// Fails the requests for shards that are down.
    pub gate: Gate,
    /// The database of all requests.
    pub database: u32,
    options: Options,
    /// The node of each slot, as the cluster names it; an empty name: not known.
    slots: Mutex<Vec<Arc<str>>>,
    nodes: Mutex<HashMap<Arc<str>, Arc<Node>>>,
    refreshed: tokio::sync::Mutex<Option<Instant>>,
    /// The address that serves all slots, if it knows no cluster.
    standalone: Mutex<Option<Arc<str>>>,
}

#[derive(Debug, Default)]
struct Node {
    connection: tokio::sync::Mutex<Option<Connection>>,
    /// A connection has been replaced since the slots were last asked for.
    has_reconnected: AtomicBool,
}

/// What became of a request, and when the attempt that was answered began.
pub type Outcome = Result<(Answer, Instant), Error>;

/// A read that isn't answered yet.
struct Unread {
    place: usize,
    /// It is known where to.
    moved: bool,
    why: String,
}

/// What to do about an answer that isn't the one wanted.
enum Next {
    Done(Answer),
    At(Arc<str>),
    Later(String),
    Fail(Error),
}

impl Cluster {
    /// Nothing is connected yet.
    pub fn new(options: Options, database: u32) -> Self {
        let slots = Mutex::new(vec![Arc::from(""); SLOTS]);
        let (nodes, refreshed, standalone) = Default::default();
        Self { gate: Gate::new(options.timeout), database, options, slots, nodes, refreshed, standalone }
    }

    /// Brings a request to the node that serves `slot`. The time is when the attempt that was answered began.
    pub async fn request(&self, slot: u16, kind: Kind, words: &[&[u8]]) -> Outcome {
        let ticket = self.gate.ticket(slot, || {
            let key = words.iter().skip(1).copied().find(|word| slot_of(word) == slot);
            request(&[&b"GET"[..], key.unwrap_or_default()])
        });
        let outcome = self.attempts(slot, kind, words).await;
        ticket.end(&outcome);
        outcome
    }

    async fn attempts(&self, slot: u16, kind: Kind, words: &[&[u8]]) -> Outcome {
        let deadline = Instant::now() + self.options.timeout;
        let (mut pause, mut redirects, mut node) = (FIRST_PAUSE, 0, self.node_of(slot));
        loop {
            self.gate.admit(slot)?;
            let begun = Instant::now();
            let answer = match timeout_at(deadline, self.ask(&node, request(words))).await {
                Ok(answer) => answer,
                Err(_) if kind == Kind::Write => return Err(Error::Uncertain(NO_REPLY.into())),
                Err(_) => return Err(Error::Unserved(NO_REPLY.into())),
            };
            let why = match judge(answer, kind, &node) {
                Next::Done(answer) => return Ok((answer, begun)),
                Next::Fail(error) => return Err(error),
                Next::At(at) if redirects < QUICK_REDIRECTS => {
                    self.slots.lock()[slot as usize] = at.clone();
                    redirects += 1;
                    node = at;
                    continue;
                }
                Next::At(_) => "it was redirected again and again".to_owned(),
                Next::Later(why) => why,
            };
            let pause_now = jittered(pause);
            if Instant::now() + pause_now >= deadline {
                return Err(Error::Unserved(why));
            }
            sleep(pause_now).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            // Where it isn't told, what is known is tried again.
            let _ = timeout_at(deadline, self.refresh(deadline)).await;
            if Instant::now() >= deadline {
                return Err(Error::Unserved(why));
            }
            (node, redirects) = (self.node_of(slot), 0);
        }
    }

    /// Brings reads to the nodes that serve their slots, each node's in one go. `each` is called with a read's place among
    /// them and what became of it, once for each of them, as soon as its node has answered.
    pub async fn read_all(&self, reads: &[(u16, Vec<u8>)], mut each: impl FnMut(usize, Outcome) + Send) {
        let deadline = Instant::now() + self.options.timeout;
        let (mut pause, mut redirects) = (FIRST_PAUSE, 0);
        let mut tickets = Vec::with_capacity(reads.len());
        for (slot, read) in reads {
            tickets.push(Some(self.gate.ticket(*slot, || read.clone())));
        }
        let each = Mutex::new(|place: usize, outcome: Outcome| {
            if let Some(ticket) = tickets[place].take() {
                ticket.end(&outcome);
            }
            each(place, outcome);
        });
        let mut left: Vec<usize> = (0..reads.len()).collect();
        while !left.is_empty() {
            let mut nodes: HashMap<Arc<str>, Vec<usize>> = HashMap::new();
            for place in left {
                match self.gate.admit(reads[place].0) {
                    Ok(()) => nodes.entry(self.node_of(reads[place].0)).or_default().push(place),
                    Err(error) => each.lock()(place, Err(error)),
                }
            }
            let asked = nodes.iter().map(|(node, places)| self.read_at(node, reads, places, deadline, &each));
            let unread: Vec<Unread> = join_all(asked).await.into_iter().flatten().collect();
            left = unread.iter().map(|unread| unread.place).collect();
            redirects += 1;
            if redirects <= QUICK_REDIRECTS && unread.iter().all(|unread| unread.moved) {
                continue;
            }
            let pause_now = jittered(pause);
            if Instant::now() + pause_now >= deadline {
                let fail = |unread: Unread| each.lock()(unread.place, Err(Error::Unserved(unread.why)));
                return unread.into_iter().for_each(fail);
            }
            sleep(pause_now).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            let _ = timeout_at(deadline, self.refresh(deadline)).await; // or what is known is tried again
            redirects = 0;
        }
    }

    /// Asks one node for its part of them. Gives those that it did not answer.
    async fn read_at(
        &self,
        node: &Arc<str>,
        reads: &[(u16, Vec<u8>)],
        places: &[usize],
        deadline: Instant,
        each: &Mutex<impl FnMut(usize, Outcome)>,
    ) -> Vec<Unread> {
        let begun = Instant::now();
        let requests = places.iter().map(|place| reads[*place].1.clone()).collect();
        let asked = async {
            let connection = self.connection(node).await?;
            Ok::<_, String>(connection.ask_all(requests).await)
        };
        let answers = timeout_at(deadline, asked).await.unwrap_or_else(|_| Err(NO_REPLY.to_owned()));
        let unread = |place: &usize, moved, why: &str| Unread { place: *place, moved, why: why.to_owned() };
        let answers = match answers {
            Err(why) => return places.iter().map(|place| unread(place, false, &why)).collect(),
            Ok(answers) => answers,
        };
        let mut left = Vec::new();
        for (place, answer) in places.iter().zip(answers) {
            let answer = answer.map_err(|lost| (lost, format!("the connection to {node} broke")));
            match judge(answer, Kind::Read, node) {
                Next::Done(answer) => each.lock()(*place, Ok((answer, begun))),
                Next::Fail(error) => each.lock()(*place, Err(error)),
                Next::Later(why) => left.push(unread(place, false, &why)),
                Next::At(node) => {
                    self.slots.lock()[reads[*place].0 as usize] = node;
                    left.push(unread(place, true, "it was redirected again and again"));
                }
            }
        }
        left
    }

    /// Whether a slot's shard answers a read. That takes a connection of its own: a node holds a request for a shard without a leader,
    /// and with it all that follow on the connection, also those for other shards.
    pub async fn answers(&self, slot: u16, read: Vec<u8>) -> bool {
        let node = self.node_of(slot);
        let Ok(connection) = Connection::open(&self.options.way(&node), self.database).await else {
            return false;
        };
        let answer = connection.ask(read).await.map_err(|lost| (lost, String::new()));
        matches!(judge(answer, Kind::Read, &node), Next::Done(_) | Next::Fail(_))
    }

    /// Sends a request to one node.
    pub async fn ask(&self, node: &Arc<str>, bytes: Vec<u8>) -> Result<Answer, (Lost, String)> {
        let connection = self.connection(node).await.map_err(|why| (Lost::Unsent, why))?;
        connection.ask(bytes).await.map_err(|lost| (lost, format!("the connection to {node} broke")))
    }

    /// The connection to a node, made if there is none. Those who want the same wait for each other.
    async fn connection(&self, address: &Arc<str>) -> Result<Connection, String> {
        if address.is_empty() {
            return Err("nobody is known to serve the slot".to_owned());
        }
        let node = self.nodes.lock().entry(address.clone()).or_default().clone();
        let mut connection = node.connection.lock().await;
        if let Some(open) = connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(open.clone());
        }
        node.has_reconnected.fetch_or(connection.is_some(), Ordering::Relaxed);
        let opened = Connection::open(&self.options.way(address), self.database).await?;
        *connection = Some(opened.clone());
        Ok(opened)
    }

    fn node_of(&self, slot: u16) -> Arc<str> {
        self.slots.lock().get(slot as usize).cloned().unwrap_or_default()
    }

    /// Where nodes may be: those that serve slots, and the seeds; in no order.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> =
            self.slots.lock().chunk_by(Arc::ptr_eq).map(|run| run[0].to_string()).collect();
        addresses.extend(self.options.seeds.iter().cloned());
        addresses.sort();
        addresses.dedup();
        addresses.retain(|address| !address.is_empty());
        addresses.shuffle(&mut rand::rng());
        addresses
    }

    /// Asks for the slots, unless somebody has just done so. The text says why nobody told.
    pub async fn refresh(&self, deadline: Instant) -> Result<(), String> {
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.is_some_and(|at| at.elapsed() < REFRESH_PAUSE) || self.stays_standalone() {
            return Ok(());
        }
        let read = |frame: &Frame, asked: &str| match frame.as_error() {
            Some(error) if error.contains(NO_CLUSTER) => {
                Some((vec![(0, SLOTS - 1, asked.into())], Some(asked.into())))
            }
            _ => Some((read_slots(frame, asked)?, None)),
        };
        let mut addresses = self.addresses();
        // The one that has just failed may well answer this question.
        let failed = self.standalone.lock().clone();
        addresses.sort_by_key(|address| failed.as_deref() == Some(address));
        let (ranges, standalone) = self.ask_in_turn(addresses, &["CLUSTER", "SLOTS"], deadline, read).await?;
        self.learn(ranges);
        *self.standalone.lock() = standalone;
        *refreshed = Some(Instant::now());
        Ok(())
    }

    /// Whether one address serves all slots, and its connection has held since this was last asked.
    fn stays_standalone(&self) -> bool {
        let address = self.standalone.lock().clone();
        let Some(node) = address.and_then(|address| self.nodes.lock().get(&address).cloned()) else {
            return false;
        };
        // Who holds the lock for long is reconnecting, and has said so.
        let is_closed =
            node.connection.try_lock().is_ok_and(|held| held.as_ref().is_none_or(Connection::is_closed));
        !node.has_reconnected.swap(false, Ordering::Relaxed) && !is_closed
    }

    /// Asks one node after the other until `read` makes sense of what one says. The text says why of none.
    pub async fn ask_any<T>(
        &self,
        words: &[&str],
        deadline: Instant,
        read: impl Fn(&Frame, &str) -> Option<T>,
    ) -> Result<T, String> {
        self.ask_in_turn(self.addresses(), words, deadline, read).await
    }

    async fn ask_in_turn<T>(
        &self,
        addresses: Vec<String>,
        words: &[&str],
        deadline: Instant,
        read: impl Fn(&Frame, &str) -> Option<T>,
    ) -> Result<T, String> {
        let mut why = "no time is left".to_owned();
        for address in addresses {
            if Instant::now() >= deadline {
                break;
            }
            let asked = async {
                let connection = self.connection(&Arc::from(address.as_str())).await?;
                let answer = connection.ask(request(words)).await;
                let answer = answer.map_err(|_| format!("the connection to {address} broke"))?;
                let told = read(&answer.frame, &address);
                told.ok_or_else(|| format!("{address} answers {} with {}", words.join(" "), answer.frame))
            };
            match timeout(ASK_ONE, asked).await {
                Ok(Ok(told)) => return Ok(told),
                Ok(Err(error)) => why = error,
                Err(_) => why = format!("{address} does not answer"),
            }
        }
        Err(why)
    }

    fn learn(&self, ranges: Vec<(usize, usize, Arc<str>)>) {
        let mut slots = self.slots.lock();
        for (first, last, node) in ranges {
            slots.iter_mut().take(last + 1).skip(first).for_each(|slot| *slot = node.clone());
        }
        // Connections to nodes that serve nothing any more are closed.
        self.nodes.lock().retain(|address, _| slots.contains(address));
    }
}
/// What an answer means for the request.
fn judge(answer: Result<Answer, (Lost, String)>, kind: Kind, node: &str) -> Next {
    let answer = match answer {
        Ok(answer) => answer,
        Err((Lost::Sent, why)) if kind == Kind::Write => return Next::Fail(Error::Uncertain(why)),
        Err((_, why)) => return Next::Later(why),
    };
    let Some(error) = answer.frame.as_error() else { return Next::Done(answer) };
    let target = |host: String, port: u16| -> Arc<str> {
        match host.is_empty() {
            true => format!("{}:{port}", node.rsplit_once(':').map_or("", |(host, _)| host)).into(),
            false => format!("{host}:{port}").into(),
        }
    };
    match Redirect::parse(&error) {
        Some(Redirect::Moved { host, port, .. }) => Next::At(target(host, port)),
        // Of a slot on its way (ASK) either node serves all soon.
        Some(Redirect::Ask { .. } | Redirect::TryAgain | Redirect::ClusterDown(_)) => {
            Next::Later(error.into_owned())
        }
        Some(Redirect::CrossSlot) => Next::Fail(Error::Refused(error.into_owned())),
        None if error.starts_with("UNCERTAIN") && kind == Kind::Write => {
            Next::Fail(Error::Uncertain(error.into_owned()))
        }
        None if ["UNCERTAIN", "LOADING", "READONLY", "MASTERDOWN"]
            .iter()
            .any(|code| error.starts_with(code)) =>
        {
            Next::Later(error.into_owned())
        }
        None => Next::Fail(Error::Refused(error.into_owned())),
    }
}

/// The reply to CLUSTER SLOTS: first and last slot, and the node that serves them.
fn read_slots(frame: &Frame, asked: &str) -> Option<Vec<(usize, usize, Arc<str>)>> {
    let Frame::Array(ranges) = frame else { return None };
    let range = |range: &Frame| {
        let Frame::Array(range) = range else { return None };
        let [Frame::Integer(first), Frame::Integer(last), Frame::Array(node), ..] = range.as_slice() else {
            return None;
        };
        let [host, Frame::Integer(port), ..] = node.as_slice() else { return None };
        // Null, as `cluster-preferred-endpoint-type unknown-endpoint` has it, means the same as empty.
        let host = match std::str::from_utf8(host.as_bytes().unwrap_or_default()).ok()? {
            "" => asked.rsplit_once(':')?.0,
            host => host,
        };
        let slot = |slot: i64| usize::try_from(slot).ok().filter(|slot| *slot < SLOTS);
        Some((slot(*first)?, slot(*last)?, Arc::from(format!("{host}:{port}"))))
    };
    ranges.iter().map(range).collect::<Option<Vec<_>>>().filter(|ranges| !ranges.is_empty())
}

/// Between half of it and all of it.
pub fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::rng().random_range(0.5..=1.0))
}
