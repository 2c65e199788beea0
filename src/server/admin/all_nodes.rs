//! PUBSUB, CONFIG SET and the CLIENT commands about other connections at the standalone port, which concern all nodes: behind a load balancer the connections of one application
//! end at different ones.
//!
//! The node that a client asks checks its rights and executes the request first. Nodes that are down are left out: they have no
//! clients, and start with the settings of their files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_command::argument::is_word;
use slotcast_command::error::CommandError;
use slotcast_config::scope;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{BusError, Lane, Peer};
use slotcast_session::Session;
use slotcast_session::commands::client::NO_SUCH_CLIENT;
use slotcast_session::commands::config;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::pubsub::tally::Tally;
use slotcast_session::table::entry_of;
use slotcast_topology::PortKind;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::frame::{Frame, FrameDecoder};
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::server::admin::key_counts::{self, KeyCounts};

/// The bus's service number.
const ALL_NODES_SERVICE: u8 = 14;
/// For a node's answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// For counts of keys. INFO is answered without those that are late: clients probe a node with it.
const COUNTS_PATIENCE: Duration = Duration::from_millis(500);
/// Bytes of one node's answer; a longer one is an error.
const MAX_ANSWER: usize = 16 << 20;
/// Requests that a node has under way; others wait.
const AT_ONCE: usize = 16;
/// Those requests.
const ABOUT_CLIENTS: [&str; 5] =
    ["client|list", "client|kill", "client|unblock", "client|pause", "client|unpause"];
/// The first byte of an answer. An error's text follows any other.
const DONE: u8 = b'+';

/// Whether the other nodes have to be asked too, where this one has answered a session command with `own`.
pub fn is_for_all_nodes(entry: &Entry, own: &[u8], version: u16) -> bool {
    let is_refused = own.starts_with(b"-");
    match entry.name {
        name if !ABOUT_CLIENTS.contains(&name) => {
            !is_refused && (name == "config|set" || name.starts_with("pubsub|") && name != "pubsub|help")
        }
        _ if version < version::CLIENT_FAN_OUT => false,
        // An id or an address means one connection, and it may have been here.
        "client|unblock" => own == b":0\r\n",
        "client|kill" => own.starts_with(b":") || is_error(own, &NO_SUCH_CLIENT),
        _ => !is_refused,
    }
}

/// Whether a reply is this error.
pub fn is_error(reply: &[u8], error: &CommandError) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.trim_ascii_end() == error.0.as_bytes())
}

/// Asks the other nodes.
pub struct AllNodes {
    context: Arc<Context>,
    bus: Bus,
    turns: Semaphore,
}

impl AllNodes {
    /// Answers the other nodes from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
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
        Self { context, bus, turns: Semaphore::new(AT_ONCE) }
    }

    /// The whole reply to a request that this node has answered with `own`.
    pub async fn answer(&self, request: Args<'_>, own: &[u8], reply: &mut Reply<'_>) {
        if is_word(request.name(), "info") {
            return self.count_keys(own, reply).await;
        }
        let parts = match self.ask_others(request).await {
            Ok(parts) => parts,
            Err(why) => return reply.error(&format!("ERR Not all nodes have executed this: {why}")),
        };
        if is_word(request.name(), "client") {
            return add_up(own, &parts, reply);
        }
        let Some(mut tally) = Tally::of(&self.context.subscribers, request) else { return reply.ok() };
        match parts.iter().try_for_each(|part| tally.add(part)) {
            Ok(()) => tally.write(reply),
            Err(_) => reply.error("ERR Another node's answer does not decode"),
        }
    }

    /// INFO with the keys of all shards, each as its leader counts them, or failing that as another replica does.
    async fn count_keys(&self, own: &[u8], reply: &mut Reply<'_>) {
        let (Some(view), Ok((_, Some(Frame::Bulk(text) | Frame::Verbatim(_, text))))) =
            (self.context.view(), FrameDecoder::default().decode(own))
        else {
            return reply.raw(own);
        };
        let is_up = |node: &NodeId| *node == view.me || self.bus.is_reachable(*node);
        let counters = Vec::from_iter(view.topology.shards.iter().map(|(id, shard)| {
            let leader = view.leader(*id);
            let others = shard.copies.keys().copied().filter(|node| Some(*node) != leader);
            let nodes: Vec<NodeId> = leader.into_iter().chain(others).filter(is_up).take(2).collect();
            (*id, nodes)
        }));
        let is_asked = |id: &NodeId| *id != view.me && counters.iter().any(|(_, nodes)| nodes.contains(id));
        let asked = view.topology.nodes.iter().filter(|(id, _)| is_asked(id)).map(async |(id, node)| {
            let (peer, body) =
                (Peer { node: Some(*id), addr: node.bus }, Bytes::from_static(b"*1\r\n$4\r\nINFO\r\n"));
            let answer =
                self.bus.call(peer, Lane::Messages, ALL_NODES_SERVICE, body, COUNTS_PATIENCE).await.ok()?;
            Some((*id, serde_json::from_slice::<KeyCounts>(answer.strip_prefix(&[DONE])?).ok()?))
        });
        let mut answers = match timeout(COUNTS_PATIENCE, self.turns.acquire()).await {
            Ok(_turn) => BTreeMap::from_iter(join_all(asked).await.into_iter().flatten()),
            Err(_) => BTreeMap::new(),
        };
        answers.insert(view.me, key_counts::own(&self.context));
        let shards = counters.iter().filter_map(|(id, nodes)| {
            nodes.iter().chain([&view.me]).find_map(|node| answers.get(node)?.get(id))
        });
        reply.verbatim("txt", key_counts::with_section(&String::from_utf8_lossy(&text), shards).as_bytes());
    }

    async fn ask_others(&self, request: Args<'_>) -> Result<Vec<Bytes>, String> {
        let _turn = self.turns.acquire().await;
        let Some(view) = self.context.view() else { return Ok(Vec::new()) };
        let mut body = Vec::new();
        if is_config_set(request) {
            let shared = for_other_nodes(request);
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
            Err(format!("{}: {why}", node.client_address()))
        });
        join_all(asked).await.into_iter().collect()
    }
}

