//! The nodes of a cluster, or a single server: which serves which slot, and a connection to each.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::slot::SLOTS;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::reply::{bytes, elements, printable};
use crate::client::target::{Address, Target};

/// The master of each slot, by number.
pub type SlotMap = Vec<Option<Address>>;

/// Reads the reply of `asked` to CLUSTER SLOTS: `[first, last, [host, port, ...], ...]` for each range.
pub fn slot_map(reply: &OwnedFrame, asked: &Address) -> SlotMap {
    let mut slots = vec![None; SLOTS];
    let mut read = |range: &OwnedFrame| {
        let [OwnedFrame::Integer(first), OwnedFrame::Integer(last), master, ..] = elements(range) else {
            return None;
        };
        let [host, OwnedFrame::Integer(port), ..] = elements(master) else { return None };
        let host = match bytes(host) {
            b"" | b"?" => asked.host.clone(),
            host => printable(host).into(),
        };
        let master = Address { host, port: u16::try_from(*port).ok()? };
        slots.get_mut(usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?)?.fill(Some(master));
        Some(())
    };
    // The slots of a range that makes no sense stay without a master.
    elements(reply).iter().for_each(|range| _ = read(range));
    slots
}

/// Whether an error says that a server is not part of a cluster, or not at this port.
pub fn is_no_cluster(error: &str) -> bool {
    error.contains("cluster support disabled")
}

/// All nodes that a target leads to.
pub struct Nodes {
    /// The one that was asked first.
    pub target: Target,
    /// Empty: no cluster, the target has all keys.
    slots: SlotMap,
    open: BTreeMap<Address, Connection>,
}

impl Nodes {
    /// Asks one of them.
    pub fn ask(target: Target) -> Result<Self, String> {
        let mut nodes = Self { target, slots: Vec::new(), open: BTreeMap::new() };
        nodes.refresh()?;
        Ok(nodes)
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
        if self.is_cluster() { self.slots.get(slot as usize)?.as_ref() } else { Some(&self.target.address) }
    }

    /// Those that serve slots.
    pub fn masters(&self) -> Vec<Address> {
        let masters: BTreeSet<_> = (0..SLOTS as u16).filter_map(|slot| self.of(slot)).collect();
        masters.into_iter().cloned().collect()
    }

    /// The connection to one of them.
    pub fn node(&mut self, address: &Address) -> Result<&mut Connection, String> {
        Ok(match self.open.entry(address.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => place.insert(Connection::open(address, &self.target, PATIENCE)?),
        })
    }

    /// One request on a new connection to the target: an older one may have been idle for too long. An error names the target.
    pub fn command<T: AsRef<[u8]>>(&self, words: &[T]) -> Result<OwnedFrame, String> {
        let address = &self.target.address;
        let reply =
            Connection::open(address, &self.target, PATIENCE).and_then(|mut node| node.command(words));
        reply.map_err(|error| format!("{address}: {error}"))
    }

    /// Its connection is of no more use.
    pub fn forget(&mut self, address: &Address) {
        self.open.remove(address);
    }

    /// Asks again who serves what: the one that was asked first, or another that was known.
    pub fn refresh(&mut self) -> Result<(), String> {
        let mut addresses = [vec![self.target.address.clone()], self.masters()].concat();
        addresses.dedup();
        let mut why = String::new();
        for address in addresses {
            match self.node(&address).and_then(|node| node.command(&["CLUSTER", "SLOTS"])) {
                Ok(reply) => {
                    self.slots = slot_map(&reply, &address);
                    return Ok(());
                }
                Err(error) if is_no_cluster(&error) => return Ok(()),
                Err(error) => {
                    self.forget(&address);
                    why = format!("{address}: {error}");
                }
            }
        }
        Err(why)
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
