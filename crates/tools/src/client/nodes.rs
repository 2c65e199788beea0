//! The nodes of a cluster, or a single server: which serves which slot, and a connection to each.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::slot::SLOTS;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::Failure;
use crate::client::reply::{bytes, elements, field, printable, setting};
use crate::client::sentinel;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Target};

/// How long after its first failure something is tried again, for a failover or a move to end.
pub const RETRY_FOR: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

/// The master of each slot, by number.
pub type SlotMap = Vec<Option<Address>>;

/// Reads the reply of `asked` to CLUSTER SLOTS: `[first, last, [host, port, ...], ...]` for each range.
pub fn slot_map(reply: &OwnedFrame, asked: &Address) -> SlotMap {
    let mut slots = vec![None; SLOTS];
    let mut read = |range: &OwnedFrame| {
        let [OwnedFrame::Integer(first), OwnedFrame::Integer(last), master, ..] = elements(range) else {
            return None;
        };
        let master = listed_node(master, asked)?;
        slots.get_mut(usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?)?.fill(Some(master));
        Some(())
    };
    // The slots of a range that makes no sense stay without a master.
    elements(reply).iter().for_each(|range| _ = read(range));
    slots
}

/// The masters and replicas in the same reply, once for each of their ranges.
pub fn listed_nodes(reply: &OwnedFrame, asked: &Address) -> Vec<Address> {
    elements(reply).iter().flat_map(elements).filter_map(|node| listed_node(node, asked)).collect()
}

fn listed_node(node: &OwnedFrame, asked: &Address) -> Option<Address> {
    let [host, OwnedFrame::Integer(port), ..] = elements(node) else { return None };
    let host = match bytes(host) {
        b"" | b"?" => asked.host.clone(),
        host => printable(host).into(),
    };
    Some(Address { host, port: u16::try_from(*port).ok()? })
}

/// Finds the master of a server that is no cluster.
pub type Finder = Arc<dyn Fn() -> Result<Address, ServerError> + Send + Sync>;

/// All nodes that a target leads to.
pub struct Nodes {
    /// The one that was asked first.
    pub target: Target,
    /// Who is asked for the layout, before the masters that are known.
    seeds: Vec<Address>,
    /// The one that has told it last, or that a Sentinel has named.
    entry: Address,
    /// Empty: no cluster, `entry` has all keys.
    slots: SlotMap,
    open: BTreeMap<Address, Connection>,
    patience: Duration,
    retry_for: Duration,
    /// Asked instead of the seeds.
    finder: Option<Finder>,
}

impl Nodes {
    /// Asks one of them.
    pub fn ask(target: Target) -> Result<Self, ServerError> {
        let mut nodes = Self { retry_for: RETRY_FOR, ..Self::only(target, PATIENCE) };
        nodes.refresh()?;
        if nodes.is_cluster() {
            nodes.seeds.extend(nodes.others());
        }
        Ok(nodes)
    }

    /// The one master that the finder names, now and after each failure.
    pub fn found_by(target: Target, finder: Finder) -> Result<Self, ServerError> {
        Ok(Self {
            entry: finder()?,
            finder: Some(finder),
            retry_for: RETRY_FOR,
            ..Self::only(target, PATIENCE)
        })
    }

    /// The same nodes without the connections, for another thread.
    pub fn duplicate(&self) -> Self {
        Self {
            target: self.target.clone(),
            seeds: self.seeds.clone(),
            entry: self.entry.clone(),
            slots: self.slots.clone(),
            open: BTreeMap::new(),
            finder: self.finder.clone(),
            ..*self
        }
    }

    /// The other nodes that are up. CLUSTER SLOTS need not name them all.
    fn others(&self) -> Vec<Address> {
        let listed = self.command(&["CLUSTER", "NODES"]).unwrap_or(OwnedFrame::Null);
        let address = |line: &str| {
            let mut words = line.split(' ').skip(1);
            let ((host, port), flags) = (words.next()?.split('@').next()?.rsplit_once(':')?, words.next()?);
            let address = Address { host: printable(host.as_bytes()).into(), port: port.parse().ok()? };
            (!flags.contains("fail") && address != self.entry).then_some(address)
        };
        String::from_utf8_lossy(bytes(&listed)).lines().filter_map(address).collect()
    }

    /// Just this server, whatever it is part of. Nothing is tried again.
    pub fn only(target: Target, patience: Duration) -> Self {
        let (entry, seeds) = (target.address.clone(), vec![target.address.clone()]);
        Self {
            target,
            seeds,
            entry,
            slots: Vec::new(),
            open: BTreeMap::new(),
            patience,
            retry_for: Duration::ZERO,
            finder: None,
        }
    }

    /// A node that has answered lately.
    pub fn entry(&self) -> &Address {
        &self.entry
    }

    /// Goes over to the standalone ports of a cluster's nodes, which alone have further databases; whether there are any.
    pub fn use_standalone_ports(&mut self) -> bool {
        let ports =
            Vec::from_iter(self.seeds.iter().filter_map(|node| self.other_port(node, "standalone-port")));
        let Some(first) = ports.first().cloned() else { return false };
        (self.entry, self.seeds, self.slots) = (first, ports, Vec::new());
        true
    }

    /// All nodes of a slotcast cluster that are up, also if it was named by a standalone port.
    pub fn members(&self) -> Vec<Address> {
        let entry =
            if self.is_cluster() { Some(self.entry.clone()) } else { self.other_port(&self.entry, "port") };
        let Some(entry) = entry else { return Vec::new() };
        let cluster = Self { entry, ..self.duplicate() };
        [cluster.others(), vec![cluster.entry]].concat()
    }

