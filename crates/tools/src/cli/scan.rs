//! Writes an RDB file of a server that sends none, by SCAN and DUMP: an earlier release, or one that does not allow SYNC.
//!
//! Each key is read with its deadline in one transaction, if the server has memory for one; different keys are from different moments.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io::{BufWriter, Write};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::time::Clock;
use slotcast_base::version::NEWEST;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::rdb::checksum::Sum;
use slotcast_keyspace::rdb::file::{LAST, put_database, put_head, put_record};
use slotcast_keyspace::rdb::payload::{put_library, restore, restore_libraries};
use slotcast_keyspace::types::value::Value;
use slotcast_wire::args::encode;
use tracing::warn;

use crate::cli::status::databases;
use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::Failure;
use crate::client::memory::Memory;
use crate::client::nodes::Nodes;
use crate::client::reading::{MEMORY_REPORT, no_touch_refusal, reply_budget, touch_warning};
use crate::client::reply::{bytes, elements};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::import::progress;

/// Keys that SCAN is asked for at a time.
const PAGE: &[u8] = b"256";
/// Keys whose values are asked for at a time, at most. They wait in the server's output buffer until they are read.
const PIPELINE: usize = 32;

struct Output {
    file: BufWriter<File>,
    sum: Sum,
}

impl Output {
    fn put(&mut self, fill: impl FnOnce(&mut Vec<u8>)) -> Result<(), String> {
        let mut bytes = Vec::new();
        fill(&mut bytes);
        self.sum.add(&bytes);
        self.file.write_all(&bytes).map_err(unwritten)
    }
}

fn unwritten(error: std::io::Error) -> String {
    format!("its backup cannot be written: {error}")
}

/// Writes all databases and the functions.
pub fn fetch(nodes: &Nodes, file: File) -> Result<(), String> {
    let node = &mut Connection::open(nodes.entry(), &nodes.target, PATIENCE)?;
    let report = node.attempt(&MEMORY_REPORT).unwrap_or(OwnedFrame::Null);
    match no_touch_refusal(nodes).map(|refusal| touch_warning("the server", &report, &refusal)) {
        None => node.avoid_touching()?,
        Some(Some(warning)) => warn!("{warning}"),
        Some(None) => {}
    }
    // MEMORY USAGE is tried on a connection of its own, since a proxy may hang up on it.
    let is_sized = Memory::of(&report).limit.is_some() && nodes.command(&["MEMORY", "USAGE", "key"]).is_ok();
    let budget = is_sized.then(|| reply_budget(&report));
    let mut output = Output { file: BufWriter::new(file), sum: Sum::default() };
    output.put(|out| put_head(out, Clock::System.machine()))?;
    let libraries = restore_libraries(bytes(&node.command(&["FUNCTION", "DUMP"])?), NEWEST);
    let libraries = libraries.map_err(|_| "its functions cannot be read")?;
    output.put(|out| libraries.iter().for_each(|text| put_library(text, out)))?;
    let counted = databases(bytes(&node.command(&["INFO", "keyspace"])?));
    let bar = progress::keys("fetching", counted.iter().map(|(_, keys)| keys).sum());
    // A node without a replica may count no keys, so every database is scanned.
    let numbers =
        BTreeSet::from_iter((0..selectable(node)?).chain(counted.iter().map(|(number, _)| *number)));
    for number in numbers {
        node.select(number)?;
        // An empty database is left out: a server with fewer would refuse the file.
        let mut is_named = false;
        // SCAN may return a key twice, which a file must not have.
        let (mut cursor, mut seen) = (b"0".to_vec(), HashSet::new());
        loop {
            let reply = node.command(&[&b"SCAN"[..], &cursor, b"COUNT", PAGE])?;
            let [next, page] = elements(&reply) else { return Err("its reply to SCAN is not known".into()) };
            let keys: Vec<&[u8]> =
                elements(page).iter().map(bytes).filter(|key| seen.insert(key.to_vec())).collect();
            if !keys.is_empty() && !std::mem::replace(&mut is_named, true) {
                output.put(|out| put_database(out, number, 0, 0))?;
            }
            for keys in keys.chunks(PIPELINE) {
                copy_within(budget, node, keys, &mut output)?;
            }
            bar.inc(keys.len() as u64);
            cursor = bytes(next).to_vec();
            if cursor == b"0" {
                break;
            }
        }
    }
    output.put(|out| out.extend(LAST))?;
    let sum = output.sum.get().to_le_bytes();
    output.file.write_all(&sum).and_then(|()| output.file.flush()).map_err(unwritten)
}

