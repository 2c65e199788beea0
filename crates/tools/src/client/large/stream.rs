//! The commands that build a large stream.
//!
//! It begins as a RESTORE of its groups without entries, which keeps every time and count. A group that is too large for that is
//! built with XCLAIM, and only its consumers' idle times begin anew.

use slotcast_base::id::StreamId;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::payload::dump;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::consumer_group::{Group, Pending};
use slotcast_keyspace::types::stream::{Marks, Stream};
use slotcast_keyspace::types::value::{Typed, Value, ValueRef};

use crate::client::failure::Failure;
use crate::client::large::sink::Sink;

/// Memory of the groups in that RESTORE. Their payload is shorter, and so fits the lowest `proto-max-bulk-len`.
const GROUP_BYTES: usize = 1000 << 10;

/// A pending entry that is to be claimed.
struct Claim<'a> {
    id: StreamId,
    group: &'a [u8],
    pending: &'a Pending,
}

/// `last`: the part with the marks and the groups.
pub(super) fn fill(staging: &mut dyn Sink, content: &Content<'_>, last: &Stream) -> Result<(), Failure> {
    let claims = begin(staging, last)?;
    let (mut claims, mut has_entries) = (claims.chunk_by(|one, other| one.id == other.id).peekable(), false);
    content.each(|part| {
        let ValueRef::Collection(part) = part else { return Ok(()) };
        let Value::Stream(part) = &**part else { return Ok(()) };
        part.range(StreamId::MIN, StreamId::MAX).try_for_each(|entry| {
            while let Some(removed) = claims.next_if(|claims| claims[0].id < entry.id) {
                claim_removed(staging, removed, has_entries)?;
            }
            let id = entry.id.to_string();
            let fields = Vec::from_iter(entry.fields());
            let mut words = vec![id.as_bytes()];
            words.extend(fields.iter().flat_map(|(name, value)| [*name, value]));
            staging.push("XADD", &words)?;
            has_entries = true;
            claim(staging, claims.next_if(|claims| claims[0].id == entry.id).unwrap_or_default())
        })
    })?;
    claims.try_for_each(|removed| claim_removed(staging, removed, has_entries))?;
    // XSETID refuses marks that contradict each other, which a file may have.
    let Marks { last, added, deleted } = last.marks();
    let (added, deleted) = (added.max(content.elements() as u64), deleted.min(last));
    let words = format!("{last} ENTRIESADDED {added} MAXDELETEDID {deleted}");
    staging.push("XSETID", &Vec::from_iter(words.split(' ').map(str::as_bytes)))?;
    staging.expect_length("XLEN", content.elements())
}

/// Creates the stream with its groups; returns what is left to claim, by id.
fn begin<'a>(staging: &mut dyn Sink, stream: &'a Stream) -> Result<Vec<Claim<'a>>, Failure> {
    let (mut empty, mut large) = (Stream::default(), Vec::new());
    // Redis lets no group have read more entries than were added.
    empty.set_marks(Marks { added: stream.marks().added, ..Marks::default() });
    for (name, group) in stream.groups() {
        if empty.memory() + name.len() + group.memory() <= GROUP_BYTES {
            empty.add_group(name, group.clone());
        } else {
            large.push((name, group));
        }
    }
    staging.begin_with(&dump(empty.into_value().as_ref()))?;
    let mut claims = Vec::new();
    for (name, group) in large {
        create_group(staging, name, group)?;
        let pending = group.pending(StreamId::MIN, StreamId::MAX);
        claims.extend(pending.map(|(id, pending)| Claim { id, group: name, pending }));
    }
    claims.sort_by_key(|claim| claim.id);
    Ok(claims)
}

fn create_group(staging: &mut dyn Sink, name: &[u8], group: &Group) -> Result<(), Failure> {
    let (last, read) = (group.last.to_string(), group.read.map_or("-1".into(), |read| read.to_string()));
    staging.push("XGROUP CREATE", &[name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()])?;
    group.consumers().try_for_each(|(consumer, _)| staging.push("XGROUP CREATECONSUMER", &[name, consumer]))
}

fn claim(staging: &mut dyn Sink, claims: &[Claim<'_>]) -> Result<(), Failure> {
    claims.iter().try_for_each(|Claim { id, group, pending: Pending { owner, delivered, times } }| {
        let options = format!("0 {id} TIME {delivered} RETRYCOUNT {times} FORCE JUSTID");
        let words = [*group, &owner[..]].into_iter().chain(options.split(' ').map(str::as_bytes));
        staging.push("XCLAIM", &Vec::from_iter(words))
    })
}

/// An entry can be pending after its removal, but XCLAIM takes only one that exists. So a placeholder is there for a moment.
fn claim_removed(staging: &mut dyn Sink, claims: &[Claim<'_>], has_entries: bool) -> Result<(), Failure> {
    let id = claims[0].id.to_string();
    staging.push("XADD", &[id.as_bytes(), b"", b""])?;
    claim(staging, claims)?;
    // XDEL leaves a mark that XSETID cannot clear, and a stream that was only trimmed has none.
    if has_entries {
        staging.push("XDEL", &[id.as_bytes()])
    } else {
        staging.push("XTRIM", &[b"MAXLEN", b"0"])
    }
}