    /// The same node at the port that this directive sets.
    fn other_port(&self, node: &Address, directive: &str) -> Option<Address> {
        let name = format!("{}{directive}", if self.target.tls.is_some() { "tls-" } else { "" });
        let port =
            setting(&self.command_at(node, &["CONFIG", "GET", &name]).ok()?).filter(|port| *port != 0)?;
        let other = Address { port, ..node.clone() };
        // Where ports are mapped, that number may lead to another server.
        let run_id = |address| field(&self.command_at(address, &["INFO", "server"]).ok()?, "run_id");
        (run_id(node)? == run_id(&other)?).then(|| other.clone())
    }

    /// Repeats an attempt while its failure may pass, and asks in between who serves what.
    pub fn retrying<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut since = None;
        loop {
            match attempt(self) {
                Err(Failure::Passing(_))
                    if since.get_or_insert_with(Instant::now).elapsed() < self.retry_for => {}
                ended => return ended,
            }
            std::thread::sleep(PAUSE);
            let _ = self.refresh(); // or what is known is tried again
        }
    }

    /// The same on the connection to whoever serves a slot. A failure closes it, as replies may be left unread.
    pub fn at_slot<T>(
        &mut self,
        database: u64,
        slot: u16,
        mut attempt: impl FnMut(&mut Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.retrying(|nodes| {
            let unserved = || Failure::passing(format!("no node serves slot {slot}"));
            let address = nodes.of(slot).cloned().ok_or_else(unserved)?;
            let node = nodes.node(&address).map_err(|why| Failure::Passing(why.about(&address)))?;
            node.select(database).and_then(|()| attempt(node)).inspect_err(|_| nodes.forget(&address))
        })
    }

    /// Whether there may be several.
    pub fn is_cluster(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Who serves which slot of a cluster.
    pub fn slots(&self) -> &SlotMap {
        &self.slots
    }

    /// Who serves a slot, as far as that is known.
    pub fn of(&self, slot: u16) -> Option<&Address> {
        if self.is_cluster() { self.slots.get(slot as usize)?.as_ref() } else { Some(&self.entry) }
    }

    /// Those that serve slots.
    pub fn masters(&self) -> Vec<Address> {
        let masters: BTreeSet<_> = (0..SLOTS as u16).filter_map(|slot| self.of(slot)).collect();
        masters.into_iter().cloned().collect()
    }

    /// The connection to one of them.
    pub fn node(&mut self, address: &Address) -> Result<&mut Connection, ServerError> {
        Ok(match self.open.entry(address.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => place.insert(Connection::open(address, &self.target, self.patience)?),
        })
    }

    /// One request on a new connection to any node: an older one may have been idle for too long. An error names the node.
    pub fn command<T: AsRef<[u8]>>(&self, words: &[T]) -> Result<OwnedFrame, ServerError> {
        self.command_at(&self.entry, words)
    }

    /// The same to this node.
    pub fn command_at<T: AsRef<[u8]>>(
        &self,
        address: &Address,
        words: &[T],
    ) -> Result<OwnedFrame, ServerError> {
        let reply =
            Connection::open(address, &self.target, PATIENCE).and_then(|mut node| node.command(words));
        reply.map_err(|error| error.about(address))
    }

    /// Its connection is of no more use.
    pub fn forget(&mut self, address: &Address) {
        self.open.remove(address);
    }

    /// Asks again who serves what: the one that was asked first, or another that was known.
    pub fn refresh(&mut self) -> Result<(), ServerError> {
        if let Some(finder) = &self.finder {
            self.entry = finder()?;
            return Ok(());
        }
        let mut addresses = self.seeds.clone();
        addresses.extend(self.masters().into_iter().filter(|master| !self.seeds.contains(master)));
        let mut why = ServerError::from("no node is known");
        for address in addresses {
            match self.layout(&address) {
                Ok(layout) => {
                    (self.entry, self.slots) = layout;
                    return Ok(());
                }
                Err(error) => {
                    self.forget(&address);
                    // One that is silent would take all patience each time.
                    self.seeds.sort_by_key(|seed| *seed == address);
                    why = error.about(address);
                }
            }
        }
        Err(why)
    }

    fn layout(&mut self, address: &Address) -> Result<(Address, SlotMap), ServerError> {
        let node = self.node(address)?;
        match node.command(&["CLUSTER", "SLOTS"]) {
            Ok(reply) => Ok((address.clone(), slot_map(&reply, address))),
            Err(error) if error.kind == ErrorKind::NoCluster => Ok((address.clone(), Vec::new())),
            Err(error) if error.kind == ErrorKind::UnknownCommand => {
                Ok((sentinel::only_master(node).ok_or(error)?, Vec::new()))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::reply::first_reply;

    #[test]
    fn a_master_has_a_name_or_the_host_that_was_asked() {
        let range = |first: i64, last: i64, host: &str| {
            format!("*3\r\n:{first}\r\n:{last}\r\n*2\r\n{host}\r\n:7\r\n")
        };
        let ranges = [range(0, 0, "+far"), range(1, 1, "$-1"), range(2, 16384, "+x"), range(9, 3, "+x")];
        let (reply, _) = first_reply(format!("*4\r\n{}", ranges.concat()).as_bytes()).unwrap().unwrap();
        let map = slot_map(&reply, &Address { host: "near".into(), port: 1 });
        assert_eq!(Vec::from_iter(map.iter().flatten().map(Address::to_string)), ["far:7", "near:7"]);
    }
}
