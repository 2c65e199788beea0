//! A workload's client. It comes in by the run's way, reconnects as a real client would, and fails its cell on any error
//! that the manual does not allow at that moment. It repeats no request by itself, and never leaves a standalone port that
//! keeps its connection open, because real clients do not.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use slotcast_wire::frame::Frame;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::slot::slot_of;
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, ask, request};
use crate::matrix::scene::{Case, DATABASE, GLANCE, HANG, Harm, USER};
use crate::matrix::setup::{Event, State, Way};
use crate::node::{sentinel_address, standalone_address};
use crate::slots::{self, Lead};

/// A Sentinel that takes longer to answer is passed over.
const SENTINEL_PATIENCE: Duration = Duration::from_secs(1);

/// What came of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Its reply, which is no error.
    Done(Frame),
    /// It must have had no effect.
    Refused,
    /// It may take effect once, at any time, or never.
    Unknown,
}

/// One client, with a connection to each node that it needs.
pub struct Link {
    case: Case,
    connections: Vec<Option<Connection>>,
    /// The node that it talks to.
    node: usize,
    /// How far behind the run's entry node its preferred node is.
    offset: usize,
    /// Whether it goes to the leaders of its keys, as a cluster client does.
    is_routed: bool,
    /// The leaders as it knows them, at a cluster's port.
    leads: Vec<Lead>,
    /// Connections that it has opened.
    opened: u64,
    /// When it began to open the last one to each node.
    opened_at: Vec<Instant>,
    /// Requests that each new connection begins with.
    greeting: Vec<Vec<String>>,
    /// Whether it blocks, subscribes or tracks: any event may close such a connection, to make it follow its keys.
    is_standing: bool,
    /// Whether it sends transactions that only upgraded nodes take.
    spans_shards: bool,
    /// Words of errors that its workload provokes.
    expected: &'static [&'static str],
    /// Pushes that came before a reply.
    pushes: Vec<Frame>,
}

impl Link {
    pub fn new(case: &Case) -> Link {
        let setup = &case.scene.setup;
        let mut greeting = Vec::new();
        greeting.extend(setup.has(State::User).then(|| request(&["AUTH", USER, USER])));
        greeting.extend(setup.has(State::Db).then(|| request(&["SELECT", &DATABASE.to_string()])));
        Link {
            case: case.clone(),
            connections: case.scene.nodes.iter().map(|_| None).collect(),
            node: case.scene.entry.get(),
            offset: 0,
            is_routed: setup.way == Way::Cluster,
            leads: Vec::new(),
            opened: 0,
            opened_at: vec![Instant::now(); case.scene.nodes.len()],
            greeting,
            is_standing: false,
            spans_shards: false,
            expected: &[],
            pushes: Vec::new(),
        }
    }

    /// A client of the user `default` in database 0, whatever the run's state.
    pub fn operator(case: &Case) -> Link {
        Link { greeting: Vec::new(), ..Link::new(case) }
    }

    /// The same client behind a load balancer, which sends it so many nodes further.
    pub fn elsewhere(self, offset: usize) -> Link {
        Link { offset, ..self }
    }

    /// The same client for requests that any node serves. With an offset it goes there also at a cluster's port.
    pub fn keyless(self) -> Link {
        Link { is_routed: self.is_routed && self.offset == 0, ..self }
    }

    /// The same client with a standing request.
    pub fn standing(self) -> Link {
        Link { is_standing: true, ..self }
    }

    /// The same client, which takes CROSSSLOT as a refusal while any node is of the earlier version.
    pub fn spanning_shards(self) -> Link {
        Link { spans_shards: true, ..self }
    }

