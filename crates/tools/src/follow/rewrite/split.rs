//! One command as several: because its keys are in different shards, or because it is too long for one batch.
//!
//! A source passes a conditional write on only if its condition held, so the parts have none. They depend on the command alone, as
//! a restarted tool skips those that a shard has already. Only a RESTORE is sent again from its beginning.

use std::collections::BTreeMap;

use slotcast_base::time::Millis;
use slotcast_command::argument::is_word;
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::follow::rewrite::requests::Output;
use crate::follow::rewrite::value::{Header, WHOLE_BYTES, send_content, send_document, send_payload};
use crate::follow::shards::Placement;

/// A slice of a long command ends with the element that gives it so many bytes.
const SLICE_BYTES: usize = 256 << 10;
/// The most that the protocol adds to a word.
const FRAMING_BYTES: usize = 16;

/// Whether it should not go as one request.
pub fn is_long(args: Args<'_>) -> bool {
    encoded_bytes(args) > WHOLE_BYTES
}

fn encoded_bytes(args: Args<'_>) -> usize {
    args.iter().map(|word| word.len() + FRAMING_BYTES).sum()
}

/// Sends requests for each key by itself. `None`: the keys of this command depend on each other, and nothing was sent.
pub fn by_key(
    name: &str,
    args: Args<'_>,
    placement: Placement<'_>,
    out: &mut Output<'_>,
) -> Option<Result<(), String>> {
    let mut send = |words: &[&[u8]]| {
        out.shard = placement.of_key(words[1]);
        out.send(words)
    };
    let (first, end) = match name {
        "del" | "unlink" => return Some(args.from(1).iter().try_for_each(|key| send(&[b"DEL", key]))),
        "smove" => {
            let added = send(&[b"SADD", args.at(2), args.at(3)]);
            return Some(added.and_then(|()| send(&[b"SREM", args.at(1), args.at(3)])));
        }
        "json.mset" if args.len() % 3 == 1 => return Some(by_document(args, placement, out)),
        "set" | "setnx" => (1, 3),
        "mset" | "msetnx" => (1, args.len()),
        "msetex" => (2, usize::try_from(number(args.at(1))?).ok()?.checked_mul(2)?.checked_add(2)?),
        _ => return None,
    };
    let expiry = expiry(args.from(end)).filter(|_| end <= args.len() && (end - first).is_multiple_of(2))?;
    Some((first..end).step_by(2).try_for_each(|at| {
        let (key, value) = (args.at(at), args.at(at + 1));
        out.shard = placement.of_key(key);
        match expiry {
            Expiry::New(deadline) => {
                send_content(Header::new(key, deadline), &ValueRef::Bytes(value).into(), out)
            }
            // RENAME would lose the deadline, which is not known here.
            Expiry::Kept => out.send([b"SET", key, value, b"KEEPTTL"]),
        }
    }))
}

/// The writes of a JSON.MSET to one key stay together, because it checks all paths before it changes anything.
fn by_document(args: Args<'_>, placement: Placement<'_>, out: &mut Output<'_>) -> Result<(), String> {
    let mut requests = BTreeMap::new();
    for at in (1..args.len()).step_by(3) {
        requests.entry(args.at(at)).or_insert_with(|| vec![args.name()]).extend(args.from(at).to(3));
    }
    requests.into_iter().try_for_each(|(key, words)| {
        out.shard = placement.of_key(key);
        by_pieces(&words, out).unwrap_or_else(|| out.send_checked(&words))
    })
}

/// Sends a long document that is set at its root. `None`: this is another request, and nothing was sent.
fn by_pieces(words: &[&[u8]], out: &mut Output<'_>) -> Option<Result<(), String>> {
    match *words {
        [_, key, b"$" | b".", text] if text.len() > WHOLE_BYTES => {
            Some(send_document(key, &parse(text).ok()?, out))
        }
        _ => None,
    }
}

#[derive(Clone, Copy)]
enum Expiry {
    New(Option<Millis>),
    Kept,
}

/// Reads the options of SET or MSETEX. `None`: one of them is not expected from a source.
fn expiry(options: Args<'_>) -> Option<Expiry> {
    let (mut words, mut expiry) = (options.iter(), Expiry::New(None));
    while let Some(word) = words.next() {
        match &word.to_ascii_lowercase()[..] {
            b"pxat" => expiry = Expiry::New(Some(number(words.next()?)?)),
            b"exat" => expiry = Expiry::New(Some(number(words.next()?)?.checked_mul(1000)?)),
            b"keepttl" => expiry = Expiry::Kept,
            b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne" => _ = words.next()?,
            b"nx" | b"xx" | b"get" => {}
            _ => return None,
        }
    }
    Some(expiry)
}

fn number(word: &[u8]) -> Option<u64> {
    u64::try_from(parse_i64(word)?).ok()
}

/// Sends a long command on one key in slices. `None`: it has none, and nothing was sent.
pub fn by_length(name: &str, args: Args<'_>, out: &mut Output<'_>) -> Option<Result<(), String>> {
    let is_option =
        |word: &&[u8]| ["nx", "xx", "gt", "lt", "ch", "incr"].iter().any(|option| is_word(word, option));
    Some(match name {
        "restore" => {
            let deadline = Some(number(args.at(2))?).filter(|deadline| *deadline > 0);
            if deadline.is_some() && !args.from(4).iter().any(|word| is_word(word, "absttl")) {
                return None;
            }
            send_payload(Header::new(args.at(1), deadline), args.at(3), out)
        }
        "lpush" | "rpush" | "lpushx" | "rpushx" | "sadd" | "srem" | "hdel" | "zrem" | "pfadd" | "xdel" => {
            by_elements(args, 2, 1, out)
        }
        "bf.madd" => by_elements(args, 2, 1, out),
        "bf.insert" => {
            by_elements(args, 3 + args.from(2).iter().position(|word| is_word(word, "items"))?, 1, out)
        }
        "bf.loadchunk" if args.at(3).len() > SLICE_BYTES => {
            // The cursor names the end of a chunk.
            let mut cursor =
                number(args.at(2))?.checked_sub(args.at(3).len() as u64).filter(|start| *start > 0)?;
            args.at(3).chunks(SLICE_BYTES).try_for_each(|chunk| {
                cursor += chunk.len() as u64;
                out.send([args.name(), args.at(1), cursor.to_string().as_bytes(), chunk])
            })
        }
        "json.set" => by_pieces(&Vec::from_iter(args), out)?,
        "hset" | "hmset" => by_elements(args, 2, 2, out),
        "zadd" => by_elements(args, 2 + args.from(2).iter().take_while(is_option).count(), 2, out),
        _ => return None,
    })
}

/// Repeats the first `head` words in front of each slice of elements, which have `step` words each.
fn by_elements(args: Args<'_>, head: usize, step: usize, out: &mut Output<'_>) -> Result<(), String> {
    let (mut words, mut bytes) = (Vec::from_iter(args.to(head)), 0);
    for element in (head..args.len()).step_by(step).map(|at| args.from(at).to(step)) {
        if bytes >= SLICE_BYTES {
            out.send(&words)?;
            words.truncate(head);
            bytes = 0;
        }
        words.extend(element);
        bytes += encoded_bytes(element);
    }
    out.send(&words)
}
