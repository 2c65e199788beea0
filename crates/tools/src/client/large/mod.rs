//! Sends a value that is too large for one RESTORE, with ordinary commands that any slotcast, Redis or Valkey takes.
//!
//! The value grows under a temporary name and is renamed when it is complete, so no client sees a part of it. `staging` has each
//! batch of commands applied exactly once; this file, `document` and `stream` choose the commands.

pub mod document;
pub mod sink;
pub mod staging;
mod stream;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::payload::dump_zeros;
use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::hash::Hash;
use slotcast_keyspace::types::value::{Value, ValueRef};

use crate::client::failure::Failure;
use crate::client::large::sink::Sink;
use crate::client::large::staging::{Destination, Outcome, Staging};
use crate::client::nodes::Nodes;

/// A command ends with the element that gives it so many bytes or words.
const COMMAND_BYTES: usize = 64 << 10;
const COMMAND_WORDS: usize = 2048;

/// Gives a key this value. After a failure the key is as it was, or has all of the value.
pub fn send(nodes: &mut Nodes, to: Destination<'_>, content: &Content<'_>) -> Result<Outcome, Failure> {
    let mut staging = Staging::new(nodes, to);
    if !to.replace && staging.ask(&[b"EXISTS", to.name])? == OwnedFrame::Integer(1) {
        return Ok(Outcome::Kept);
    }
    let outcome = fill(&mut staging, content).and_then(|()| staging.commit());
    // A server that does not answer lets the temporary keys expire.
    if !matches!(outcome, Err(Failure::Passing(_))) {
        staging.clean_up();
    }
    outcome
}

/// Builds the value in a temporary key.
pub fn fill(staging: &mut dyn Sink, content: &Content<'_>) -> Result<(), Failure> {
    let ValueRef::Collection(last) = &content.last else { return fill_string(staging, content) };
    let length_command = match &**last {
        Value::Bytes(_) => return fill_string(staging, content),
        Value::Stream(last) => return stream::fill(staging, content, last),
        Value::Document(whole) => return document::fill(staging, whole.root()),
        Value::Filter(whole) => return fill_filter(staging, whole),
        Value::List(_) => "LLEN",
        Value::Set(_) => "SCARD",
        Value::SortedSet(_) => "ZCARD",
        Value::Hash(_) => staging.pin_hash().map(|()| "HLEN")?,
    };
    let mut may_shrink = false;
    content.each(|part| {
        let ValueRef::Collection(part) = part else { return Ok(()) };
        may_shrink |= part.is_dated();
        match &**part {
            Value::List(list) => add(staging, "RPUSH", list.iter().map(|element| [element])),
            Value::Set(set) => add(staging, "SADD", set.iter().map(|member| [member])),
            Value::SortedSet(set) => {
                let pairs =
                    set.iter().map(|(member, score)| [format!("{score:?}").into_bytes(), member.to_vec()]);
                add(staging, "ZADD", pairs)
            }
            Value::Hash(hash) => add_fields(staging, hash),
            Value::Bytes(_) | Value::Stream(_) | Value::Document(_) | Value::Filter(_) => Ok(()),
        }
    })?;
    if may_shrink { Ok(()) } else { staging.expect_length(length_command, content.elements()) }
}

/// The string has its whole length from the start. One that grew would keep spare memory, and stop at `proto-max-bulk-len`.
fn fill_string(staging: &mut dyn Sink, content: &Content<'_>) -> Result<(), Failure> {
    staging.begin_with(&dump_zeros(content.elements()))?;
    let mut offset = 0;
    content.each(|part| {
        let ValueRef::Bytes(part) = part else { return Ok(()) };
        for chunk in part.chunks(COMMAND_BYTES) {
            if chunk.iter().any(|byte| *byte != 0) {
                staging.push("SETRANGE", &[offset.to_string().as_bytes(), chunk])?;
            }
            offset += chunk.len();
        }
        Ok(())
    })
}

/// As BF.SCANDUMP would give it: the head, and then each chunk with 1 + the offset of its end.
fn fill_filter(staging: &mut dyn Sink, filter: &Filter) -> Result<(), Failure> {
    staging.push("BF.LOADCHUNK", &[b"1", &filter.head().encode()])?;
    let mut offset = 0;
    while let chunk @ [_, ..] = &filter.chunk(offset, COMMAND_BYTES)[..] {
        offset += chunk.len();
        if chunk.iter().any(|byte| *byte != 0) {
            staging.push("BF.LOADCHUNK", &[(offset + 1).to_string().as_bytes(), chunk])?;
        }
    }
    Ok(())
}

fn add_fields(staging: &mut dyn Sink, hash: &Hash) -> Result<(), Failure> {
    add(staging, "HSET", hash.iter(0).map(|(field, value)| [field, value]))?;
    let mut deadlines =
        hash.iter(0).filter_map(|(field, _)| Some((field, hash.deadline(&field)?.to_string())));
    deadlines
        .try_for_each(|(field, at)| staging.push("HPEXPIREAT", &[at.as_bytes(), b"FIELDS", b"1", &field]))
}

/// Spreads elements over as many commands as it takes.
fn add<T: AsRef<[u8]>, const N: usize>(
    staging: &mut dyn Sink,
    command: &str,
    elements: impl Iterator<Item = [T; N]>,
) -> Result<(), Failure> {
    let (mut elements, mut words, mut bytes) = (elements.peekable(), Vec::new(), 0);
    while let Some(element) = elements.next() {
        bytes += element.iter().map(|word| word.as_ref().len()).sum::<usize>();
        words.extend(element);
        if bytes >= COMMAND_BYTES || words.len() >= COMMAND_WORDS || elements.peek().is_none() {
            staging.push(command, &Vec::from_iter(words.iter().map(T::as_ref)))?;
            (words, bytes) = (Vec::new(), 0);
        }
    }
    Ok(())
}
