//! The commands that build a large stream.
//!
//! It begins as a RESTORE of its groups and producers without entries, which keeps every time and count. A group that is too large for
//! that is built with XCLAIM and XNACK, and only its consumers' idle times begin anew. Too many iids go by XIDMPRECORD.

use slotcast_base::id::StreamId;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::rdb::payload::dump_in;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::consumer_group::{Group, PLACEHOLDER, Pending};
use slotcast_keyspace::types::producers::Message;
use slotcast_keyspace::types::stream::{Marks, Stream};
use slotcast_keyspace::types::value::{Typed, Value, ValueRef};

use crate::client::failure::Failure;
use crate::client::large::sink::Sink;

/// Memory of the groups and producers in that RESTORE. Their payload is shorter, and so fits the lowest `proto-max-bulk-len`.
const RESTORED_BYTES: usize = 1000 << 10;

/// What refers to an entry, and can be sent only while the entry exists.
enum Reference<'a> {
    Pending { id: StreamId, group: &'a [u8], pending: &'a Pending },
    Message(Message<'a>),
}

impl Reference<'_> {
    fn id(&self) -> StreamId {
        match self {
            Self::Pending { id, .. } => *id,
            Self::Message(message) => message.entry,
        }
    }
}

/// What did not fit into the RESTORE.
#[derive(Default)]
struct Rest<'a> {
    groups: Vec<(&'a [u8], &'a Group)>,
    /// By id.
    references: Vec<Reference<'a>>,
}

/// `last`: the part with the marks, the groups and the producers.
pub(super) fn fill(staging: &mut dyn Sink, content: &Content<'_>, last: &Stream) -> Result<(), Failure> {
    let dialect = if last.is_extended() { staging.dialect()? } else { Dialect::Redis };
    let rest = begin(staging, last, dialect)?;
    add_entries(staging, content, &rest.references)?;
    if dialect.has_extended_streams() {
        for (name, group) in rest.groups {
            nack(staging, name, group)?;
        }
    }
    // XSETID refuses marks that contradict each other, which a file may have.
    let Marks { last, added, deleted } = last.marks();
    let added = added.max(content.elements() as u64);
    let words = format!("{last} ENTRIESADDED {added} MAXDELETEDID {}", deleted.min(last));
    staging.push("XSETID", &Vec::from_iter(words.split(' ').map(str::as_bytes)))?;
    staging.expect_length("XLEN", content.elements())
}

/// Creates the stream with its groups.
fn begin<'a>(staging: &mut dyn Sink, stream: &'a Stream, dialect: Dialect) -> Result<Rest<'a>, Failure> {
    let mut empty = Stream::default();
    let mut rest = Rest::default();
    // Redis lets no group have read more entries than were added.
    empty.set_marks(Marks { added: stream.marks().added, ..Marks::default() });
    for (name, group) in stream.groups() {
        if empty.memory() + name.len() + group.memory() <= RESTORED_BYTES {
            empty.add_group(name, group.clone());
        } else {
            rest.groups.push((name, group));
        }
    }
    match stream.producers() {
        Some(producers) if empty.memory() + producers.memory() <= RESTORED_BYTES => {
            empty.set_producers(producers.clone())
        }
        Some(producers) if dialect.has_extended_streams() => {
            let mut counters = producers.emptied(producers.retention());
            // Each XIDMPRECORD counts again.
            counters.added = counters.added.saturating_sub(producers.stored() as u64);
            empty.set_producers(counters);
            rest.references.extend(producers.messages().map(Reference::Message));
        }
        _ => {}
    }
    staging.begin_with(&dump_in(dialect, &empty.into_value().as_ref()))?;
    for &(name, group) in &rest.groups {
        create_group(staging, name, group)?;
        let pending = group.pending(StreamId::MIN, StreamId::MAX);
        rest.references.extend(pending.map(|(id, pending)| Reference::Pending { id, group: name, pending }));
    }
    rest.references.sort_by_key(Reference::id);
    Ok(rest)
}

fn create_group(staging: &mut dyn Sink, name: &[u8], group: &Group) -> Result<(), Failure> {
    let (last, read) = (group.last.to_string(), group.read.map_or("-1".into(), |read| read.to_string()));
    staging.push("XGROUP CREATE", &[name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()])?;
    group.consumers().try_for_each(|(consumer, _)| staging.push("XGROUP CREATECONSUMER", &[name, consumer]))
}

fn add_entries(
    staging: &mut dyn Sink,
    content: &Content<'_>,
    references: &[Reference<'_>],
) -> Result<(), Failure> {
    let mut by_entry = references.chunk_by(|one, other| one.id() == other.id()).peekable();
    let mut has_entries = false;
    content.each(|part| {
        let ValueRef::Collection(part) = part else { return Ok(()) };
        let Value::Stream(part) = &**part else { return Ok(()) };
        part.range(StreamId::MIN, StreamId::MAX).try_for_each(|entry| {
            while let Some(removed) = by_entry.next_if(|references| references[0].id() < entry.id) {
                refer_to_removed(staging, removed, has_entries)?;
            }
            let id = entry.id.to_string();
            let fields = Vec::from_iter(entry.fields());
            let mut words = vec![id.as_bytes()];
            words.extend(fields.iter().flat_map(|(name, value)| [*name, value]));
            staging.push("XADD", &words)?;
            has_entries = true;
            refer(staging, by_entry.next_if(|references| references[0].id() == entry.id).unwrap_or_default())
        })
    })?;
    by_entry.try_for_each(|removed| refer_to_removed(staging, removed, has_entries))
}

fn refer(staging: &mut dyn Sink, references: &[Reference<'_>]) -> Result<(), Failure> {
    references.iter().try_for_each(|reference| match *reference {
        Reference::Pending { id, group, pending } => {
            let options =
                format!("0 {id} TIME {} RETRYCOUNT {} FORCE JUSTID", pending.delivered, pending.times);
            let words =
                [group, pending.owner_name()].into_iter().chain(options.split(' ').map(str::as_bytes));
            staging.push("XCLAIM", &Vec::from_iter(words))
        }
        Reference::Message(Message { producer, iid, entry }) => {
            staging.push("XIDMPRECORD", &[producer, iid, entry.to_string().as_bytes()])
        }
    })
}

/// References outlast their entry, but XCLAIM and XIDMPRECORD take only one that exists. So an empty one is there for a moment.
fn refer_to_removed(
    staging: &mut dyn Sink,
    references: &[Reference<'_>],
    has_entries: bool,
) -> Result<(), Failure> {
    let id = references[0].id().to_string();
    staging.push("XADD", &[id.as_bytes(), b"", b""])?;
    refer(staging, references)?;
    // XDEL leaves a mark that XSETID cannot clear, and a stream that was only trimmed has none.
    if has_entries {
        staging.push("XDEL", &[id.as_bytes()])
    } else {
        staging.push("XTRIM", &[b"MAXLEN", b"0"])
    }
}

/// Takes a group's nacked entries from the placeholder that has claimed them. Their order is not that of their ids.
fn nack(staging: &mut dyn Sink, name: &[u8], group: &Group) -> Result<(), Failure> {
    for (id, _) in group.nacked() {
        staging.push("XNACK", &[name, b"FAIL", b"IDS", b"1", id.to_string().as_bytes()])?;
    }
    if group.nacked_len() > 0 && group.consumer(PLACEHOLDER).is_none() {
        staging.push("XGROUP DELCONSUMER", &[name, PLACEHOLDER])?;
    }
    Ok(())
}
