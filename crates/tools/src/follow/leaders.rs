//! Brings a request that may be repeated to the leader of a slot's shard, through failovers.
//!
//! A frozen leader closes no connection, and a busy one is just as silent. So while a reply is late, the other nodes are asked who
//! leads, and the request is given up only when they name another node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::{Failure, first_error};
use crate::client::listing::processes;
use crate::client::nodes::{Nodes, RETRY_FOR, slot_map};
use crate::client::reply::{bytes, field, printable, setting};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Target};

/// Silence after which the other nodes are asked. It doubles, up to [`PATIENCE`], while the same leader keeps failing.
const SILENCE: Duration = Duration::from_millis(500);
/// Between attempts. It grows with an outage, so that repeated batches do not keep an overloaded target down.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The target's nodes. A clone opens its own connections.
pub struct Leaders {
    /// With the address of a node's `port`, if that was found.
    pub target: Target,
    /// Who can be asked for leaders; those that have failed come last. Empty if only one address is known.
    members: Vec<Address>,
    by_slot: BTreeMap<u16, Address>,
    open: BTreeMap<Address, Connection>,
}

impl Clone for Leaders {
    fn clone(&self) -> Self {
        let (target, members, by_slot) = (self.target.clone(), self.members.clone(), self.by_slot.clone());
        Self { target, members, by_slot, open: BTreeMap::new() }
    }
}

impl Leaders {
    /// Finds the nodes from any port of one of them.
    pub fn find(target: Target) -> Result<Self, ServerError> {
        let nodes = Nodes::ask(target)?;
        // Only the standalone port of a cluster's node denies being a cluster and still knows its health.
        let is_standalone = !nodes.is_cluster() && nodes.command(&["CLUSTER", "HEALTH"]).is_ok();
        // A standalone port forwards IMPORT too, but only while its own node lives.
        let found = is_standalone.then(|| cluster_port(&nodes)).flatten();
        let address = found.clone().unwrap_or_else(|| nodes.entry().clone());
        let listed = match found.is_some() || nodes.is_cluster() {
            true => nodes.command_at(&address, &["CLUSTER", "NODES"])?,
            false => OwnedFrame::Null,
        };
        let mut members =
            Vec::from_iter(processes(&String::from_utf8_lossy(bytes(&listed))).filter_map(member));
        members.sort_by_key(|member| *member != address);
        let target = Target { address, ..nodes.target };
        Ok(Self { target, members, by_slot: BTreeMap::new(), open: BTreeMap::new() })
    }

    /// The reply to an encoded request. A lasting failure is the error reply as it came.
    pub fn request(&mut self, slot: u16, request: &[u8]) -> Result<OwnedFrame, Failure> {
        let (begun, mut patience) = (Instant::now(), SILENCE);
        let known = self.by_slot.get(&slot).cloned().or_else(|| self.leader(slot, None, patience));
        let mut leader = known.unwrap_or_else(|| self.target.address.clone());
        loop {
            let tried = Instant::now();
            let why = match self.attempt(slot, &leader, request, patience) {
                Err(Failure::Passing(why)) => why,
                ended => {
                    self.by_slot.insert(slot, leader);
                    return ended;
                }
            };
            if begun.elapsed() >= RETRY_FOR {
                return Err(Failure::Passing(why.about(&leader)));
            }
            let has_timed_out = tried.elapsed() >= patience;
            self.members.sort_by_key(|member| *member == leader);
            std::thread::sleep((begun.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE));
            match self.leader(slot, None, patience).filter(|named| *named != leader) {
                Some(named) => (leader, patience) = (named, SILENCE),
                None if has_timed_out => patience = PATIENCE.min(patience * 2),
                None => {}
            }
        }
    }

    /// The login, with the address of the node that has last answered for this slot, if one has.
    pub fn last_leader(&self, slot: u16) -> Target {
        let address = self.by_slot.get(&slot).unwrap_or(&self.target.address).clone();
        Target { address, ..self.target.clone() }
    }

    fn attempt(
        &mut self,
        slot: u16,
        leader: &Address,
        request: &[u8],
        patience: Duration,
    ) -> Result<OwnedFrame, Failure> {
        let mut node = self.take_connection(leader, patience).map_err(Failure::Passing)?;
        node.send(request).map_err(Failure::Passing)?;
        let sent = Instant::now();
        let reply = loop {
            match node.reply() {
                Err(why)
                    if why.kind == ErrorKind::TimedOut
                        && sent.elapsed() < PATIENCE
                        && self.leader(slot, Some(leader), patience).is_none_or(|named| named == *leader) => {
                }
                reply => break reply.map_err(Failure::Passing)?,
            }
        };
        self.open.insert(leader.clone(), node);
        first_error(std::slice::from_ref(&reply)).map(|()| reply)
    }

    /// The caller puts it back once it has read the reply.
    fn take_connection(&mut self, address: &Address, patience: Duration) -> Result<Connection, ServerError> {
        self.open.remove(address).map_or_else(|| Connection::open(address, &self.target, patience), Ok)
    }

    /// Who leads, according to the first member that answers.
    fn leader(&mut self, slot: u16, except: Option<&Address>, patience: Duration) -> Option<Address> {
        let members = self.members.clone();
        members.iter().filter(|member| Some(*member) != except).find_map(|member| {
            // They take turns, as one that is cut off names the old leader for ever.
            self.members.sort_by_key(|other| other == member);
            let mut node = self.take_connection(member, patience).ok()?;
            let reply = node.command(&["CLUSTER", "SLOTS"]).ok()?;
            self.open.insert(member.clone(), node);
            slot_map(&reply, member).get_mut(usize::from(slot))?.take()
        })
    }
}

/// The address in a line of CLUSTER NODES.
fn member(line: &str) -> Option<Address> {
    let (host, port) = line.split(' ').nth(1)?.split('@').next()?.rsplit_once(':')?;
    Some(Address { host: printable(host.as_bytes()).into(), port: port.parse().ok()? })
}

/// The `port` of the node whose standalone port has answered.
fn cluster_port(nodes: &Nodes) -> Option<Address> {
    let [bound, announced] = match nodes.target.tls {
        Some(_) => ["tls-port", "cluster-announce-tls-port"],
        None => ["port", "cluster-announce-port"],
    };
    // One connection, as a load balancer may give each to another node.
    let mut node = Connection::open(nodes.entry(), &nodes.target, PATIENCE).ok()?;
    let run_id = field(&node.command(&["INFO", "server"]).ok()?, "run_id")?;
    let mut ask = |name| setting::<String>(&node.command(&["CONFIG", "GET", name]).ok()?);
    let ports = [bound, announced].map(|name| ask(name)?.parse().ok().filter(|port: &u16| *port != 0));
    let hosts =
        [Some(nodes.entry().host.to_string()), ask("cluster-announce-hostname"), ask("cluster-announce-ip")];
    let hosts = hosts.iter().flatten().filter(|host| !host.is_empty());
    let mut addresses = hosts
        .flat_map(|host| ports.into_iter().flatten().map(|port| Address { host: host[..].into(), port }));
    // Where ports are mapped, a number may lead to another server.
    addresses.find(|address| {
        let info = nodes.command_at(address, &["INFO", "server"]);
        info.is_ok_and(|info| field(&info, "run_id").as_ref() == Some(&run_id))
    })
}
