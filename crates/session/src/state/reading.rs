//! An XREAD of invalidation logs that may have to wait, and how changes look as a stream's entries.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::{GroupId, StreamId};
use slotcast_command::error::CommandError;
use slotcast_tracking::crowd::Listening;
use slotcast_tracking::excerpt::{Change, Excerpt};
use slotcast_tracking::feed::SlotOwners;
use slotcast_tracking::interest::Interest;
use slotcast_tracking::ring::{Cursor, Ring};
use slotcast_tracking::segment::Detail;
use slotcast_wire::invalidation::Reason;
use slotcast_wire::position::Position;
use slotcast_wire::reply::{Proto, Reply};
use tokio::time::Instant;

use crate::context::Context;
use crate::state::following::ShardSlots;

/// The invalidation log of a transaction's shard, as that transaction reads it. Its session commands run after its data requests.
pub struct PinnedLog {
    /// The shard.
    pub shard: GroupId,
    /// It has all that the data requests have seen.
    pub ring: Result<Arc<Ring>, CommandError>,
    /// The lineage and index that the requests in front of those report.
    pub before: Option<(u64, u64)>,
}

/// Which changes an XREAD or XRANGE returns, and how.
#[derive(Clone)]
pub struct Selection {
    /// Its filter.
    pub interest: Interest,
    /// The database whose slots a flush names.
    pub database: u32,
    /// Changes of each log, at most.
    pub count: usize,
    /// Each key comes with its database and the reason of its change.
    pub has_reasons: bool,
}

/// An XREAD, as it is tried and tried again.
#[derive(Clone)]
pub struct Reading {
    /// Their keys, their shards, and the ids already seen.
    pub streams: Vec<(Box<[u8]>, GroupId, StreamId)>,
    /// What it returns.
    pub selection: Selection,
    /// How long it waits (zero: without limit); none: not at all.
    pub block: Option<Duration>,
    /// With CONFIRM: when the request came. Ages count from then, so that the time of its wait does not make them look older.
    pub confirms_since: Option<Instant>,
    /// How the reply is written.
    pub proto: Proto,
    /// Whether it may read mirrors.
    pub is_standalone: bool,
}

/// What was read of one log.
struct Found {
    /// Its place in [`Reading::streams`].
    stream: usize,
    excerpt: Excerpt,
    /// For CONFIRM: its age in ms, and the log's count of evictions.
    proof: Option<(i64, u64)>,
}

impl Reading {
    /// Appends the reply, if there is anything new.
    pub fn read(&mut self, context: &Context, out: &mut Vec<u8>) -> bool {
        let found = self.find(context);
        let has_news = found.iter().any(|found| !found.excerpt.is_empty());
        if has_news {
            self.write(context, &found, out);
        }
        has_news
    }

    /// Appends the reply of a request that waits no longer.
    pub fn finish(&mut self, context: &Context, out: &mut Vec<u8>) {
        let found = self.find(context);
        self.write(context, &found, out);
    }

    /// Passes over the changes that are known to be of no interest.
    pub fn skip_unwanted(&mut self, context: &Context, listening: &Listening) {
        for (_, shard, after) in self.streams.iter_mut().filter(|(.., after)| after.seq == u64::MAX) {
            if let Some(ring) = context.log(*shard, self.is_standalone) {
                let mut cursor = Cursor::at(ring.lineage(), after.ms);
                listening.skip_unwanted(std::iter::once((&*ring, &mut cursor)));
                after.ms = cursor.index;
            }
        }
    }

