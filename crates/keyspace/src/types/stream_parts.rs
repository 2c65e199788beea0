//! The parts of a stream in snapshots and digests. Each is two byte strings, of which the first begins with the part's kind.

use std::ops::Range;

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::types::consumer_group::{Activity, Group};
use crate::types::producers::{Message, Producers, Retention};
use crate::types::stream_block::Block;

const MARKS: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
// Only entries of version 7 lead to these three.
const NACKED: u8 = 5;
const PRODUCERS: u8 = 6;
const MESSAGE: u8 = 7;

pub enum Part<'a> {
    Marks { last: StreamId, deleted: StreamId, added: u64 },
    Entry { id: StreamId, fields: &'a [u8] },
    Group { name: &'a [u8], last: StreamId, read: Option<u64> },
    Consumer { group: &'a [u8], name: &'a [u8], seen: Millis, active: Activity },
    Pending { group: &'a [u8], id: StreamId, owner: &'a [u8], delivered: Millis, times: u64 },
    Nacked { group: &'a [u8], id: StreamId, times: u64 },
    Producers { retention: Retention, added: u64, duplicates: u64 },
    Message(Message<'a>),
}

impl<'a> Part<'a> {
    /// Appends the first string, and returns the second.
    fn encode(self, out: &mut Vec<u8>) -> &'a [u8] {
        let mut head = |kind: u8, parent: Option<&[u8]>, numbers: &[u64]| {
            out.push(kind);
            if let Some(parent) = parent {
                put_short_bytes(out, parent);
            }
            for number in numbers {
                put_short(out, *number);
            }
        };
        match self {
            Self::Marks { last, deleted, added } => {
                head(MARKS, None, &[last.ms, last.seq, deleted.ms, deleted.seq, added]);
                &[]
            }
            Self::Entry { id, fields } => {
                head(ENTRY, None, &[id.ms, id.seq]);
                fields
            }
            Self::Group { name, last, read } => {
                head(GROUP, None, &[last.ms, last.seq, read.map_or(0, |read| read.wrapping_add(1))]);
                name
            }
            Self::Consumer { group, name, seen, active } => {
                // Only entries of version 5 and later record the activity.
                match active {
                    Activity::Unknown => head(CONSUMER, Some(group), &[seen]),
                    Activity::Never => head(CONSUMER, Some(group), &[seen, 0]),
                    Activity::At(at) => head(CONSUMER, Some(group), &[seen, at.wrapping_add(1)]),
                }
                name
            }
            Self::Pending { group, id, owner, delivered, times } => {
                head(PENDING, Some(group), &[id.ms, id.seq, delivered, times]);
                owner
            }
            Self::Nacked { group, id, times } => {
                head(NACKED, Some(group), &[id.ms, id.seq, times]);
                &[]
            }
            Self::Producers { retention, added, duplicates } => {
                head(PRODUCERS, None, &[retention.duration, retention.size, added, duplicates]);
                &[]
            }
            Self::Message(Message { producer, iid, entry }) => {
                head(MESSAGE, Some(producer), &[entry.ms, entry.seq]);
                iid
            }
        }
    }

    pub fn decode(mut first: &'a [u8], second: &'a [u8]) -> Result<Self, Malformed> {
        let from = &mut first;
        Ok(match take(from)? {
            [MARKS] => {
                Self::Marks { last: read_id(from)?, deleted: read_id(from)?, added: read_short(from)? }
            }
            [ENTRY] => Self::Entry { id: read_id(from)?, fields: second },
            [GROUP] => {
                Self::Group { name: second, last: read_id(from)?, read: read_short(from)?.checked_sub(1) }
            }
            [CONSUMER] => Self::Consumer {
                group: read_short_bytes(from)?,
                name: second,
                seen: read_short(from)?,
                active: match from {
                    [] => Activity::Unknown,
                    _ => read_short(from)?.checked_sub(1).map_or(Activity::Never, Activity::At),
                },
            },
            [PENDING] => Self::Pending {
                group: read_short_bytes(from)?,
                id: read_id(from)?,
                owner: second,
                delivered: read_short(from)?,
                times: read_short(from)?,
            },
            [NACKED] => {
                Self::Nacked { group: read_short_bytes(from)?, id: read_id(from)?, times: read_short(from)? }
            }
            [PRODUCERS] => Self::Producers {
                retention: Retention::new(read_short(from)?, read_short(from)?).ok_or(Malformed)?,
                added: read_short(from)?,
                duplicates: read_short(from)?,
            },
            [MESSAGE] => Self::Message(Message {
                producer: read_short_bytes(from)?,
                iid: second,
                entry: read_id(from)?,
            }),
            _ => return Err(Malformed),
        })
    }
}

fn read_id(from: &mut &[u8]) -> Result<StreamId, Malformed> {
    Ok(StreamId { ms: read_short(from)?, seq: read_short(from)? })
}

/// A name and its value.
type Field<'a> = (&'a [u8], &'a [u8]);

/// The fields of a [`Part::Entry`].
pub fn decode_fields(mut bytes: &[u8]) -> Result<Vec<Field<'_>>, Malformed> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        fields.push((read_short_bytes(&mut bytes)?, read_short_bytes(&mut bytes)?));
    }
    Ok(fields)
}

