//! A client's connection: the commands that a request is sent as, and what their replies mean.

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;
use slotcast_wire::redirect::Redirect;

use crate::door::Port;
use crate::wire::Stream;
use crate::workload::command;

/// What a client sends. All keys of a cluster client's request are in one slot.
#[derive(Clone, Debug)]
pub enum Request {
    /// Commands, one behind the other.
    Commands(Vec<OwnedArgs>),
    /// WATCH.
    Watch(String),
    /// MULTI, these, EXEC.
    Transaction(Vec<OwnedArgs>),
    /// A command of a connection with CLIENT STAMP ON; any copy may answer it, if `anywhere` (READONLY).
    Stamped { command: OwnedArgs, anywhere: bool },
}

/// What the replies to a request come to.
#[derive(Clone, Debug)]
pub enum Answer {
    /// It was done. Of a transaction, what EXEC has answered.
    Replies(Vec<Frame>),
    /// Nothing was done: it belongs to this node.
    Moved(usize),
    /// Nothing was done: nobody leads the slot, memory is full, or a node that is to track keys has no copy yet.
    Refused,
    /// Nobody knows what became of it, or a part was done.
    Uncertain,
}

/// What kind of client has a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It follows redirects. It tracks what it reads, unless its first request is a stamped one.
    Cluster,
    /// It follows redirects, and tracks nothing.
    Untracked,
    /// It speaks RESP2 to the standalone port.
    Plain,
    /// It speaks RESP3 there, and tracks what it reads.
    PlainTracking,
}

impl Kind {
    /// Whether it uses the standalone port.
    pub fn is_plain(self) -> bool {
        matches!(self, Kind::Plain | Kind::PlainTracking)
    }

    /// Where it connects.
    pub fn port(self) -> Port {
        if self.is_plain() { Port::Standalone } else { Port::Cluster }
    }

    /// Whether it is told of changes.
    pub fn tracks(self) -> bool {
        matches!(self, Kind::Cluster | Kind::PlainTracking)
    }
}

/// See the module's documentation.
pub struct Connection {
    pub stream: Stream,
    /// Replies to come that are to settings, and must be no errors.
    pub settings: usize,
    /// Whether WATCH is in force.
    pub watches: bool,
    is_readonly: bool,
}

impl Connection {
    /// One that is set up for requests like `first`.
    pub fn new(stream: Stream, kind: Kind, database: u32, first: &Request) -> Connection {
        let mut connection = Connection { stream, settings: 0, watches: false, is_readonly: false };
        if database > 0 {
            connection.set(&["SELECT", &database.to_string()]);
        }
        if !kind.tracks() {
            return connection;
        }
        connection.set(&["HELLO", "3"]);
        connection.set(&[
            "CLIENT",
            if matches!(first, Request::Stamped { .. }) { "STAMP" } else { "TRACKING" },
            "ON",
        ]);
        connection
    }

    fn set(&mut self, words: &[&str]) {
        // If the node is gone, the request behind it finds out.
        self.stream.send(&[command(words)]);
        self.settings += 1;
    }

    /// Ends what WATCH began, if no transaction has.
    pub fn unwatch(&mut self) {
        if std::mem::take(&mut self.watches) {
            self.set(&["UNWATCH"]);
        }
    }

    /// Sends a request; how many replies it gets. `None`: the node is gone.
    pub fn send(&mut self, request: &Request) -> Option<usize> {
        let commands = match request {
            Request::Commands(all) => all.clone(),
            Request::Watch(key) => {
                self.watches = true;
                vec![command(&["WATCH", key])]
            }
            Request::Transaction(all) => {
                self.watches = false;
                [&[command(&["MULTI"])], &all[..], &[command(&["EXEC"])]].concat()
            }
            Request::Stamped { command, anywhere } => {
                if std::mem::replace(&mut self.is_readonly, *anywhere) != *anywhere {
                    self.set(&[if *anywhere { "READONLY" } else { "READWRITE" }]);
                }
                vec![command.clone()]
            }
        };
        self.stream.send(&commands).then_some(commands.len())
    }
}

/// What the replies to a request mean. An error that a client need not expect is among the [`Answer::Replies`].
pub fn read(request: &Request, mut replies: Vec<Frame>) -> Answer {
    let refusals: Vec<Option<Answer>> = replies.iter().map(refusal).collect();
    let first = refusals.iter().flatten().next().cloned();
    if refusals.iter().any(|refusal| matches!(refusal, Some(Answer::Uncertain))) {
        return Answer::Uncertain;
    }
    match (request, first) {
        (Request::Transaction(_), first) => match (replies.pop().unwrap_or(Frame::Null), first) {
            (last, Some(first)) if last.as_error().is_some() => first,
            (_, Some(_)) => {
                Answer::Replies(vec![Frame::Error("that a spoilt transaction was executed".into())])
            }
            (Frame::Array(replies), None) if are_all_refused(&replies) => Answer::Refused,
            (Frame::Array(replies), None) => Answer::Replies(replies),
            (last, None) => Answer::Replies(vec![last]),
        },
        (Request::Commands(all), Some(first)) => {
            let has_written = |(sent, refusal): (&OwnedArgs, &Option<Answer>)| {
                refusal.is_none() && sent.as_args().name() != b"GET"
            };
            if all.iter().zip(&refusals).any(has_written) { Answer::Uncertain } else { first }
        }
        (_, first) => first.unwrap_or(Answer::Replies(replies)),
    }
}

/// As in Redis, a full cache lets a transaction of scripts run, and refuses each at its first write.
fn are_all_refused(replies: &[Frame]) -> bool {
    let is_refused = |reply: &Frame| reply.as_error().is_some_and(|error| error.starts_with("OOM"));
    !replies.is_empty() && replies.iter().all(is_refused)
}

/// What a reply says instead of a result, if it is an error that clients must expect.
fn refusal(reply: &Frame) -> Option<Answer> {
    if let Frame::Attributed(_, reply) = reply {
        return refusal(reply);
    }
    let error = reply.as_error()?;
    match Redirect::parse(&error) {
        Some(Redirect::Moved { port, .. }) => Some(Answer::Moved(Port::Cluster.node_of(port))),
        Some(Redirect::ClusterDown(_) | Redirect::TryAgain) => Some(Answer::Refused),
        None if error.contains("OOM command not allowed") => Some(Answer::Refused),
        // A script keeps its slots for as long as its entry cannot commit.
        None if error.contains("BUSY Redis is busy") => Some(Answer::Refused),
        None if error.starts_with("UNCERTAIN") => Some(Answer::Uncertain),
        _ => None,
    }
}
