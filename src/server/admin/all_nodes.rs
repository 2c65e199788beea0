//! PUBSUB and CONFIG SET at the standalone port, which concern all nodes: behind a load balancer the connections of one application
//! end at different ones.
//!
//! The node that a client asks checks its rights and executes the request first. Nodes that are down are left out: they have no
//! subscribers, and start with the settings of their files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use slotcast_base::id::NodeId;
use slotcast_command::argument::is_word;
use slotcast_command::error::CommandError;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{BusError, Lane, Peer};
use slotcast_session::commands::config;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::pubsub::tally::Tally;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tracing::warn;

/// The bus's service number.
const ALL_NODES_SERVICE: u8 = 14;
/// For a node's answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Bytes of one node's answer; a longer one is an error.
const MAX_ANSWER: usize = 16 << 20;
/// Requests that a node has under way; others wait.
const AT_ONCE: usize = 16;
/// CONFIG SETs of transactions that nobody waits for; a further one stays on this node, and the log says so.
const MAX_LATER: usize = 64;
/// The first byte of an answer. An error's text follows any other.
const DONE: u8 = b'+';

/// Whether a session command is one of these.
pub fn is_for_all_nodes(entry: &Entry) -> bool {
    entry.name == "config|set" || entry.name.starts_with("pubsub|") && entry.name != "pubsub|help"
}

/// Asks the other nodes.
#[derive(Clone)]
pub struct AllNodes {
    context: Arc<Context>,
    bus: Bus,
    turns: Arc<Semaphore>,
    later: Arc<Semaphore>,
}

impl AllNodes {
    /// Answers the other nodes from now on, on the calling runtime: the bus's thread also carries the heartbeats.
    pub fn begin(context: Arc<Context>, bus: Bus) -> Self {
        let (asked, runtime) = (Arc::downgrade(&context), Handle::current());
        let answer = move |from: NodeId, body: Bytes| {
            let asked = asked.clone();
            let answered = runtime.spawn(async move {
                Some(
                    execute(&*asked.upgrade()?, from, &body)
                        .unwrap_or_else(|error| format!("-{}", error.0).into()),
                )
            });
            answered.map(|answer| answer.ok().flatten().unwrap_or_default().into()).boxed()
        };
        bus.serve(ALL_NODES_SERVICE, Arc::new(answer));
        Self {
            context,
            bus,
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            later: Arc::new(Semaphore::new(MAX_LATER)),
        }
    }

    /// Replies to a request that has succeeded on this node.
    pub async fn answer(&self, request: Args<'_>, reply: &mut Reply<'_>) {
        let parts = match self.ask_others(request).await {
            Ok(parts) => parts,
            Err(why) => return reply.error(&format!("ERR Not all nodes have executed this: {why}")),
        };
        let Some(mut tally) = Tally::of(&self.context.subscribers, request) else { return reply.ok() };
        match parts.iter().try_for_each(|part| tally.add(part)) {
            Ok(()) => tally.write(reply),
            Err(_) => reply.error("ERR Another node's answer does not decode"),
        }
    }

    /// Passes on the CONFIG SET of a transaction, whose reply cannot wait.
    pub fn configure_later(&self, request: OwnedArgs) {
        let Ok(place) = self.later.clone().try_acquire_owned() else {
            return warn!("CONFIG SET in a transaction has changed only this node: too many are under way");
        };
        let nodes = self.clone();
        tokio::spawn(async move {
            let _place = place;
            if let Err(why) = nodes.ask_others(request.as_args()).await {
                warn!("CONFIG SET in a transaction has not changed all nodes: {why}");
            }
        });
    }

    async fn ask_others(&self, request: Args<'_>) -> Result<Vec<Bytes>, String> {
        let _turn = self.turns.acquire().await;
        let Some(view) = self.context.view() else { return Ok(Vec::new()) };
        let mut body = Vec::new();
        if is_config_set(request) {
            let shared = without_addresses(request);
            if shared.as_args().get(2).is_none() {
                return Ok(Vec::new());
            }
            shared.as_args().encode(&mut body);
        } else {
            request.encode(&mut body);
        }
        let body = Bytes::from(body);
        let others =
            view.topology.nodes.iter().filter(|(id, _)| **id != view.me && self.bus.is_reachable(**id));
        let asked = others.map(async |(id, node)| {
            let peer = Peer { node: Some(*id), addr: node.bus };
            let why =
                match self.bus.call(peer, Lane::Messages, ALL_NODES_SERVICE, body.clone(), PATIENCE).await {
                    Ok(answer) if answer.first() == Some(&DONE) => return Ok(answer.slice(1..)),
                    Ok(answer) => String::from_utf8_lossy(answer.get(1..).unwrap_or_default()).into_owned(),
                    // It has gone down meanwhile.
                    Err(BusError::NotDelivered(_) | BusError::Unknown(_)) if !self.bus.is_reachable(*id) => {
                        return Ok(Bytes::new());
                    }
                    Err(error) => error.to_string(),
                };
            Err(format!("{}:{}: {why}", node.host, node.client_port()))
        });
        join_all(asked).await.into_iter().collect()
    }
}

fn is_config_set(request: Args<'_>) -> bool {
    is_word(request.name(), "config") && is_word(request.at(1), "set")
}

/// A CONFIG SET without what is true of the asked node alone: where it is.
fn without_addresses(request: Args<'_>) -> OwnedArgs {
    let words: Vec<&[u8]> = request.iter().collect();
    let is_shared = |pair: &&[&[u8]]| !pair[0].to_ascii_lowercase().starts_with(b"cluster-announce-");
    words.chunks(2).filter(is_shared).flatten().copied().collect()
}

/// This node's answer to another.
fn execute(context: &Context, from: NodeId, body: &[u8]) -> Result<Vec<u8>, CommandError> {
    if !context.view().is_some_and(|view| view.topology.nodes.contains_key(&from)) {
        return Err(CommandError::text("the asking node is no member here"));
    }
    let (mut request, mut answer) = (Request::default(), vec![DONE]);
    let Ok(Parsed::Request(_)) = RequestParser::default().parse(body, &Limits::TRUSTED, &mut request) else {
        return Err(CommandError::SYNTAX);
    };
    let request = request.args(body);
    if is_config_set(request) {
        config::change(context, request)?;
    } else {
        Tally::of(&context.subscribers, request).ok_or(CommandError::SYNTAX)?.put(&mut answer);
    }
    if answer.len() > MAX_ANSWER {
        Err(CommandError::text("too many names; ask for fewer"))
    } else {
        Ok(answer)
    }
}
