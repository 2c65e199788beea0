//! A key's state as a few digests, which do not depend on how a server encodes or orders the value.
//!
//! So two values are compared without holding both. A type needs code here only if the order of its parts has no meaning.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::sync::LazyLock;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_command::string::hyperloglog::registers;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::payload::Refused;
use slotcast_keyspace::rdb::skimmed::Skimmed;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::filter::head::PART_BYTES;
use slotcast_keyspace::types::producers::{Producers, Retention};
use slotcast_keyspace::types::stream::Stream;
use slotcast_keyspace::types::value::{Value, ValueRef};

use crate::client::failure::Failure;
use crate::follow::keys::side::{Dumped, Name, Side};

/// Keyed anew in each run, so no two values collide twice.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Checks a payload; `None` if all its fields have expired. Only a large value may still have expired ones.
pub fn decode<'a>(dumped: &Dumped<'a>) -> Result<Option<Skimmed<'a>>, String> {
    let mut value = Skimmed::of(dumped.payload).map_err(|refused| match refused {
        Refused::Foreign => "its DUMP has an unknown version or a wrong checksum".into(),
        Refused::Unfit(why) => why.to_string(),
    })?;
    if !value.content().is_in_memory() {
        return Ok(Some(value));
    }
    if let Some(collection) = value.last.collection_mut() {
        collection.drop_lapsed(dumped.now, usize::MAX);
    }
    Ok((!value.last.is_spent()).then_some(value))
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

/// Adds up the parts of a value, wherever they were cut.
struct Tally {
    /// The aspects whose items have no order.
    sums: Vec<Aspect>,
    /// All that has one, and its length.
    sequence: DefaultHasher,
    length: usize,
}

impl Tally {
    fn add(&mut self, part: &ValueRef<'_>, now: Millis) {
        let value = match part {
            ValueRef::Collection(value) => &**value,
            ValueRef::Bytes(bytes) => {
                self.length += bytes.len();
                return self.sequence.write(bytes);
            }
        };
        let aspects = unordered_aspects(value, now);
        if let ([], Some((_, collection))) = (&aspects[..], value.collection()) {
            self.length += collection.len();
            collection.write(0..collection.parts(), &mut |one, other| (one, other).hash(&mut self.sequence));
        }
        let earlier = std::mem::replace(&mut self.sums, aspects);
        for (sum, earlier) in self.sums.iter_mut().zip(earlier) {
            (sum.count, sum.digest) = (sum.count + earlier.count, sum.digest.wrapping_add(earlier.digest));
        }
    }
}

fn aspects(content: &Content<'_>, now: Millis) -> Result<Vec<Aspect>, Failure> {
    if let ValueRef::Bytes(bytes) = content.last
        && content.is_in_memory()
        && let Some(registers) = registers(bytes)
    {
        return Ok(vec![aspect("HyperLogLog registers", [registers])]);
    }
    let mut tally = Tally { sums: Vec::new(), sequence: HASHER.build_hasher(), length: 0 };
    content.each::<Failure>(|part| {
        tally.add(part, now);
        Ok(())
    })?;
    let Tally { mut sums, sequence, length } = tally;
    if sums.is_empty() {
        let name = if matches!(content.last, ValueRef::Bytes(_)) { "bytes" } else { "elements" };
        sums.push(Aspect { name, weight: Weight::Always, count: length as u64, digest: sequence.finish() });
    }
    if let Some(stream) = content.last.of::<Stream>() {
        sums.extend(marks_and_groups(stream));
        sums.extend(producers(stream.producers().unwrap_or(&Producers::default()), now));
    }
    Ok(sums)
}

/// None for a type that is compared as a sequence.
fn unordered_aspects(value: &Value, now: Millis) -> Vec<Aspect> {
    match value {
        Value::Set(set) => vec![aspect("members", set.iter())],
        Value::SortedSet(set) => vec![
            aspect("members", set.iter().map(|(member, _)| member)),
            // A listpack keeps -0 as 0, and so does this sum.
            aspect("scores", set.iter().map(|(member, score)| (member, (score + 0.0).to_bits()))),
        ],
        Value::Hash(hash) => vec![
            aspect("fields", hash.iter(now).map(|(field, _)| field)),
            aspect("values of fields", hash.iter(now)),
            aspect(
                "deadlines of fields",
                hash.iter(now).filter_map(|(field, _)| Some((field, hash.deadline(&field)?))),
            ),
        ],
        Value::Stream(stream) => {
            let entries = stream.range(StreamId::MIN, StreamId::MAX);
            vec![aspect(
                "entries",
                entries.map(|entry| (entry.id.ms, entry.id.seq, Vec::from_iter(entry.fields()))),
            )]
        }
        Value::Document(document) => {
            let root = document.root();
            vec![
                Aspect { count: root.nodes() as u64, ..aspect("JSON values", [json_digest(root, false)]) },
                // Servers differ in the order that a removal leaves.
                Aspect {
                    weight: Weight::Unreplicated,
                    ..aspect("orders of members", [json_digest(root, true)])
                },
            ]
        }
        Value::Filter(filter) => {
            vec![Aspect { count: filter.items(), ..aspect("items", [filter_digest(filter)]) }]
        }
        _ => Vec::new(),
    }
}