/// How many databases SELECT takes, up to the most that slotcast has.
fn selectable(node: &mut Connection) -> Result<u64, String> {
    for number in 1..MAX_DATABASES as u64 {
        match node.select(number) {
            Ok(()) => {}
            Err(Failure::Passing(why)) => return Err(why.into()),
            Err(Failure::Lasting(why)) => {
                if why.kind == ErrorKind::NoPermission {
                    warn!("databases that INFO does not list are left out: {why}");
                }
                return Ok(number);
            }
        }
    }
    Ok(MAX_DATABASES as u64)
}

/// Ends each pipeline with the value that uses up the budget for replies, if there is one.
fn copy_within(
    budget: Option<usize>,
    node: &mut Connection,
    keys: &[&[u8]],
    output: &mut Output,
) -> Result<(), String> {
    let Some(budget) = budget else { return copy(node, keys, output) };
    let mut requests = Vec::new();
    for key in keys {
        encode([&b"MEMORY"[..], b"USAGE", key].iter(), &mut requests);
    }
    node.send(&requests)?;
    let sizes = keys.iter().map(|_| node.reply()).collect::<Result<Vec<_>, _>>()?;
    let mut first = 0;
    let mut room = budget;
    for (at, size) in sizes.iter().enumerate() {
        if let OwnedFrame::Integer(size @ 0..) = size {
            room = room.saturating_sub(*size as usize);
        }
        if room == 0 {
            copy(node, &keys[first..=at], output)?;
            first = at + 1;
            room = budget;
        }
    }
    copy(node, &keys[first..], output)
}

/// The reply to the EXEC of one key's transaction, or the first error in it.
fn transaction_reply(node: &mut Connection) -> Result<OwnedFrame, ServerError> {
    let queued = [node.reply()?, node.reply()?, node.reply()?];
    let executed = node.reply()?;
    Ok(queued.into_iter().find(|reply| matches!(reply, OwnedFrame::Error(_))).unwrap_or(executed))
}

fn copy(node: &mut Connection, keys: &[&[u8]], output: &mut Output) -> Result<(), String> {
    let mut requests = Vec::new();
    for key in keys {
        let transaction: [&[&[u8]]; 4] = [&[b"MULTI"], &[b"DUMP", key], &[b"PEXPIRETIME", key], &[b"EXEC"]];
        for words in transaction {
            encode(words.iter(), &mut requests);
        }
    }
    node.send(&requests)?;
    let mut refused_as_full = Vec::new();
    for key in keys {
        let reply = transaction_reply(node)?;
        match ServerError::of(&reply) {
            Some(why) if why.kind == ErrorKind::OutOfMemory => refused_as_full.push(*key),
            Some(why) => return Err(format!("the key {}: {why}", key.escape_ascii())),
            None => put_key(key, elements(&reply), output)?,
        }
    }
    // A Redis that refuses writes for lack of memory refuses all transactions too.
    for key in refused_as_full {
        let replies = [node.command(&[&b"DUMP"[..], key])?, node.command(&[&b"PEXPIRETIME"[..], key])?];
        put_key(key, &replies, output)?;
    }
    Ok(())
}

/// Writes a key from the replies to its DUMP and PEXPIRETIME.
fn put_key(key: &[u8], replies: &[OwnedFrame], output: &mut Output) -> Result<(), String> {
    let refused = |why: &str| format!("the key {}: {why}", key.escape_ascii());
    if let Some(why) = replies.iter().find_map(ServerError::of) {
        return Err(refused(&why.to_string()));
    }
    let (payload, deadline) = match replies {
        // It has gone since SCAN.
        [OwnedFrame::Null, _] | [_, OwnedFrame::Integer(-2)] => return Ok(()),
        [OwnedFrame::BulkString(payload), OwnedFrame::Integer(at)] => (payload, u64::try_from(*at).ok()),
        _ => return Err(refused("the reply is not known")),
    };
    let record = match restore(payload, NEWEST).map_err(|_| refused("its value cannot be read"))? {
        Value::Bytes(value) => Record::inline(key, &value, deadline),
        value => Record::of(key, value, deadline),
    };
    output.put(|out| put_record(&record, out))
}
