//! An XREAD of invalidation logs that may have to wait, and how changes look as a stream's entries.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::{GroupId, StreamId};
use slotcast_command::error::CommandError;
use slotcast_tracking::excerpt::{Change, Excerpt};
use slotcast_tracking::feed::SlotOwners;
use slotcast_tracking::ring::Ring;
use slotcast_wire::reply::{Proto, Reply};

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

/// An XREAD, as it is tried and tried again.
#[derive(Clone)]
pub struct Reading {
    /// Their keys, their shards, and the ids already seen.
    pub streams: Vec<(Box<[u8]>, GroupId, StreamId)>,
    /// Changes of each, at most.
    pub count: usize,
    /// Only keys that begin with one of these; none: all keys.
    pub prefixes: Vec<Box<[u8]>>,
    /// How long it waits (zero: without limit); none: not at all.
    pub block: Option<Duration>,
    /// How the reply is written.
    pub proto: Proto,
    /// Whether it may read mirrors.
    pub is_standalone: bool,
}

impl Reading {
    /// Appends the reply, if there is anything new.
    pub fn read(&mut self, context: &Context, out: &mut Vec<u8>) -> bool {
        let shard_slots = ShardSlots(context.view());
        let (mut found, mut frames) = (0, Vec::new());
        for (key, shard, after) in &mut self.streams {
            let Some(ring) = context.log(*shard, self.is_standalone) else { continue };
            let excerpt = Excerpt::after(&ring, *after, StreamId::MAX, self.count, &self.prefixes);
            if excerpt.is_empty() {
                // The next try need not search the keys of other prefixes again.
                if excerpt.searched > after.ms {
                    *after = StreamId { ms: excerpt.searched, seq: u64::MAX };
                }
                continue;
            }
            found += 1;
            let mut reply = Reply::new(&mut frames, self.proto);
            if self.proto == Proto::Resp2 {
                reply.array(2);
            }
            reply.bulk(key);
            write(&excerpt, &shard_slots, *shard, &mut reply);
        }
        if found > 0 {
            let mut reply = Reply::new(out, self.proto);
            match self.proto {
                Proto::Resp2 => reply.array(found),
                Proto::Resp3 => reply.map(found),
            }
            reply.raw(&frames);
        }
        found > 0
    }
}

/// Writes changes as a stream's entries.
pub fn write(excerpt: &Excerpt, shard_slots: &ShardSlots, shard: GroupId, reply: &mut Reply<'_>) {
    reply.array(excerpt.changes.len());
    let lineage = excerpt.lineage.to_string();
    for (id, change) in &excerpt.changes {
        reply.array(2);
        reply.bulk(id.to_string().as_bytes());
        let mut fields: Vec<&[u8]> = vec![b"lineage", lineage.as_bytes()];
        let slots;
        match change {
            Change::Key(key) => fields.extend([&b"key"[..], key]),
            Change::Slot(slot) => {
                slots = slot.to_string();
                fields.extend([&b"flush"[..], b"toomany", b"slots", slots.as_bytes()]);
            }
            Change::All(reason) => {
                let (mut all, _) = shard_slots.slots(shard);
                excerpt.moved.iter().for_each(|moved| all.add(moved));
                let ranges: Vec<String> =
                    all.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect();
                slots = ranges.join(",");
                fields.extend([&b"flush"[..], reason.name().as_bytes(), b"slots", slots.as_bytes()]);
            }
        }
        reply.array(fields.len());
        fields.iter().for_each(|field| reply.bulk(field));
    }
}
