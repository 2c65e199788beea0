//! A key's state as a few digests, which do not depend on how a server encodes or orders the value.
//!
//! So two values are compared without holding both. A type needs code here only if the order of its parts has no meaning.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_command::string::hyperloglog::registers;
use slotcast_keyspace::rdb::payload::{Refused, restore};
use slotcast_keyspace::types::stream::Stream;
use slotcast_keyspace::types::value::Value;

use crate::client::failure::Failure;
use crate::follow::keys::side::{Dumped, Name, Side};

/// Keyed anew in each run, so no two values collide twice.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The value without its expired fields; `None` if nothing is left.
pub fn decode(dumped: &Dumped<'_>) -> Result<Option<Value>, String> {
    let mut value = restore(dumped.payload, NEWEST).map_err(|refused| match refused {
        Refused::Foreign => "its DUMP has an unknown version or a wrong checksum".into(),
        Refused::Unfit(why) => why.to_string(),
    })?;
    if let Some(collection) = value.collection_mut() {
        collection.drop_lapsed(dumped.now, usize::MAX);
    }
    Ok((!value.is_spent()).then_some(value))
}

/// When a difference in an aspect counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Weight {
    Always,
    /// Redis does not replicate every addition, so a replica may have less.
    MayLag,
    /// Some versions of Redis do not replicate it.
    Unreplicated,
    /// It is copied, but never reported.
    Idle,
}

/// One respect in which two values of a type can differ.
#[derive(Debug, PartialEq, Eq)]
struct Aspect {
    name: &'static str,
    weight: Weight,
    count: u64,
    digest: u64,
}

/// Of items in any order.
fn aspect(name: &'static str, items: impl IntoIterator<Item: Hash>) -> Aspect {
    let add = |(count, sum): (u64, u64), item| (count + 1, sum.wrapping_add(HASHER.hash_one(item)));
    let (count, digest) = items.into_iter().fold((0, 0), add);
    Aspect { name, weight: Weight::Always, count, digest }
}

fn aspects(value: &Value) -> Vec<Aspect> {
    match value {
        Value::Bytes(bytes) => vec![match registers(bytes) {
            Some(registers) => aspect("HyperLogLog registers", [registers]),
            None => Aspect { count: bytes.len() as u64, ..aspect("bytes", [bytes]) },
        }],
        Value::Set(set) => vec![aspect("members", set.iter())],
        Value::SortedSet(set) => vec![
            aspect("members", set.iter().map(|(member, _)| member)),
            // A listpack keeps -0 as 0, and so does this sum.
            aspect("scores", set.iter().map(|(member, score)| (member, (score + 0.0).to_bits()))),
        ],
        Value::Hash(hash) => vec![
            aspect("fields", hash.iter(0).map(|(field, _)| field)),
            aspect("values of fields", hash.iter(0)),
            aspect(
                "deadlines of fields",
                hash.iter(0).filter_map(|(field, _)| Some((field, hash.deadline(field)?))),
            ),
        ],
        Value::Stream(stream) => stream_aspects(stream),
        ordered => Vec::from_iter(ordered.collection().map(|(_, collection)| {
            let mut digest = 0;
            collection.write(0..collection.parts(), &mut |one, other| {
                digest = HASHER.hash_one((digest, one, other))
            });
            Aspect { name: "elements", weight: Weight::Always, count: collection.len() as u64, digest }
        })),
    }
}