    /// The same client, which takes these errors as refusals.
    pub fn expecting(self, expected: &'static [&'static str]) -> Link {
        Link { expected, ..self }
    }

    /// The same client, which begins each connection with this request too.
    pub fn greeting(mut self, words: &[&str]) -> Link {
        self.greeting.push(request(words));
        self
    }

    /// The node that it talks to.
    pub fn node(&self) -> usize {
        self.node
    }

    /// Closes its connection, and prefers the next node from now on.
    pub fn move_on(&mut self) {
        self.offset += 1;
        self.connections[self.node] = None;
    }

    /// Changes whenever it has opened a connection.
    pub fn opened(&self) -> u64 {
        self.opened
    }

    /// Makes sure of a connection to a node that should serve the key; whether there is one.
    pub async fn connect(&mut self, key: &str) -> bool {
        let node = match self.case.scene.setup.way {
            _ if self.is_routed => self.leader_of(key).await,
            Way::Sentinel if self.offset == 0 => self.master().await,
            _ => Some(self.balanced()),
        };
        let is_open = match node {
            Some(node) => self.open(node).await,
            None => false,
        };
        if !is_open {
            self.leads.clear();
            sleep(GLANCE).await;
        }
        is_open
    }

    async fn leader_of(&mut self, key: &str) -> Option<usize> {
        let slot = slot_of(key.as_bytes());
        if self.leads.is_empty() {
            self.node = (self.node + 1) % self.connections.len();
            self.leads = slots::leads(self.case.scene.nodes[self.node]).await?;
        }
        self.case.scene.index(self.leads.iter().find(|(slots, _)| slots.contains(&slot))?.1)
    }

    async fn master(&mut self) -> Option<usize> {
        if self.connections[self.node].is_some() {
            return Some(self.node);
        }
        let nodes = &self.case.scene.nodes;
        self.node = (self.node + 1) % nodes.len();
        let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
        let named = words(&ask(sentinel_address(nodes[self.node]), &question, SENTINEL_PATIENCE).await?);
        let master = SocketAddr::new(named.first()?.parse().ok()?, named.get(1)?.parse().ok()?);
        nodes.iter().position(|node| standalone_address(*node) == master)
    }

    /// Its preferred node, as soon as that takes connections again; until then the one it has, or the next.
    fn balanced(&self) -> usize {
        let (count, avoided) = (self.connections.len(), self.case.scene.avoided.borrow());
        let preferred = (self.case.scene.entry.get() + self.offset) % count;
        if avoided.contains(&preferred) && self.connections[self.node].is_some() {
            return self.node;
        }
        self.case.scene.balanced(self.offset)
    }

    async fn open(&mut self, node: usize) -> bool {
        if self.connections[node].is_some() {
            self.node = node;
            return true;
        }
        let mut address = self.case.scene.nodes[node];
        if self.case.scene.setup.way != Way::Cluster {
            address = standalone_address(address);
        }
        self.opened_at[node] = Instant::now();
        let Ok(connection) = Connection::open(address).await else { return false };
        if !self.is_routed {
            self.connections[self.node] = None;
        }
        (self.node, self.connections[node]) = (node, Some(connection));
        self.opened += 1;
        let greeted = self.send(&self.greeting.clone()).await;
        if !greeted.iter().all(|outcome| matches!(outcome, Outcome::Done(_))) {
            self.connections[node] = None;
        }
        self.connections[node].is_some()
    }

    /// Writes all requests to the connection that it has, and only then reads their replies, as redis-py does.
    pub async fn send(&mut self, requests: &[Vec<String>]) -> Vec<Outcome> {
        let Some(mut connection) = self.connections[self.node].take() else {
            return vec![Outcome::Refused; requests.len()];
        };
        let (was_starting, had_recovered) = (self.is_starting(), self.case.scene.has_recovered.get());
        let may_be_too_new = self.spans_shards && self.case.scene.has_old_nodes.get();
        let (began, mut replies) = (Instant::now(), Vec::new());
        let exchange = async {
            // A node that closes the connection may have answered some.
            let _ = connection.write(requests).await;
            while replies.len() < requests.len() {
                match connection.reply().await {
                    Ok(push @ Frame::Push(_)) => self.pushes.push(push),
                    Ok(reply) => replies.push(reply),
                    Err(_) => return false,
                }
            }
            true
        };
        let mut rest = Outcome::Unknown;
        match timeout(HANG, exchange).await {
            Ok(true) => self.connections[self.node] = Some(connection),
            Ok(false) => rest = self.closed(was_starting),
            Err(_) => {
                let (command, node) = (&requests[replies.len()][0], self.node + 1);
                let (got, of) = (replies.len(), requests.len());
                self.case.hangs(format!("{command} hangs at node {node}, after {got} of {of} replies"));
            }
        }
        let was_good = self.case.scene.harm_since(began) == Some(Harm::Denied);
        let may_fail = self.case.scene.has_failure() && !had_recovered && !was_good;
        let may_load = (was_starting || self.is_starting()) && !was_good;
        let judge = |(reply, words): (Frame, &Vec<String>)| match reply.as_error() {
            Some(error) if may_be_too_new && error.contains("CROSSSLOT") => Outcome::Refused,
            _ => self.judge(reply, &words[0], may_load, may_fail),
        };
        let mut outcomes: Vec<Outcome> = replies.into_iter().zip(requests).map(judge).collect();
        outcomes.resize(requests.len(), rest);
        outcomes
    }

    /// Writes requests to the connection that it has, and closes that after so long without having read a reply.
    pub async fn abandon(&mut self, requests: &[Vec<String>], after: Duration) {
        if let Some(mut connection) = self.connections[self.node].take()
            && connection.write(requests).await.is_ok()
        {
            sleep(after).await;
        }
    }

    fn is_starting(&self) -> bool {
        self.case.scene.starting.borrow().contains(&self.node)
    }

    /// Judges a connection that the node has closed; gives the outcome of the requests that it has not answered.
    fn closed(&mut self, was_starting: bool) -> Outcome {
        self.leads.clear();
        let scene = &self.case.scene;
        if !self.is_standing && scene.harm_since(self.opened_at[self.node]) == Some(Harm::Denied) {
            self.case.fail(format!("node {} closes a connection while health is good", self.node + 1));
        }
        if scene.has_failure() {
            return Outcome::Unknown;
        }
        let leaves = matches!(scene.setup.event, Event::Stop | Event::Upgrade | Event::Remove)
            && scene.victims.borrow().contains(&self.node);
        if !(leaves || was_starting || self.is_standing && scene.has_begun()) {
            self.case.fail(format!("node {} closes a connection", self.node + 1));
            return Outcome::Unknown;
        }
        // A node that closes a connection by plan has answered all that took effect.
        Outcome::Refused
    }

    fn judge(&mut self, reply: Frame, command: &str, may_load: bool, may_fail: bool) -> Outcome {
        let Some(error) = reply.as_error() else { return Outcome::Done(reply) };
        let scene = self.case.scene.clone();
        let cause = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(&error);
        let code = cause.split(' ').next().unwrap_or_default();
        let is_allowed = match code {
            _ if self.expected.iter().any(|expected| error.contains(expected)) => true,
            "MOVED" => scene.setup.way == Way::Cluster,
            // The error that has caused it is judged.
            "EXECABORT" => true,
            "CLUSTERDOWN" | "LOADING" if may_load => true,
            "CLUSTERDOWN" | "UNCERTAIN" => may_fail && !scene.setup.way.is_single(),
            // A script holds its keys for as long as its writes find no majority.
            "BUSY" => may_fail && !scene.setup.way.is_single(),
            "MISCONF" => may_fail && scene.setup.way == Way::Journal,
            "OOM" if error.contains("the disk is nearly full") => {
                may_fail && scene.setup.event == Event::Nospace
            }
            // Evictions need a leader too.
            "OOM" => may_fail && scene.setup.has(State::Full),
            _ => false,
        };
        if !is_allowed {
            self.case.fail(format!("node {} answers {command} with {error}", self.node + 1));
        }
        match Redirect::parse(&error) {
            Some(Redirect::Moved { slot, host, port }) => {
                self.leads.splice(..0, host.parse().map(|ip| (slot..=slot, SocketAddr::new(ip, port))));
            }
            _ if code == "EXECABORT" => {}
            _ => self.leads.clear(),
        }
        if code == "UNCERTAIN" { Outcome::Unknown } else { Outcome::Refused }
    }

    /// Sends requests for one key's node at once.
    pub async fn pipeline(&mut self, key: &str, requests: &[Vec<String>]) -> Vec<Outcome> {
        match self.connect(key).await {
            true => self.send(requests).await,
            false => vec![Outcome::Refused; requests.len()],
        }
    }

    /// Sends one request.
    pub async fn call(&mut self, key: &str, words: &[&str]) -> Outcome {
        self.pipeline(key, &[request(words)]).await.pop().unwrap_or(Outcome::Refused)
    }

    /// Repeats a request that may take effect twice until it is answered. `None`: it is not, and the cell has failed.
    pub async fn insist(&mut self, key: &str, words: &[&str]) -> Option<Frame> {
        let began = Instant::now();
        while began.elapsed() < HANG && !self.case.has_hung() {
            match self.call(key, words).await {
                Outcome::Done(reply) => return Some(reply),
                _ => sleep(GLANCE).await,
            }
        }
        self.case.hangs(format!("{} is not served", words[0]));
        None
    }

    /// Sends a transaction to the connection that it has. It is `Done` with EXEC's reply.
    pub async fn transaction(&mut self, requests: &[Vec<String>]) -> Outcome {
        let whole = [&[request(&["MULTI"])], requests, &[request(&["EXEC"])]].concat();
        let mut outcomes = self.send(&whole).await;
        let outcome = outcomes.pop().unwrap_or(Outcome::Refused);
        if let Outcome::Done(Frame::Array(replies)) = &outcome
            && let Some(error) = replies.iter().find_map(Frame::as_error)
        {
            self.case.fail(format!("node {} has {error} in the reply of EXEC", self.node + 1));
            return Outcome::Unknown;
        }
        outcome
    }

    /// The pushes that came before the replies so far.
    pub fn take_pushes(&mut self) -> Vec<Frame> {
        std::mem::take(&mut self.pushes)
    }

    /// Waits for a push or a message. `None`: the connection is closed. May be dropped and called again.
    pub async fn listen(&mut self) -> Option<Frame> {
        let heard = self.connections[self.node].as_mut()?.reply().await.ok();
        if heard.is_none() {
            self.connections[self.node] = None;
            self.closed(self.is_starting());
        }
        heard
    }
}

/// The strings of an array.
pub fn words(frame: &Frame) -> Vec<String> {
    let text = |frame: &Frame| Some(String::from_utf8_lossy(frame.as_bytes()?).into_owned());
    elements(frame).iter().filter_map(text).collect()
}

/// The elements of an array or a push; none of anything else.
pub fn elements(frame: &Frame) -> &[Frame] {
    match frame {
        Frame::Array(elements) | Frame::Push(elements) => elements,
        _ => &[],
    }
}

/// A counter as INCR or GET gives it. A missing one is 0.
pub fn integer(frame: &Frame) -> Option<i64> {
    match frame {
        Frame::Integer(number) => Some(*number),
        Frame::Null => Some(0),
        other => std::str::from_utf8(other.as_bytes()?).ok()?.parse().ok(),
    }
}