/// The parts of a group with this name.
pub fn of_group<'a>(group: &'a [u8], state: &'a Group) -> impl Iterator<Item = Part<'a>> {
    let consumers = state.consumers().map(move |(name, consumer)| Part::Consumer {
        group,
        name,
        seen: consumer.seen,
        active: consumer.active,
    });
    let owned = state.pending(StreamId::MIN, StreamId::MAX).filter_map(move |(id, pending)| {
        let owner = pending.owner.as_deref()?;
        Some(Part::Pending { group, id, owner, delivered: pending.delivered, times: pending.times })
    });
    let nacked = state.nacked().map(move |(id, pending)| Part::Nacked { group, id, times: pending.times });
    let head = Part::Group { name: group, last: state.last, read: state.read };
    std::iter::once(head).chain(consumers).chain(owned).chain(nacked)
}

pub fn of_producers(producers: &Producers) -> impl Iterator<Item = Part<'_>> {
    let head = Part::Producers {
        retention: producers.retention(),
        added: producers.added,
        duplicates: producers.duplicates,
    };
    std::iter::once(head).chain(producers.messages().map(Part::Message))
}

/// Is offered all parts in their order, and encodes those in a range.
pub struct PartWriter<'p> {
    /// Counted from the next part that is offered.
    wanted: Range<usize>,
    put: &'p mut dyn FnMut(&[u8], &[u8]),
    first: Vec<u8>,
}

impl<'p> PartWriter<'p> {
    pub fn new(wanted: Range<usize>, put: &'p mut dyn FnMut(&[u8], &[u8])) -> Self {
        Self { wanted, put, first: Vec::new() }
    }

    pub fn is_done(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Offers `count` parts.
    pub fn write<'a>(&mut self, count: usize, parts: impl IntoIterator<Item = Part<'a>>) {
        let Some(wanted) = self.advance(count) else { return };
        for part in parts.into_iter().take(wanted.end).skip(wanted.start) {
            self.emit(part);
        }
    }

    /// Offers the entries of the block that stands under this id.
    pub fn write_entries(&mut self, block: &Block, first: StreamId) {
        let Some(wanted) = self.advance(block.len()) else { return };
        let mut fields = Vec::new();
        for (_, entry) in block.entries(first).take(wanted.end).skip(wanted.start) {
            fields.clear();
            for (name, value) in entry.fields() {
                put_short_bytes(&mut fields, name);
                put_short_bytes(&mut fields, &value);
            }
            self.emit(Part::Entry { id: entry.id, fields: &fields });
        }
    }

    /// Passes so many parts, and returns which of them are wanted, if any is.
    fn advance(&mut self, count: usize) -> Option<Range<usize>> {
        let Range { start, end } = self.wanted;
        self.wanted = start.saturating_sub(count)..end.saturating_sub(count);
        Some(start..end.min(count)).filter(|wanted| !wanted.is_empty())
    }

    fn emit(&mut self, part: Part<'_>) {
        self.first.clear();
        let second = part.encode(&mut self.first);
        (self.put)(&self.first, second);
    }
}
