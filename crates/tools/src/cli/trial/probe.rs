//! Questions to the nodes of a trial cluster.

use std::time::{Duration, Instant};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::slot::slot_of;

use crate::cli::trial::node::Node;
use crate::cli::trial::plan::{HOST, Plan};
use crate::client::connection::Connection;
use crate::client::nodes::slot_map;
use crate::client::reply::{bytes, elements, field, printable};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Credentials, Target};

/// The longest wait for a node on this machine; one that hangs must not hold up the questions to the others.
const PATIENCE: Duration = Duration::from_secs(2);
/// The pause between two checks of a condition.
pub const POLL: Duration = Duration::from_millis(50);

/// Polls a condition; returns whether it came true in time.
pub fn wait_until(patience: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let since = Instant::now();
    while !is_so() {
        if since.elapsed() > patience {
            return false;
        }
        std::thread::sleep(POLL);
    }
    true
}

/// Knows how to log in.
pub struct Probe(Target);

impl Probe {
    /// With the password among the nodes' flags, or else that of `REDISCLI_AUTH`.
    pub fn new(plan: &Plan) -> Result<Self, String> {
        let password = plan.flag("requirepass").map(Vec::from);
        Target::new(HOST, Credentials { password, ..Credentials::default() }).map(Self)
    }

    fn address(&self, port: u16) -> Address {
        Address { port, ..self.0.address.clone() }
    }

    /// Connects to a node.
    pub fn connect(&self, node: &Node) -> Result<Connection, ServerError> {
        Connection::open(&self.address(node.port), &self.0, PATIENCE)
    }

    /// Sends one request, on a connection of its own.
    pub fn ask(&self, node: &Node, request: &[&str]) -> Result<OwnedFrame, ServerError> {
        self.connect(node)?.command(request)
    }

    /// Sends a request whose reply is an array of strings.
    pub fn lines(&self, node: &Node, request: &[&str]) -> Result<Vec<String>, ServerError> {
        Ok(elements(&self.ask(node, request)?).iter().map(|line| printable(bytes(line))).collect())
    }

    /// The id under which `member` lists `node`; `None`: it has left the cluster.
    pub fn id_of(&self, node: &Node, member: &Node) -> Result<Option<String>, ServerError> {
        let reply = self.ask(member, &["CLUSTER", "NODES"])?;
        let listing = String::from_utf8_lossy(bytes(&reply));
        let line = listing.lines().find(|line| line.contains(&format!(":{}@", node.port)));
        Ok(line.and_then(|line| line.split(' ').next()).map(String::from))
    }

    /// A directive's value in a running node; `None`: it is empty or 0, or the node does not say.
    pub fn setting(&self, node: &Node, name: &str) -> Option<String> {
        let reply = self.lines(node, &["CONFIG", "GET", name]).ok()?;
        reply.into_iter().nth(1).filter(|value| !value.is_empty() && value != "0")
    }

    /// `Ok`: the node sees a leader for every slot.
    pub fn serves(&self, node: &Node) -> Result<(), ServerError> {
        let mut connection = self.connect(node)?;
        let state = field(&connection.command(&["CLUSTER", "INFO"])?, "cluster_state");
        let slots = slot_map(&connection.command(&["CLUSTER", "SLOTS"])?, &self.address(node.port));
        match state.as_deref() == Some("ok") && !slots.contains(&None) {
            true => Ok(()),
            false => Err("not all slots are served".into()),
        }
    }

    /// Whether `member` names other masters than `node` for all slots. It cannot if that node has a shard's only replica.
    pub fn does_without(&self, member: &Node, node: &Node) -> bool {
        self.ask(member, &["CLUSTER", "SLOTS"]).is_ok_and(|reply| {
            let slots = slot_map(&reply, &self.address(member.port));
            slots.iter().all(|master| master.as_ref().is_some_and(|master| master.port != node.port))
        })
    }

    /// `Ok`: keys of different shards can be written where this node sends a client.
    pub fn takes_writes(&self, node: &Node, keys: usize) -> Result<(), ServerError> {
        let slots = slot_map(&self.ask(node, &["CLUSTER", "SLOTS"])?, &self.address(node.port));
        for key in (0..keys).map(|tag| format!("slotcast:up:{tag}")) {
            let master =
                slots[usize::from(slot_of(key.as_bytes()))].as_ref().ok_or("not all slots are served")?;
            let mut master = Connection::open(&self.address(master.port), &self.0, PATIENCE)?;
            match master.command(&["SET", &key, "1", "EX", "60"]) {
                Err(error) if error.kind.is_full() => {} // it serves, and somebody may want to make room
                written => drop(written?),
            }
            master.command(&["DEL", &key])?;
        }
        Ok(())
    }

    /// Whether its Sentinel, if it has one that takes no password, names a master. Nodes publish their ports a moment after they join.
    pub fn serves_sentinel_clients(&self, node: &Node) -> bool {
        let port = self.setting(node, "sentinel-port").and_then(|port| port.parse().ok());
        let Some(port) = port.filter(|_| self.setting(node, "sentinel-password").is_none()) else {
            return true;
        };
        let (name, anybody) =
            (self.setting(node, "sentinel-name"), Target { password: None, ..self.0.clone() });
        let master = Connection::open(&self.address(port), &anybody, PATIENCE).and_then(|mut sentinel| {
            sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &name.unwrap_or_default()])
        });
        master
            .map_or_else(|error| error.kind == ErrorKind::LoginNeeded, |master| !elements(&master).is_empty())
    }
}
