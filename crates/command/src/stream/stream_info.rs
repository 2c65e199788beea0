//! XINFO: what is known about a stream, its groups and their consumers.

use slotcast_base::codec::short_len;
use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::consumer_group::Group;
use slotcast_keyspace::types::producers::Producers;
use slotcast_keyspace::types::stream::{Marks, Stream};
use slotcast_keyspace::types::stream_block::Entry;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::Room;
use crate::spec::{Command, Find, KeySpec};
use crate::stream::stream_group::{bad_subcommand, no_group};
use crate::stream::{write_entries, write_entry, write_id};

const KEY: &[KeySpec] = &[KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: 0, step: 1 } }];

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::container(
    "xinfo",
    &[
        Command::read("stream", -3, stream).reads_logs().keys(KEY).docs(
            "stream",
            "5.0.0",
            "O(1)",
            "Returns information about a stream.",
        ),
        Command::read("groups", 3, groups).keys(KEY).docs(
            "stream",
            "5.0.0",
            "O(1)",
            "Returns a list of the consumer groups of a stream.",
        ),
        Command::read("consumers", 4, consumers).keys(KEY).tips(&["nondeterministic_output"]).docs(
            "stream",
            "5.0.0",
            "O(1)",
            "Returns a list of the consumers in a consumer group.",
        ),
    ],
)
.docs("stream", "5.0.0", "Depends on subcommand.", "A container for stream introspection commands.")];

/// Entries that XINFO STREAM FULL shows, unless COUNT says otherwise.
const SHOWN: usize = 10;

fn write_number(name: &str, n: u64, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.integer(n as i64);
}

fn write_named_id(name: &str, id: StreamId, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    write_id(id, reply);
}

fn write_known(name: &str, n: Option<u64>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    match n {
        Some(n) => reply.integer(n as i64),
        None => reply.null(),
    }
}

/// -1 stands for never.
fn write_time(name: &str, millis: Option<u64>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.integer(millis.map_or(-1, |millis| millis as i64));
}

/// Bytes of a block in [`logged_blocks`].
const LOGGED_BLOCK_BYTES: usize = 2048;

/// The blocks of a stream as scripts see them in log entries before version 5, whatever today's layout is. There a block has its
/// entries' ids and values as text, and their names unless those are the first entry's.
fn logged_blocks(stream: &Stream) -> u64 {
    let framed = |len: usize| short_len(len as u64) + len;
    let mut blocks = 0;
    let mut block: Option<(Entry<'_>, usize)> = None;
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        let values: usize = entry.fields().map(|(_, value)| value.len()).sum();
        let open = block.filter(|(_, bytes)| bytes + values <= LOGGED_BLOCK_BYTES);
        blocks += u64::from(open.is_none());
        let (first, bytes) = open.unwrap_or((entry, 0));
        let is_alike = entry.fields().map(|(name, _)| name).eq(first.fields().map(|(name, _)| name));
        let name_bytes = |name: &[u8]| if is_alike { 0 } else { framed(name.len()) };
        let fields = entry.fields().map(|(name, value)| name_bytes(name) + framed(value.len())).sum();
        let head = [entry.id.ms - first.id.ms, entry.id.seq, 2 * entry.fields().len() as u64];
        block = Some((first, bytes + head.into_iter().map(short_len).sum::<usize>() + framed(fields)));
    }
    blocks
}

/// XINFO STREAM key [FULL [COUNT n]]
fn stream(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = match args.len() {
        3 => None,
        4 if is_word(args.at(3), "full") => Some(SHOWN),
        6 if is_word(args.at(3), "full") && is_word(args.at(4), "count") => {
            let count = usize::try_from(integer(args.at(5))?).unwrap_or(SHOWN);
            Some(if count == 0 { usize::MAX } else { count })
        }
        _ => return Err(bad_subcommand("XINFO", args.at(1))),
    };
    let stream = keys.get::<Stream>(args.at(2))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let marks = stream.marks();
    // A client such as go-redis fails on a field that it does not know, so a stream has Redis 8's only if it uses what they tell of.
    let is_extended = if count.is_some() { stream.is_extended() } else { stream.producers().is_some() };
    reply.map(9 + usize::from(count.is_none()) + if is_extended { PRODUCER_FIELDS } else { 0 });
    write_number("length", stream.len() as u64, reply);
    let blocks =
        if keys.rules < version::XINFO_BLOCKS { logged_blocks(stream) } else { stream.blocks() as u64 };
    write_number("radix-tree-keys", blocks, reply);
    write_number("radix-tree-nodes", blocks + 1, reply);
    write_named_id("last-generated-id", marks.last, reply);
    write_named_id("max-deleted-entry-id", marks.deleted, reply);
    write_number("entries-added", marks.added, reply);
    write_named_id("recorded-first-entry-id", stream.first().map_or(StreamId::MIN, |entry| entry.id), reply);
    if is_extended {
        write_producers(stream.producers().unwrap_or(&Producers::default()), keys.now(), reply);
    }
    let Some(count) = count else {
        write_number("groups", stream.groups().len() as u64, reply);
        write_end("first-entry", stream.first(), reply);
        write_end("last-entry", stream.last(), reply);
        return Ok(());
    };
    reply.bulk(b"entries");
    write_entries(stream.range(StreamId::MIN, StreamId::MAX).take(count), &mut Room::default(), reply)?;
    reply.bulk(b"groups");
    reply.array(stream.groups().len());
    for group in stream.groups() {
        write_group(stream, group, count, keys.rules, is_extended, reply);
    }
    Ok(())
}

