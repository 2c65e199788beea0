//! Requests about keys on their way: a bounded number at a time, each node's in one go, and again until a node answers them.

use std::collections::BTreeMap;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::slot_of;

use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::Address;

/// A round ends with the request that gives it so many bytes or requests.
const BYTES: usize = 4 << 20;
const REQUESTS: usize = 4096;

/// A request whose first argument is its key.
pub struct Request<T> {
    /// The database it goes to.
    pub database: u64,
    /// The command and its arguments.
    pub words: OwnedArgs,
    /// What its sender wants back with the reply.
    pub tag: T,
    /// Whether an earlier attempt may have been executed.
    pub is_repeat: bool,
}

/// Requests with their replies.
type Answered<T> = Vec<(Request<T>, OwnedFrame)>;

/// Requests that are sent together.
#[derive(Default)]
pub struct Round<T> {
    /// By database: a file may change between them at every key.
    requests: BTreeMap<u64, Vec<Request<T>>>,
    count: usize,
    bytes: usize,
}

impl<T> Round<T> {
    /// Whether it is time to send it.
    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES || self.count >= REQUESTS
    }

    /// Takes a request along.
    pub fn add(&mut self, database: u64, words: &[&[u8]], tag: T) {
        let words: OwnedArgs = words.iter().collect();
        self.bytes += words.encoded().len();
        self.count += 1;
        self.requests.entry(database).or_default().push(Request { database, words, tag, is_repeat: false });
    }

    /// Sends all, and is empty then. No reply is an error that passes.
    pub fn send(&mut self, nodes: &mut Nodes) -> Result<Answered<T>, String> {
        let mut answered = Vec::with_capacity(self.count);
        (self.count, self.bytes) = (0, 0);
        for (database, mut left) in std::mem::take(&mut self.requests) {
            nodes.retrying(|nodes| try_once(nodes, database, &mut left, &mut answered))?;
        }
        Ok(answered)
    }
}

/// Sends each node its part, then reads all their replies. What is to be sent again stays in `left`.
fn try_once<T>(
    nodes: &mut Nodes,
    database: u64,
    left: &mut Vec<Request<T>>,
    answered: &mut Answered<T>,
) -> Result<(), Failure> {
    let (mut parts, mut why) = (BTreeMap::<Address, Vec<_>>::new(), "no node serves their slots".to_owned());
    for request in std::mem::take(left) {
        match nodes.of(slot_of(request.words.as_args().at(1))) {
            Some(address) => parts.entry(address.clone()).or_default().push(request),
            None => left.push(request),
        }
    }
    let errors =
        Vec::from_iter(parts.iter().map(|(address, part)| give(nodes, address, database, part).err()));
    for ((address, requests), mut lost) in parts.into_iter().zip(errors) {
        for mut request in requests {
            match lost.clone().map_or_else(|| nodes.node(&address).and_then(|node| node.reply()), Err) {
                Ok(reply) => match ServerError::of(&reply) {
                    Some(error) if error.kind.is_passing() => {
                        why = error.to_string();
                        request.is_repeat |= error.kind == ErrorKind::Uncertain;
                        left.push(request);
                    }
                    _ => answered.push((request, reply)),
                },
                Err(error) => {
                    nodes.forget(&address);
                    why = format!("{address}: {error}");
                    lost = Some(error);
                    left.push(Request { is_repeat: true, ..request });
                }
            }
        }
    }
    match left.len() {
        0 => Ok(()),
        count => Err(Failure::passing(format!("{count} keys are not taken: {why}"))),
    }
}

fn give<T>(
    nodes: &mut Nodes,
    address: &Address,
    database: u64,
    requests: &[Request<T>],
) -> Result<(), ServerError> {
    let node = nodes.node(address)?;
    node.select(database)?;
    node.send(&Vec::from_iter(requests.iter().map(|request| request.words.encoded())).concat())
}
