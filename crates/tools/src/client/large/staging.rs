//! A temporary key that takes batches of commands exactly once, and then replaces the real key.
//!
//! Each batch is a transaction that watches a second key, the counter, and sets it to the batch's number. After a lost reply the
//! counter tells whether the batch was applied, and a first attempt that arrives late fails its WATCH. Both keys are in the real
//! key's slot and expire, in case this process dies. Their names follow from the real key's, so a second run takes them over.

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::checksum::checksum;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_wire::args::encode;
use slotcast_wire::slot::slot_of;

use crate::client::connection::Connection;
use crate::client::dialect;
use crate::client::failure::{Failure, first_error};
use crate::client::large::sink::Sink;
use crate::client::nodes::Nodes;
use crate::client::reply::{bytes, elements};
use crate::client::server_error::ErrorKind;

/// A batch ends with the command that gives it so many bytes or commands, so that it holds its shard up only briefly.
const BATCH_BYTES: usize = 512 << 10;
const BATCH_COMMANDS: usize = 4096;
/// Milliseconds that the temporary keys outlive their last batch: longer than a batch is tried.
const LIFETIME: &[u8] = b"300000";
/// Bytes of the real name that a temporary one begins with, so that the same ACL patterns cover it.
const PREFIX_BYTES: usize = 128;
/// Failed WATCHes in a row after which a batch counts as failed. One on an absent key can fail for a delete in its slot.
const CONFLICTS: usize = 16;

/// When a key expires.
#[derive(Clone, Copy)]
pub enum Expiry {
    /// At this time.
    At(Millis),
    /// So long after it has arrived.
    After(Millis),
}

/// The key that is to have a value.
#[derive(Clone, Copy)]
pub struct Destination<'a> {
    /// The database it is in.
    pub database: u64,
    /// Its name.
    pub name: &'a [u8],
    /// `None`: never.
    pub expiry: Option<Expiry>,
    /// Whether a value that it has is replaced.
    pub replace: bool,
}

/// What has become of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has the value.
    Restored,
    /// It was there, and is as it was.
    Kept,
    /// The value, or all of its fields, expired on the way.
    Expired,
}

/// Encoded requests, and how many they are.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    count: usize,
}

impl Batch {
    fn add(&mut self, words: &[&[u8]]) {
        encode(words.iter(), &mut self.bytes);
        self.count += 1;
    }

    fn of(words: &[&[u8]]) -> Self {
        let mut batch = Self::default();
        batch.add(words);
        batch
    }

    /// Their replies, of which none is an error.
    fn ask(&self, node: &mut Connection) -> Result<Vec<OwnedFrame>, Failure> {
        node.send(&self.bytes).map_err(Failure::Passing)?;
        let mut replies = Vec::with_capacity(self.count);
        for at in 0..self.count {
            replies.push(node.reply().map_err(Failure::Passing)?);
            // At once: a protocol error is the last that a server says.
            first_error(&replies[at..])?;
        }
        Ok(replies)
    }
}

/// One value on its way.
pub(super) struct Staging<'a> {
    nodes: &'a mut Nodes,
    to: Destination<'a>,
    key: Vec<u8>,
    counter: Vec<u8>,
    /// Tells this transfer's counts from another's.
    token: String,
    /// Whether the key is a hash with the token as an extra field.
    is_pinned: bool,
    applied: u64,
    batch: Batch,
}

/// A name in the slot of `name`.
pub fn temporary_name(name: &[u8], role: &str) -> Vec<u8> {
    let suffix = format!(":slotcast-{role}:{:016x}:", checksum(name));
    let (stem, slot) = ([&name[..name.len().min(PREFIX_BYTES)], suffix.as_bytes()].concat(), slot_of(name));
    // A hash tag in the prefix is the name's own, and the first candidate fits.
    let mut candidates = (0u64..).map(|number| [&stem, number.to_string().as_bytes()].concat());
    candidates.find(|candidate| slot_of(candidate) == slot).unwrap_or_default()
}

impl<'a> Staging<'a> {
    pub fn new(nodes: &'a mut Nodes, to: Destination<'a>) -> Self {
        let (key, counter) = (temporary_name(to.name, "partial"), temporary_name(to.name, "progress"));
        let (token, mut batch) = (format!("{:032x}", rand::random::<u128>()), Batch::of(&[b"MULTI"]));
        batch.add(&[b"DEL", &key]);
        Self { nodes, to, key, counter, token, is_pinned: false, applied: 0, batch }
    }