/// How many fields [`write_producers`] writes.
const PRODUCER_FIELDS: usize = 6;

fn write_producers(producers: &Producers, now: Millis, reply: &mut Reply<'_>) {
    let (pids, iids) = producers.tracked(now);
    write_number("idmp-duration", producers.retention().duration, reply);
    write_number("idmp-maxsize", producers.retention().size, reply);
    write_number("pids-tracked", pids as u64, reply);
    write_number("iids-tracked", iids as u64, reply);
    write_number("iids-added", producers.added, reply);
    write_number("iids-duplicates", producers.duplicates, reply);
}

fn write_end(name: &str, entry: Option<Entry<'_>>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    match entry {
        Some(entry) => write_entry(entry, reply),
        None => reply.null(),
    }
}

/// How many entries a group has before it, as far as that can be told.
fn lag(stream: &Stream, group: &Group, rules: u16) -> Option<u64> {
    let Marks { added, deleted, .. } = stream.marks();
    if rules >= version::GROUP_LAG && stream.first().is_none_or(|first| group.last.max(deleted) < first.id) {
        return Some(stream.len() as u64);
    }
    let read = group.read.filter(|_| !stream.has_gaps_from(group.last));
    let read = if added == 0 { Some(0) } else { read.or_else(|| stream.ordinal(group.last)) };
    read.map(|read| added.saturating_sub(read))
}

fn write_group(
    stream: &Stream,
    (name, group): (&[u8], &Group),
    count: usize,
    rules: u16,
    is_extended: bool,
    reply: &mut Reply<'_>,
) {
    reply.map(7 + usize::from(is_extended));
    reply.bulk(b"name");
    reply.bulk(name);
    write_named_id("last-delivered-id", group.last, reply);
    write_known("entries-read", group.read, reply);
    write_known("lag", lag(stream, group, rules), reply);
    write_number("pel-count", group.pending_len() as u64, reply);
    if is_extended {
        write_number("nacked-count", group.nacked_len() as u64, reply);
    }
    reply.bulk(b"pending");
    reply.array(group.pending_len().min(count));
    for (id, pending) in group.pending(StreamId::MIN, StreamId::MAX).take(count) {
        reply.array(4);
        write_id(id, reply);
        reply.bulk(pending.owner_name());
        reply.integer(pending.delivered as i64);
        reply.integer(pending.times as i64);
    }
    reply.bulk(b"consumers");
    reply.array(group.consumers_len());
    for (name, consumer) in group.consumers() {
        reply.map(4 + usize::from(rules >= version::CONSUMER_ACTIVE_TIME));
        reply.bulk(b"name");
        reply.bulk(name);
        write_number("seen-time", consumer.seen, reply);
        if rules >= version::CONSUMER_ACTIVE_TIME {
            write_time("active-time", consumer.active_at(), reply);
        }
        write_number("pel-count", consumer.len() as u64, reply);
        reply.bulk(b"pending");
        reply.array(consumer.len().min(count));
        for id in consumer.pending(StreamId::MIN).take(count) {
            let (delivered, times) =
                group.pending_at(id).map_or((0, 0), |pending| (pending.delivered, pending.times));
            reply.array(3);
            write_id(id, reply);
            reply.integer(delivered as i64);
            reply.integer(times as i64);
        }
    }
}

fn groups(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let stream = keys.get::<Stream>(args.at(2))?.ok_or(CommandError::NO_SUCH_KEY)?;
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        write_number("consumers", group.consumers_len() as u64, reply);
        write_number("pending", group.pending_len() as u64, reply);
        write_named_id("last-delivered-id", group.last, reply);
        write_known("entries-read", group.read, reply);
        write_known("lag", lag(stream, group, keys.rules), reply);
    }
    Ok(())
}

fn consumers(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let stream = keys.get::<Stream>(args.at(2))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let group = stream.group(args.at(3)).ok_or_else(|| no_group(args.at(3), args.at(2)))?;
    reply.array(group.consumers_len());
    for (name, consumer) in group.consumers() {
        reply.map(3 + usize::from(keys.rules >= version::CONSUMER_ACTIVE_TIME));
        reply.bulk(b"name");
        reply.bulk(name);
        write_number("pending", consumer.len() as u64, reply);
        write_number("idle", keys.now().saturating_sub(consumer.seen), reply);
        if keys.rules >= version::CONSUMER_ACTIVE_TIME {
            write_time("inactive", consumer.active_at().map(|at| keys.now().saturating_sub(at)), reply);
        }
    }
    Ok(())
}