fn stream_aspects(stream: &Stream) -> Vec<Aspect> {
    let (marks, pair) = (stream.marks(), |id: StreamId| (id.ms, id.seq));
    let entries = stream.range(StreamId::MIN, StreamId::MAX);
    let pending = || {
        stream.groups().flat_map(|(name, group)| {
            group
                .pending(StreamId::MIN, StreamId::MAX)
                .map(move |(id, pending)| ((name, id.ms, id.seq), pending))
        })
    };
    let consumers = stream
        .groups()
        .flat_map(|(name, group)| group.consumers().map(move |(consumer, _)| (name, consumer)));
    vec![
        aspect("entries", entries.map(|entry| (pair(entry.id), Vec::from_iter(entry.fields())))),
        aspect("last ids", [pair(marks.last)]),
        aspect("counts of added entries", [marks.added]),
        aspect("last deleted ids", [pair(marks.deleted)]),
        aspect("groups", stream.groups().map(|(name, _)| name)),
        aspect("last delivered ids", stream.groups().map(|(name, group)| (name, pair(group.last)))),
        aspect("pending entries", pending().map(|(entry, _)| entry)),
        aspect("owners of pending entries", pending().map(|(entry, pending)| (entry, &pending.owner))),
        Aspect {
            weight: Weight::MayLag,
            count: pending().map(|(_, pending)| pending.times).fold(0, u64::saturating_add),
            ..aspect("delivery counts", pending().map(|(entry, pending)| (entry, pending.times)))
        },
        Aspect { weight: Weight::MayLag, ..aspect("consumers", consumers) },
        Aspect {
            weight: Weight::Unreplicated,
            ..aspect("counts of read entries", stream.groups().map(|(name, group)| (name, group.read)))
        },
        Aspect {
            weight: Weight::Idle,
            ..aspect("delivery times", pending().map(|(entry, pending)| (entry, pending.delivered)))
        },
    ]
}

/// What is known of a key. Two that are `==` need no copy.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Summary {
    /// It does not exist.
    #[default]
    Absent,
    /// Its value cannot be decoded, for this reason.
    Unreadable(String),
    /// It has a value.
    Present(Digests),
}

/// A value's type, deadline and aspects.
#[derive(Debug, PartialEq, Eq)]
pub struct Digests {
    kind: &'static str,
    deadline: Option<Millis>,
    aspects: Vec<Aspect>,
}

impl Summary {
    /// Of a decoded value.
    pub fn of(value: &Value, deadline: Option<Millis>) -> Self {
        Self::Present(Digests { kind: value.as_ref().type_name(), deadline, aspects: aspects(value) })
    }

    /// One for each of these keys, in their order.
    pub fn read(side: &mut Side, database: u64, names: &[Name]) -> Result<Vec<Self>, Failure> {
        let mut summaries = Vec::from_iter(names.iter().map(|_| Self::Absent));
        side.read(database, names, |at, dumped| {
            summaries[at] = match dumped.map(|dumped| (decode(&dumped), dumped.deadline)) {
                Some((Ok(Some(value)), deadline)) => Self::of(&value, deadline),
                Some((Err(why), _)) => Self::Unreadable(why),
                _ => Self::Absent,
            };
            Ok(())
        })?;
        Ok(summaries)
    }

    /// How the target's key differs from this one at the source. `as_replica` overlooks what a replica of Redis would lack too.
    pub fn difference(&self, target: &Self, as_replica: bool) -> Option<String> {
        match (self, target) {
            (Self::Absent, Self::Absent) => None,
            (Self::Unreadable(why), _) => Some(format!("cannot be read at the source: {why}")),
            (_, Self::Unreadable(why)) => Some(format!("cannot be read at the target: {why}")),
            (_, Self::Absent) => Some("only at the source".into()),
            (Self::Absent, _) => Some("only at the target".into()),
            (Self::Present(source), Self::Present(target)) => source.difference(target, as_replica),
        }
    }
}

impl Digests {
    fn difference(&self, target: &Self, as_replica: bool) -> Option<String> {
        if self.kind != target.kind {
            return Some(contrast("types", self.kind, target.kind));
        }
        let counts = |(source, target): &(&Aspect, &Aspect)| match source.weight {
            Weight::Idle => false,
            Weight::Unreplicated if as_replica => false,
            Weight::MayLag if as_replica && target.count < source.count => false,
            _ => source != target,
        };
        let time = |deadline: Option<Millis>| deadline.map_or("none".into(), |at| at.to_string());
        match self.aspects.iter().zip(&target.aspects).find(counts) {
            Some((source, target)) if source.name == target.name && source.count != target.count => {
                Some(contrast(source.name, source.count, target.count))
            }
            Some((source, _)) => Some(format!("the {} differ", source.name)),
            None if self.deadline == target.deadline => None,
            None => Some(contrast("deadlines", time(self.deadline), time(target.deadline))),
        }
    }
}

fn contrast<T: std::fmt::Display>(what: &str, source: T, target: T) -> String {
    format!("the {what} differ: {source} at the source, {target} at the target")
}