    /// One request in the key's slot, which may be repeated.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<OwnedFrame, Failure> {
        let request = Batch::of(words);
        let mut replies =
            self.nodes.at_slot(self.to.database, slot_of(&self.key), |node| request.ask(node))?;
        Ok(replies.pop().unwrap_or(OwnedFrame::Null))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if self.batch.count == 1 { Ok(()) } else { first_error(elements(&self.apply()?)) }
    }

    /// Applies the batch once. Returns the reply of EXEC, which is null if it was lost.
    fn apply(&mut self) -> Result<OwnedFrame, Failure> {
        let [before, after] =
            [0, 1].map(|more| format!("{}:{}", self.token, self.applied + more).into_bytes());
        let mut batch = std::mem::replace(&mut self.batch, Batch::of(&[b"MULTI"]));
        batch.add(&[b"PEXPIRE", &self.key, LIFETIME]);
        batch.add(&[b"SET", &self.counter, &after, b"PX", LIFETIME]);
        batch.add(&[b"EXEC"]);
        let mut look = Batch::default();
        if self.is_pinned {
            look.add(&[b"WATCH", &self.counter]);
            look.add(&[b"HEXISTS", &self.key, self.token.as_bytes()]);
        } else {
            look.add(&[b"WATCH", &self.counter, &self.key]);
            look.add(&[b"EXISTS", &self.key]);
        }
        look.add(&[b"GET", &self.counter]);
        let is_first = self.applied == 0;
        self.applied += 1;
        self.nodes.at_slot(self.to.database, slot_of(&self.key), |node| {
            for _ in 0..CONFLICTS {
                let seen = look.ask(node)?;
                let (exists, count) = (seen[1] == OwnedFrame::Integer(1), bytes(&seen[2]));
                if count == after {
                    return Batch::of(&[b"UNWATCH"]).ask(node).map(|_| OwnedFrame::Null);
                }
                if !(is_first || exists && count == before) {
                    let why = "its first parts were evicted or removed, or another restore has taken it over";
                    return Err(Failure::Lasting(why.into()));
                }
                if let Some(replies @ OwnedFrame::Array(_)) = batch.ask(node)?.pop() {
                    return Ok(replies);
                }
            }
            Err(Failure::Passing("others keep changing its temporary keys".into()))
        })
    }

    /// Gives the value its expiry time and its name.
    pub fn commit(&mut self) -> Result<Outcome, Failure> {
        self.flush()?;
        let key = &self.key.clone();
        if self.is_pinned {
            self.batch.add(&[b"HDEL", key, self.token.as_bytes()]);
        }
        match self.to.expiry {
            None => self.batch.add(&[b"PERSIST", key]),
            Some(Expiry::At(time)) => self.batch.add(&[b"PEXPIREAT", key, time.to_string().as_bytes()]),
            Some(Expiry::After(time)) => self.batch.add(&[b"PEXPIRE", key, time.to_string().as_bytes()]),
        }
        self.batch.add(&[if self.to.replace { b"RENAME" } else { b"RENAMENX" }, key, self.to.name]);
        let reply = self.apply()?;
        match first_error(elements(&reply)) {
            Err(Failure::Lasting(why)) if why.kind == ErrorKind::NoSuchKey => return Ok(Outcome::Expired),
            checked => checked?,
        }
        let is_kept = match elements(&reply) {
            [.., renamed, _, _] => *renamed == OwnedFrame::Integer(0),
            _ => self.ask(&[b"EXISTS", key])? == OwnedFrame::Integer(1),
        };
        Ok(if is_kept { Outcome::Kept } else { Outcome::Restored })
    }

    /// Removes the temporary keys, unless another transfer has taken them over. If that fails, they expire.
    pub fn clean_up(mut self) {
        let (key, counter) = (self.key.clone(), self.counter.clone());
        let count = self.ask(&[b"GET", &counter]);
        if count
            .is_ok_and(|count| count == OwnedFrame::Null || bytes(&count).starts_with(self.token.as_bytes()))
        {
            let _ = self.ask(&[b"DEL", &key, &counter]);
        }
    }
}

impl Sink for Staging<'_> {
    fn push(&mut self, command: &str, arguments: &[&[u8]]) -> Result<(), Failure> {
        let name = command.split(' ').map(str::as_bytes);
        self.batch.add(&Vec::from_iter(name.chain([&self.key[..]]).chain(arguments.iter().copied())));
        if self.batch.bytes.len() >= BATCH_BYTES || self.batch.count >= BATCH_COMMANDS {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn dialect(&mut self) -> Result<Dialect, Failure> {
        dialect::ask(|words| self.ask(&words.map(str::as_bytes)))
    }

    fn begin_with(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.batch.add(&[b"RESTORE", &self.key, b"0", payload]);
        self.flush()
    }

    /// Creates the key as a hash with an extra field. Its own fields may expire at any time, which would fail a WATCH or remove
    /// the key. The extra one is missing only after an eviction.
    fn pin_hash(&mut self) -> Result<(), Failure> {
        self.is_pinned = true;
        self.push("HSET", &[self.token.clone().as_bytes(), b""])
    }

    fn expect_length(&mut self, command: &str, length: usize) -> Result<(), Failure> {
        self.flush()?;
        let expected = OwnedFrame::Integer(length as i64 + i64::from(self.is_pinned));
        match self.ask(&[command.as_bytes(), &self.key.clone()])? == expected {
            true => Ok(()),
            false => Err(Failure::lasting(format!("the server has not kept its {length} elements"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_name_is_in_the_slot_of_any_key() {
        let (late_tag, long_tag) = (format!("{:>200}", "{tag}"), format!("{{{:200}}}", "tag"));
        for name in ["", "plain", "a{tag}b", "{}", "{}{tag}", "open{", "}close", &late_tag, &long_tag] {
            let temporary = temporary_name(name.as_bytes(), "partial");
            assert_eq!(slot_of(&temporary), slot_of(name.as_bytes()), "{name}");
            assert!(temporary != name.as_bytes() && temporary.len() < 2 * PREFIX_BYTES);
        }
    }
}
