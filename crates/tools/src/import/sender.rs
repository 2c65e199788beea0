//! Sends keys: small ones by RESTORE in rounds, [large] ones in parts.

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::rdb::payload::is_of_module;
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_wire::slot::slot_of;

use crate::client::dialect;
use crate::client::failure::Failure;
use crate::client::large;
use crate::client::large::staging::{Destination, Expiry, Outcome};
use crate::client::nodes::Nodes;
use crate::client::reply::{bytes, setting};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::import::checked::Outgoing;
use crate::import::round::{Request, Round};
use crate::import::tally::{Present, Tally};

/// Bytes of a value that goes in one RESTORE; a larger one would hold its shard up.
const WHOLE_BYTES: u64 = 8 << 20;
/// What `proto-max-bulk-len` is at least and at most, for a server that does not tell.
const LOWEST_LIMIT: u64 = 1 << 20;
const HIGHEST_LIMIT: u64 = 2 << 30;
/// Refused keys that end an import: by then the fault is the server's, not a key's.
const MAX_REFUSALS: usize = 10;

/// The keys of one import.
pub struct Sender<'a> {
    nodes: &'a mut Nodes,
    replace: bool,
    dialect: Dialect,
    /// The lowest `proto-max-bulk-len` of the masters, if all tell theirs.
    limit: Option<u64>,
    round: Round<usize>,
    /// What the servers have answered so far.
    pub tally: Tally,
    /// The keys that they have taken, or had already.
    pub present: Present,
    /// A sentence on each key that they have refused.
    pub refusals: Vec<String>,
}

impl<'a> Sender<'a> {
    /// Asks the servers what they take.
    pub fn new(nodes: &'a mut Nodes, replace: bool) -> Self {
        let dialect =
            nodes.command(&["INFO", "server"]).map_or(Dialect::Redis, |reply| dialect::of_server(&reply));
        let limits = nodes.masters().into_iter().map(|master| {
            setting(&nodes.command_at(&master, &["CONFIG", "GET", "proto-max-bulk-len"]).ok()?)
        });
        Self {
            limit: limits.min().flatten(),
            nodes,
            replace,
            dialect,
            round: Round::default(),
            tally: Tally::default(),
            present: Present::default(),
            refusals: Vec::new(),
        }
    }

    /// Sends the key at a position of the files, now or with a later one.
    pub fn send(&mut self, position: usize, key: &Outgoing<'_>) -> Result<(), String> {
        let most = self.limit.unwrap_or(LOWEST_LIMIT).min(WHOLE_BYTES);
        if key.content.is_in_memory() && key.content.size() <= most {
            let payload = key.content.dump(self.dialect).map_err(Failure::from)?;
            if payload.len() as u64 <= most {
                return self.send_whole(position, key, &payload);
            }
        }
        let (database, name) = (key.database, key.name);
        let to = Destination { database, name, expiry: key.deadline.map(Expiry::At), replace: self.replace };
        match large::send(self.nodes, to, &key.content) {
            Ok(outcome) => self.count(position, outcome),
            Err(Failure::Passing(why)) => return Err(format!("the key {}: {why}", name.escape_ascii())),
            // One RESTORE needs no further rights, and no room beside the value that it replaces.
            Err(Failure::Lasting(why)) => match self.payload_within_limit(key) {
                Some(payload) => self.send_instead(position, key, &payload, &why)?,
                None => self.refuse(name, &why.with_missing_module().to_string())?,
            },
        }
        Ok(())
    }

    fn payload_within_limit(&self, key: &Outgoing<'_>) -> Option<Vec<u8>> {
        let limit = self.limit.unwrap_or(HIGHEST_LIMIT);
        let may_fit = key.content.is_in_memory() || key.content.size() <= limit;
        may_fit.then(|| key.content.dump(self.dialect).ok())?.filter(|payload| payload.len() as u64 <= limit)
    }

    /// Sends a value whole whose parts were refused, so that a further refusal names both reasons.
    fn send_instead(
        &mut self,
        position: usize,
        key: &Outgoing<'_>,
        payload: &[u8],
        why: &ServerError,
    ) -> Result<(), String> {
        self.flush()?;
        let before = self.refusals.len();
        self.send_whole(position, key, payload)?;
        self.flush()?;
        if let Some(refusal) = self.refusals.get_mut(before) {
            refusal.push_str(&format!("; in parts: {why}"));
        }
        Ok(())
    }

    fn send_whole(&mut self, position: usize, key: &Outgoing<'_>, payload: &[u8]) -> Result<(), String> {
        let deadline = key.deadline.unwrap_or(0).to_string();
        let Past { idle, frequency } = key.past;
        let (idle, frequency) = (idle.map(|idle| idle.to_string()), frequency.map(|often| often.to_string()));
        let mut words: Vec<&[u8]> = vec![b"RESTORE", key.name, deadline.as_bytes(), payload, b"ABSTTL"];
        match (&idle, &frequency) {
            (Some(idle), _) => words.extend([&b"IDLETIME"[..], idle.as_bytes()]),
            (None, Some(frequency)) => words.extend([&b"FREQ"[..], frequency.as_bytes()]),
            (None, None) => {}
        }
        words.extend(self.replace.then_some(&b"REPLACE"[..]));
        self.round.add(key.database, &words, position);
        if self.round.is_full() { self.flush() } else { Ok(()) }
    }

    /// Sends the keys that wait.
    pub fn flush(&mut self) -> Result<(), String> {
        for (request, reply) in self.round.send(self.nodes)? {
            let name = request.words.as_args().at(1);
            match ServerError::of(&reply) {
                None if matches!(reply, OwnedFrame::SimpleString(_)) => {
                    self.count(request.tag, Outcome::Restored)
                }
                Some(error) if error.kind == ErrorKind::Exists => {
                    let is_ours = request.is_repeat && self.has_arrived(&request)?;
                    self.count(request.tag, if is_ours { Outcome::Restored } else { Outcome::Kept });
                }
                Some(error) if is_of_module(request.words.as_args().at(3)) => {
                    self.refuse(name, &error.with_missing_module().to_string())?;
                }
                Some(error) => self.refuse(name, &error.to_string())?,
                None => self.refuse(name, "an unknown reply")?,
            }
        }
        Ok(())
    }

    /// Whether a key has the value of this RESTORE, whose first reply was lost.
    fn has_arrived(&mut self, request: &Request<usize>) -> Result<bool, String> {
        let words = request.words.as_args();
        let dumped = self.nodes.at_slot(request.database, slot_of(words.at(1)), |node| {
            node.attempt(&[&b"DUMP"[..], words.at(1)])
        });
        match dumped {
            Err(Failure::Passing(why)) => Err(why.into()),
            dumped => Ok(dumped.is_ok_and(|payload| bytes(&payload) == words.at(3))),
        }
    }

    fn count(&mut self, position: usize, outcome: Outcome) {
        match outcome {
            Outcome::Restored => {
                self.tally.restored += 1;
                self.present.restored.insert(position);
            }
            Outcome::Kept => {
                self.tally.kept += 1;
                self.present.kept.insert(position);
            }
            Outcome::Expired => self.tally.expired += 1,
        }
    }

    fn refuse(&mut self, name: &[u8], why: &str) -> Result<(), String> {
        let refusal = format!("the key {}: {why}", name.escape_ascii());
        if self.refusals.len() + 1 == MAX_REFUSALS {
            return Err(format!("stopped after {MAX_REFUSALS} refused keys; the last was {refusal}"));
        }
        self.refusals.push(refusal);
        Ok(())
    }
}
