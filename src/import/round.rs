//! Keys on their way: a bounded number at a time, each node's in one go.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::payload::dump;
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::slot_of;

use crate::client::nodes::Nodes;
use crate::client::reply::printable;
use crate::client::target::Address;

/// Bytes and keys of a round; one long value may be more.
const BYTES: usize = 4 << 20;
const KEYS: usize = 4096;
/// How long keys are sent again that nobody takes.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);
/// Codes of errors after which a request may be sent again.
const AGAIN: [&str; 7] = ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "UNCERTAIN", "MASTERDOWN"];

/// What has become of keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// They have the file's value.
    pub restored: u64,
    /// They were there, and are as they were.
    pub kept: u64,
}

impl Tally {
    /// All.
    pub fn total(&self) -> u64 {
        self.restored + self.kept
    }
}

/// A key that is to be sent.
pub struct Outgoing<'a> {
    /// The database it goes to.
    pub database: u64,
    /// Its name.
    pub name: &'a [u8],
    /// What it holds.
    pub value: ValueRef<'a>,
    /// When it expires.
    pub deadline: Option<Millis>,
    /// What was remembered of its uses.
    pub past: Past,
}

struct Request {
    slot: u16,
    name: Vec<u8>,
    bytes: Vec<u8>,
}

/// See the module's documentation.
#[derive(Default)]
pub struct Round {
    requests: Vec<Request>,
    bytes: usize,
    database: u64,
}

impl Round {
    /// Whether a key can still come along.
    pub fn takes(&self, key: &Outgoing<'_>) -> bool {
        self.requests.is_empty()
            || (self.bytes < BYTES && self.requests.len() < KEYS && self.database == key.database)
    }

    /// Takes a key along.
    pub fn add(&mut self, key: Outgoing<'_>, replace: bool) {
        let deadline = key.deadline.unwrap_or(0).to_string();
        let Past { idle, frequency } = key.past;
        let (idle, frequency) = (idle.map(|idle| idle.to_string()), frequency.map(|often| often.to_string()));
        let payload = dump(key.value);
        let mut words: Vec<&[u8]> = vec![b"RESTORE", key.name, deadline.as_bytes(), &payload, b"ABSTTL"];
        match (&idle, &frequency) {
            (Some(idle), _) => words.extend([&b"IDLETIME"[..], idle.as_bytes()]),
            (None, Some(frequency)) => words.extend([&b"FREQ"[..], frequency.as_bytes()]),
            (None, None) => {}
        }
        words.extend(replace.then_some(&b"REPLACE"[..]));
        let bytes = words.iter().collect::<OwnedArgs>().into_parts().0;
        self.bytes += bytes.len();
        self.database = key.database;
        self.requests.push(Request { slot: slot_of(key.name), name: key.name.to_vec(), bytes });
    }

    /// Sends all, until all are there.
    pub fn send(&mut self, nodes: &mut Nodes, tally: &mut Tally) -> Result<(), String> {
        self.bytes = 0;
        let since = Instant::now();
        let mut left = std::mem::take(&mut self.requests);
        loop {
            let mut why = String::new();
            left = self.try_once(left, nodes, tally, &mut why)?;
            if left.is_empty() {
                return Ok(());
            }
            if since.elapsed() > PATIENCE {
                return Err(format!("{} keys are not taken: {why}", left.len()));
            }
            std::thread::sleep(PAUSE);
            let _ = nodes.refresh(); // or what is known is tried again
        }
    }

    /// Sends each node its part, then reads all their answers. Gives what is to be sent again, and why.
    fn try_once(
        &self,
        requests: Vec<Request>,
        nodes: &mut Nodes,
        tally: &mut Tally,
        why: &mut String,
    ) -> Result<Vec<Request>, String> {
        let (mut parts, mut again) = (BTreeMap::<Address, Vec<Request>>::new(), Vec::new());
        for request in requests {
            match nodes.of(request.slot) {
                Some(address) => parts.entry(address.clone()).or_default().push(request),
                None => again.push(request),
            }
        }
        let sent: Vec<_> = parts
            .keys()
            .map(|address| (address.clone(), self.give(nodes, address, &parts[address])))
            .collect();
        for (address, sent) in sent {
            let requests = parts.remove(&address).unwrap_or_default();
            let mut lost = sent.err();
            for request in requests {
                let reply = match &lost {
                    None => nodes.node(&address).and_then(|node| node.reply()),
                    Some(why) => Err(why.clone()),
                };
                match reply {
                    Ok(OwnedFrame::SimpleString(_)) => tally.restored += 1,
                    Ok(OwnedFrame::Error(error)) if error.starts_with("BUSYKEY") => tally.kept += 1,
                    Ok(OwnedFrame::Error(error))
                        if AGAIN.contains(&error.split(' ').next().unwrap_or("")) =>
                    {
                        *why = printable(error.as_bytes());
                        again.push(request);
                    }
                    Ok(other) => {
                        let error =
                            if let OwnedFrame::Error(error) = &other { error } else { "an unknown reply" };
                        let error = printable(error.as_bytes());
                        return Err(format!("{address}: the key {}: {error}", request.name.escape_ascii()));
                    }
                    Err(error) => {
                        nodes.forget(&address);
                        *why = format!("{address}: {error}");
                        lost = Some(error);
                        again.push(request);
                    }
                }
            }
        }
        Ok(again)
    }

    fn give(&self, nodes: &mut Nodes, address: &Address, requests: &[Request]) -> Result<(), String> {
        let node = nodes.node(address)?;
        node.select(self.database)?;
        node.send(&requests.iter().flat_map(|request| &request.bytes).copied().collect::<Vec<u8>>())
    }
}
