//! Streams: listpacks of entries, each under the id of its first, then the groups.
//!
//! A listpack begins with the fields of its first entry; entries with the same ones hold values only. Ids in it are
//! counted from the first.

use std::collections::BTreeMap;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_base::version;

use crate::rdb::listpack::{Element, Listpack, read_listpack};
use crate::rdb::source::{Source, put_length, put_string, read_array, read_length, read_string};
use crate::rdb::unfit::Unfit;
use crate::types::collection::Collection;
use crate::types::consumer_group::{Group, PLACEHOLDER};
use crate::types::producers::{Message, Producers, Retention};
use crate::types::stream::{Marks, Stream};
use crate::types::stream_block::Entry;

/// The type that Redis 7.0 writes.
pub const PLAIN_STREAM: u8 = 19;
/// The type that Redis 8.8 writes, with producers and nacked entries.
pub const EXTENDED_STREAM: u8 = 27;

/// Marks an entry that has been removed.
const DELETED: i64 = 1;
/// Marks an entry with the fields that stand in front.
const SAME_FIELDS: i64 = 2;
/// Entries and bytes of a listpack that is written, about, as in Redis (`stream-node-max-entries`, `-bytes`).
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;
/// What stands for "that can't be told".
const UNKNOWN: u64 = u64::MAX;

/// A stream of this type (each adds something to the one before).
pub fn read_stream(kind: u8, from: &mut Source<'_>) -> Result<Stream, Unfit> {
    let (mut stream, mut newest, mut is_whole) = (Stream::default(), None, true);
    for _ in 0..read_length(from)? {
        let len = stream.len();
        from.hand_over(&mut stream)?;
        is_whole &= stream.len() == len;
        let first = read_string(from)?;
        let first = id(first.as_slice().try_into().map_err(|_| Unfit::DAMAGED)?);
        let listpack = read_string(from)?;
        read_entries(&mut stream, &mut newest, first, &read_listpack(&listpack)?, from)?;
    }
    let added = read_length(from)?;
    let mut marks = Marks { last: read_id(from)?, added, deleted: StreamId::MIN };
    if kind > 15 {
        read_id(from)?; // the first there is
        marks.deleted = read_id(from)?;
        marks.added = read_length(from)?;
    }
    if newest > Some(marks.last) {
        return Err(Unfit::DAMAGED);
    }
    stream.set_marks(marks);
    for _ in 0..read_length(from)? {
        let name = read_string(from)?;
        let group = read_group(kind, is_whole.then_some(&stream), from)?;
        if !stream.add_group(&name, group) {
            return Err(Unfit::DAMAGED);
        }
    }
    if kind >= 26 && from.rules < version::EXTENDED_STREAMS {
        skip_producers(from)?;
    } else if kind >= 26 {
        let producers = read_producers(from)?;
        // Redis writes them for every stream, used or not.
        if producers.stored() > 0 || producers.added > 0 || producers.retention() != Retention::default() {
            stream.set_producers(producers);
        }
    }
    Ok(stream)
}

/// An id as it stands in 16 bytes.
pub fn id(bytes: [u8; 16]) -> StreamId {
    let id = u128::from_be_bytes(bytes);
    StreamId { ms: (id >> 64) as u64, seq: id as u64 }
}

fn read_id(from: &mut Source<'_>) -> Result<StreamId, Unfit> {
    Ok(StreamId { ms: read_length(from)?, seq: read_length(from)? })
}

/// The elements of a listpack, one after the other.
struct Rest<'a, 'b>(&'b [Element<'a>]);

impl<'a, 'b> Rest<'a, 'b> {
    fn take(&mut self, count: usize) -> Result<&'b [Element<'a>], Unfit> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Unfit::DAMAGED)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<i64, Unfit> {
        self.take(1)?[0].integer().ok_or(Unfit::DAMAGED)
    }

    fn count(&mut self) -> Result<usize, Unfit> {
        usize::try_from(self.number()?).map_err(|_| Unfit::DAMAGED)
    }
}

fn read_entries(
    stream: &mut Stream,
    newest: &mut Option<StreamId>,
    first: StreamId,
    elements: &[Element<'_>],
    from: &mut Source<'_>,
) -> Result<(), Unfit> {
    let mut rest = Rest(elements);
    rest.take(2)?; // how many are there, and how many were removed
    let count = rest.count()?;
    let names = rest.take(count)?;
    rest.take(1)?;
    while !rest.0.is_empty() {
        let (flags, ms, seq) = (rest.number()?, rest.number()?, rest.number()?);
        let id = StreamId { ms: first.ms.wrapping_add(ms as u64), seq: first.seq.wrapping_add(seq as u64) };
        let pairs: Vec<_> = if flags & SAME_FIELDS != 0 {
            names.iter().zip(rest.take(count)?).collect()
        } else {
            let count = rest.count()?.checked_mul(2).ok_or(Unfit::DAMAGED)?;
            rest.take(count)?.as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1])).collect()
        };
        rest.take(1)?; // how many elements it had
        if flags & DELETED != 0 {
            continue;
        }
        if newest.replace(id) >= Some(id) {
            return Err(Unfit::DAMAGED);
        }
        let fields: Vec<_> = pairs.iter().map(|(name, value)| (name.text(), value.text())).collect();
        // The names stand there once, and belong to each entry.
        from.unfold(fields.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum())?;
        stream.append(id, fields.iter().map(|(name, value)| (&**name, &**value)));
    }
    Ok(())
}