/// The reply to a CLIENT request, out of each node's own: lists are joined, numbers added, and one OK stands for all.
fn add_up(own: &[u8], others: &[Bytes], reply: &mut Reply<'_>) {
    let decoded = |part: &[u8]| FrameDecoder::default().decode(part).ok()?.1;
    let parts =
        Vec::from_iter([own].into_iter().chain(others.iter().map(|part| &**part)).filter_map(decoded));
    let number = |part: &Frame| if let Frame::Integer(number) = part { *number } else { 0 };
    let lines = |part: Frame| match part {
        Frame::Bulk(lines) | Frame::Verbatim(_, lines) => lines,
        _ => Vec::new(),
    };
    match parts.first() {
        Some(Frame::Integer(_)) => reply.integer(parts.iter().map(number).fold(0, i64::saturating_add)),
        Some(Frame::Bulk(_) | Frame::Verbatim(..)) => {
            reply.verbatim("txt", &Vec::from_iter(parts.into_iter().map(lines)).concat());
        }
        _ if parts.iter().any(|part| matches!(part, Frame::Simple(_))) => reply.ok(),
        _ => reply.raw(own),
    }
}

/// Executes another node's CLIENT request as if a connection here had sent it.
fn about_clients(context: &Context, request: Args<'_>, out: &mut Vec<u8>) -> Result<(), CommandError> {
    let entry = entry_of(request)?;
    let run = entry.session.filter(|_| ABOUT_CLIENTS.contains(&entry.name)).ok_or(CommandError::SYNTAX)?;
    let mut session =
        Session::new(context.clients.remote(context.clock.now()), PortKind::default(), &context.users);
    match run(&mut session, context, request, &mut Reply::new(out, Proto::Resp2)) {
        Err(error) if error != NO_SUCH_CLIENT => Err(error),
        _ => Ok(()),
    }
}

fn is_config_set(request: Args<'_>) -> bool {
    is_word(request.name(), "config") && is_word(request.at(1), "set")
}

/// A CONFIG SET without the directives that belong to the node which the client has asked.
fn for_other_nodes(request: Args<'_>) -> OwnedArgs {
    let words: Vec<&[u8]> = request.iter().collect();
    let (command, pairs) = words.split_at(words.len().min(2));
    let shared = pairs.chunks(2).filter(|pair| !scope::is_of_one_node(pair[0]));
    command.iter().chain(shared.flatten()).copied().collect()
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
        // A node of format 6 also sends its `availability-zone`.
        config::change(context, for_other_nodes(request).as_args())?;
    } else if is_word(request.name(), "info") {
        answer.extend(serde_json::to_vec(&key_counts::own(context)).unwrap_or_default());
    } else if is_word(request.name(), "client") {
        about_clients(context, request, &mut answer)?;
    } else {
        Tally::of(&context.subscribers, request).ok_or(CommandError::SYNTAX)?.put(&mut answer);
    }
    if answer.len() > MAX_ANSWER {
        Err(CommandError::text("the answer is too long; ask for less"))
    } else {
        Ok(answer)
    }
}