/// Of a value with its name. `is_ordered`: whether the order of an object's members counts.
fn json_digest(node: Node<'_>, is_ordered: bool) -> u64 {
    let shape = node.shape();
    let content = match shape {
        Shape::Null => 0,
        Shape::Bool(value) => value.into(),
        Shape::Int(number) => number as u64,
        Shape::Uint(number) => number,
        Shape::Float(number) => (number + 0.0).to_bits(),
        Shape::String(text) => HASHER.hash_one(text),
        Shape::Object if !is_ordered => {
            node.children().map(|member| json_digest(member, false)).fold(0, u64::wrapping_add)
        }
        Shape::Object | Shape::Array => node
            .children()
            .fold(0, |earlier, child| HASHER.hash_one((earlier, json_digest(child, is_ordered)))),
    };
    HASHER.hash_one((node.name(), std::mem::discriminant(&shape), content))
}

/// Leaves out the bits per item: two servers' logarithms may differ in the last digit, and no answer depends on it.
fn filter_digest(filter: &Filter) -> u64 {
    let (mut head, mut hasher, mut offset) = (filter.head(), HASHER.build_hasher(), 0);
    head.layers.iter_mut().for_each(|layer| layer.per_item = 0.0);
    hasher.write(&head.encode());
    while let chunk @ [_, ..] = &filter.chunk(offset, PART_BYTES)[..] {
        hasher.write(chunk);
        offset += chunk.len();
    }
    hasher.finish()
}

fn marks_and_groups(stream: &Stream) -> Vec<Aspect> {
    let (marks, pair) = (stream.marks(), |id: StreamId| (id.ms, id.seq));
    let pending = || {
        stream.groups().flat_map(|(name, group)| {
            group
                .pending(StreamId::MIN, StreamId::MAX)
                .map(move |(id, pending)| ((name, id.ms, id.seq), pending))
        })
    };
    let nacked = stream.groups().flat_map(|(name, group)| {
        group.nacked().enumerate().map(move |(rank, (id, _))| (name, rank, pair(id)))
    });
    let consumers = stream
        .groups()
        .flat_map(|(name, group)| group.consumers().map(move |(consumer, _)| (name, consumer)));
    vec![
        aspect("last ids", [pair(marks.last)]),
        aspect("counts of added entries", [marks.added]),
        aspect("last deleted ids", [pair(marks.deleted)]),
        aspect("groups", stream.groups().map(|(name, _)| name)),
        aspect("last delivered ids", stream.groups().map(|(name, group)| (name, pair(group.last)))),
        aspect("pending entries", pending().map(|(entry, _)| entry)),
        aspect("nacked entries", nacked),
        aspect("owners of pending entries", pending().map(|(entry, pending)| (entry, &pending.owner))),
        Aspect {
            weight: Weight::MayLag,
            // The counts of XNACK FATAL would saturate the sum.
            count: pending()
                .map(|(_, pending)| pending.times.min(u32::MAX.into()))
                .fold(0, u64::saturating_add),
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

fn producers(producers: &Producers, now: Millis) -> [Aspect; 3] {
    let retention = producers.retention();
    let messages = producers.messages().filter(|message| !retention.has_expired(message.entry, now));
    // A stream that has never used them is copied without settings, and Redis gives it its own.
    let is_unused = producers.added == 0 && retention == Retention::default();
    let weight = if is_unused { Weight::Idle } else { Weight::Always };
    [
        Aspect { weight, ..aspect("IDMP settings", [retention]) },
        aspect(
            "idempotent ids",
            messages.map(|message| (message.producer, message.iid, message.entry.ms, message.entry.seq)),
        ),
        // Redis reports no change for a duplicate.
        Aspect { weight: Weight::Idle, ..aspect("IDMP counters", [(producers.added, producers.duplicates)]) },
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
    pub fn of(content: &Content<'_>, dumped: &Dumped<'_>) -> Result<Self, Failure> {
        let aspects = aspects(content, dumped.now)?;
        // A large hash whose fields have all expired.
        if content.last.type_name() == "hash" && aspects.iter().all(|aspect| aspect.count == 0) {
            return Ok(Self::Absent);
        }
        Ok(Self::Present(Digests { kind: content.last.type_name(), deadline: dumped.deadline, aspects }))
    }

    /// One for each of these keys, in their order.
    pub fn read(side: &mut Side, database: u64, names: &[Name]) -> Result<Vec<Self>, Failure> {
        Self::read_lasting(side, database, names, 0)
    }

    /// The same without the keys and fields that expire by `until`.
    pub fn read_lasting(
        side: &mut Side,
        database: u64,
        names: &[Name],
        until: Millis,
    ) -> Result<Vec<Self>, Failure> {
        let mut summaries = Vec::from_iter(names.iter().map(|_| Self::Absent));
        side.read(database, names, |at, dumped| {
            let dumped = dumped
                .filter(|dumped| dumped.deadline.is_none_or(|deadline| deadline > until))
                .map(|dumped| Dumped { now: dumped.now.max(until), ..dumped });
            summaries[at] = match dumped.map(|dumped| (decode(&dumped), dumped)) {
                Some((Ok(Some(value)), dumped)) => Self::of(&value.content(), &dumped)?,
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
            _ => (source.name, source.count, source.digest) != (target.name, target.count, target.digest),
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