/// `stream`: none if it is read in parts.
fn read_group(kind: u8, stream: Option<&Stream>, from: &mut Source<'_>) -> Result<Group, Unfit> {
    let last = read_id(from)?;
    let read = if kind > 15 {
        Some(read_length(from)?).filter(|read| *read != UNKNOWN)
    } else {
        stream.and_then(|stream| stream.ordinal(last))
    };
    let mut group = Group::new(last, read);
    let mut pending = BTreeMap::<StreamId, (Millis, u64)>::new();
    for _ in 0..read_length(from)? {
        let id = id(read_array(from)?);
        pending.insert(id, (Millis::from_le_bytes(read_array(from)?), read_length(from)?));
    }
    for _ in 0..read_length(from)? {
        let name = read_string(from)?;
        group.join(&name, Millis::from_le_bytes(read_array(from)?));
        if kind > 19 {
            read_array::<8>(from)?; // when it got something last
        }
        for _ in 0..read_length(from)? {
            let id = id(read_array(from)?);
            let (delivered, times) = pending.remove(&id).ok_or(Unfit::DAMAGED)?;
            group.assign(id, &name, delivered, times);
        }
    }
    if kind >= EXTENDED_STREAM {
        for _ in 0..read_length(from)? {
            let id = id(read_array(from)?);
            let (delivered, times) = pending.remove(&id).ok_or(Unfit::DAMAGED)?;
            if from.rules >= version::EXTENDED_STREAMS {
                group.nack(id, times);
            } else {
                group.join(PLACEHOLDER, delivered);
                group.assign(id, PLACEHOLDER, delivered, times);
            }
        }
    }
    Ok(group)
}

/// The retention, each producer's iids, and two counters.
pub fn read_producers(from: &mut Source<'_>) -> Result<Producers, Unfit> {
    let retention = Retention::new(read_length(from)?, read_length(from)?).ok_or(Unfit::DAMAGED)?;
    let mut producers = Producers::new(retention);
    for _ in 0..read_length(from)? {
        let producer = read_string(from)?;
        for _ in 0..read_length(from)? {
            producers.insert(Message {
                producer: &producer,
                iid: &read_string(from)?,
                entry: read_id(from)?,
            });
        }
    }
    producers.added = read_length(from)?;
    producers.duplicates = read_length(from)?;
    Ok(producers)
}

/// Appends what [`read_producers`] reads.
pub fn put_producers(out: &mut Vec<u8>, producers: &Producers) {
    put_length(out, producers.retention().duration);
    put_length(out, producers.retention().size);
    put_length(out, producers.iter().count() as u64);
    for (name, producer) in producers.iter() {
        put_string(out, name);
        put_length(out, producer.iids().count() as u64);
        for (iid, entry) in producer.iids() {
            put_string(out, iid);
            put_id(out, entry);
        }
    }
    put_length(out, producers.added);
    put_length(out, producers.duplicates);
}