    fn find(&mut self, context: &Context) -> Vec<Found> {
        let Selection { interest, count, .. } = &self.selection;
        let mut found = Vec::new();
        for (stream, (_, shard, after)) in self.streams.iter_mut().enumerate() {
            let Some(ring) = context.log(*shard, self.is_standalone) else { continue };
            // In this order: what was acknowledged by then is in the ring.
            let age = self
                .confirms_since
                .and_then(|since| Some(age_ms(context.confirmed_at(*shard, &ring)?, since)));
            let excerpt = Excerpt::after(&ring, *after, StreamId::MAX, *count, interest);
            // The next try need not search the keys of other prefixes again.
            if excerpt.is_empty() && excerpt.searched > after.ms {
                *after = StreamId { ms: excerpt.searched, seq: u64::MAX };
            }
            let proof =
                age.filter(|_| excerpt.is_complete && excerpt.lineage != 0).map(|age| (age, ring.evicted()));
            if proof.is_some() || !excerpt.is_empty() {
                found.push(Found { stream, excerpt, proof });
            }
        }
        found
    }

    fn write(&self, context: &Context, found: &[Found], out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, self.proto);
        match self.proto {
            _ if found.is_empty() => reply.null_array(),
            Proto::Resp2 => reply.array(found.len()),
            Proto::Resp3 => reply.map(found.len()),
        }
        for Found { stream, excerpt, proof } in found {
            let (key, shard, _) = &self.streams[*stream];
            if self.proto == Proto::Resp2 {
                reply.array(2);
            }
            reply.bulk(key);
            reply.array(excerpt.changes.len() + usize::from(proof.is_some()));
            self.selection.write_entries(context, *shard, excerpt, &mut reply);
            if let Some((age, evicted)) = proof {
                let position = Position { shard: shard.0, lineage: excerpt.lineage, index: excerpt.searched };
                begin_entry(&mut reply, StreamId { ms: position.index, seq: u64::MAX }, position.lineage, 3);
                write_field(&mut reply, "confirmed", position);
                write_field(&mut reply, "age", age);
                write_field(&mut reply, "evicted", evicted);
            }
        }
    }
}

impl Selection {
    /// Writes changes as a stream's entries, without the array around them.
    pub fn write_entries(&self, context: &Context, shard: GroupId, excerpt: &Excerpt, reply: &mut Reply<'_>) {
        for (id, change) in &excerpt.changes {
            let (reason, slots) = match change {
                Change::Key(key, detail) => {
                    begin_entry(reply, *id, excerpt.lineage, if self.has_reasons { 3 } else { 1 });
                    reply.bulk(b"key");
                    reply.bulk(key);
                    if self.has_reasons {
                        let (database, reason) = Detail::shown(*detail);
                        write_field(reply, "db", database);
                        write_field(reply, "reason", reason);
                    }
                    continue;
                }
                Change::Slot(slot) => (Reason::TooMany, slot.to_string()),
                Change::All(reason) => {
                    let (mut all, _) =
                        ShardSlots { view: context.view(), database: self.database }.slots(shard);
                    if let Some(moved) = &excerpt.moved {
                        all.add(moved);
                    }
                    let ranges =
                        Vec::from_iter(all.ranges().iter().map(|(first, last)| format!("{first}-{last}")));
                    (*reason, ranges.join(","))
                }
            };
            begin_entry(reply, *id, excerpt.lineage, 2);
            write_field(reply, "flush", reason.name());
            write_field(reply, "slots", slots);
        }
    }
}

/// So many fields are to follow.
fn begin_entry(reply: &mut Reply<'_>, id: StreamId, lineage: u64, fields: usize) {
    reply.array(2);
    reply.bulk(id.to_string().as_bytes());
    reply.array(2 * (1 + fields));
    write_field(reply, "lineage", lineage);
}

fn write_field(reply: &mut Reply<'_>, name: &str, value: impl ToString) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.to_string().as_bytes());
}

/// How long before `since` a log was confirmed, rounded up; negative if that was later.
fn age_ms(confirmed: Instant, since: Instant) -> i64 {
    match since.checked_duration_since(confirmed) {
        Some(before) => before.as_micros().div_ceil(1000) as i64,
        None => -((confirmed - since).as_millis() as i64),
    }
}