/// A RESTORE in a log entry before version 7 neither checks nor keeps the producers.
fn skip_producers(from: &mut Source<'_>) -> Result<(), Unfit> {
    let _ = (read_length(from)?, read_length(from)?);
    for _ in 0..read_length(from)? {
        read_string(from)?;
        for _ in 0..read_length(from)? {
            read_string(from)?;
            read_id(from)?;
        }
    }
    let _ = (read_length(from)?, read_length(from)?);
    Ok(())
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn put_raw_id(out: &mut Vec<u8>, id: StreamId) {
    out.extend_from_slice(&id.ms.to_be_bytes());
    out.extend_from_slice(&id.seq.to_be_bytes());
}

/// Appends a stream as a [`PLAIN_STREAM`] or an [`EXTENDED_STREAM`].
pub fn put_stream(out: &mut Vec<u8>, stream: &Stream, kind: u8) {
    let mut nodes = Vec::new();
    let mut entries = stream.range(StreamId::MIN, StreamId::MAX).peekable();
    let mut count = 0;
    while let Some(first) = entries.peek().map(|entry| entry.id) {
        put_raw_id_string(&mut nodes, first);
        put_string(&mut nodes, &node(next_entries(&mut entries)));
        count += 1;
    }
    put_length(out, count);
    out.append(&mut nodes);
    put_marks_and_groups(out, stream, kind);
    if kind == EXTENDED_STREAM {
        put_producers(out, stream.producers().unwrap_or(&Producers::default()));
    }
}

/// Appends a stream from a block on, until `out` has `until` bytes; with which block to go on, if with any.
///
/// Each block becomes one listpack, because their number stands in front. So the bytes differ between replicas, unlike DUMP's.
pub fn put_stream_slice(out: &mut Vec<u8>, stream: &Stream, first: usize, until: usize) -> Option<usize> {
    if first == 0 {
        put_length(out, stream.blocks() as u64);
    }
    for (next, block) in (first + 1..).zip(stream.blocks_from(first)) {
        let entries: Vec<_> = block.collect();
        put_raw_id_string(out, entries.first().map_or(StreamId::MIN, |entry| entry.id));
        put_string(out, &node(entries));
        if out.len() >= until {
            return Some(next);
        }
    }
    put_marks_and_groups(out, stream, PLAIN_STREAM);
    None
}

fn put_marks_and_groups(out: &mut Vec<u8>, stream: &Stream, kind: u8) {
    let Marks { last, added, deleted } = stream.marks();
    put_length(out, stream.len() as u64);
    put_id(out, last);
    put_id(out, stream.first().map_or(StreamId::MIN, |first| first.id));
    put_id(out, deleted);
    put_length(out, added);
    put_length(out, stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        if kind == EXTENDED_STREAM {
            put_group(out, name, group, kind);
            put_nacked(out, group);
        } else {
            put_group(out, name, &group.with_placeholder(), kind);
        }
    }
}

fn put_raw_id_string(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, 16);
    put_raw_id(out, id);
}

/// The entries of the next listpack.
fn next_entries<'a>(entries: &mut impl Iterator<Item = Entry<'a>>) -> Vec<Entry<'a>> {
    let (mut body, mut size) = (Vec::new(), 0);
    while size < NODE_BYTES && body.len() < NODE_ENTRIES {
        let Some(entry) = entries.next() else { break };
        size += entry.fields().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        body.push(entry);
    }
    body
}

/// A listpack of these entries; there is one.
fn node(body: Vec<Entry<'_>>) -> Vec<u8> {
    let mut listpack = Listpack::default();
    let Some(first) = body.first().copied() else { return listpack.finish() };
    listpack.push_integer(body.len() as i64);
    listpack.push_integer(0);
    listpack.push_integer(first.fields().len() as i64);
    first.fields().for_each(|(name, _)| listpack.push_text(name));
    listpack.push_integer(0);
    for entry in body {
        let fields = entry.fields().len();
        let same = entry.fields().map(|(name, _)| name).eq(first.fields().map(|(name, _)| name));
        listpack.push_integer(if same { SAME_FIELDS } else { 0 });
        listpack.push_integer(entry.id.ms.wrapping_sub(first.id.ms) as i64);
        listpack.push_integer(entry.id.seq.wrapping_sub(first.id.seq) as i64);
        if !same {
            listpack.push_integer(fields as i64);
        }
        for (name, value) in entry.fields() {
            if !same {
                listpack.push_text(name);
            }
            listpack.push_text(&value);
        }
        listpack.push_integer(if same { fields + 3 } else { 2 * fields + 4 } as i64);
    }
    listpack.finish()
}

fn put_group(out: &mut Vec<u8>, name: &[u8], group: &Group, kind: u8) {
    put_string(out, name);
    put_id(out, group.last);
    put_length(out, group.read.unwrap_or(UNKNOWN));
    put_length(out, group.pending_len() as u64);
    for (id, pending) in group.pending(StreamId::MIN, StreamId::MAX) {
        put_raw_id(out, id);
        out.extend_from_slice(&pending.delivered.to_le_bytes());
        put_length(out, pending.times);
    }
    put_length(out, group.consumers_len() as u64);
    for (name, consumer) in group.consumers() {
        put_string(out, name);
        out.extend_from_slice(&consumer.seen.to_le_bytes());
        if kind == EXTENDED_STREAM {
            out.extend_from_slice(&consumer.active_at().unwrap_or(UNKNOWN).to_le_bytes());
        }
        put_length(out, consumer.len() as u64);
        consumer.pending(StreamId::MIN).for_each(|id| put_raw_id(out, id));
    }
}

/// Appends the ids of a group's nacked entries, in their order.
pub fn put_nacked(out: &mut Vec<u8>, group: &Group) {
    put_length(out, group.nacked_len() as u64);
    for (id, _) in group.nacked() {
        put_raw_id(out, id);
    }
}
