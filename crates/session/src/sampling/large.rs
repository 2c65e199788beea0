//! Finds the largest keys by walking all of them in short steps. A large key need not be a busy one, so requests cannot tell.
//!
//! Nothing is walked until somebody asks. A question begins a pass unless one is under way, and gets what is known so far;
//! the node then finishes that pass with [`LargeKeys::step`]. Nobody waits for a slot that a slow write holds: the pass pauses there.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::brief_wait::BriefWait;
use slotcast_keyspace::memory::slot::Slot;
use slotcast_wire::slot::SLOTS;
use tokio::sync::Notify;

use crate::sampling::name::KeyName;

/// Keys that are remembered; a smaller one gives way.
pub const MAX_KEYS: usize = 100;
/// How long one step walks.
const STEP: Duration = Duration::from_millis(1);
/// Between two steps of a pass, so that it takes less than 1 % of one core.
pub const PAUSE: Duration = Duration::from_millis(125);
/// Buckets that are read under a slot's lock at a time.
const BUCKETS: usize = 256;

/// The keyspaces to walk, by shard and database.
pub type Keyspaces = BTreeMap<(GroupId, u32), Arc<Keyspace>>;

/// One of the largest keys, as it is now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// Which.
    pub name: KeyName,
    /// As TYPE says.
    pub kind: String,
    /// As MEMORY USAGE says.
    pub bytes: usize,
    /// Its elements, or a string's bytes.
    pub length: usize,
}

/// What is known so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// Largest first.
    pub keys: Vec<LargeKey>,
    /// The passes that have ended.
    pub passes: u64,
    /// How far the latest pass has come.
    pub percent: u64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct LargeKeys {
    walk: Mutex<Walk>,
    /// Notified when a pass needs further steps.
    pub unfinished: Notify,
}

#[derive(Debug, Default)]
struct Walk {
    /// `None`: no pass is under way.
    cursor: Option<Cursor>,
    /// The keys that the latest pass has seen.
    seen: u64,
    passes: u64,
    /// Largest first.
    found: Vec<Found>,
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    keyspace: (GroupId, u32),
    slot: usize,
    bucket: usize,
}

#[derive(Debug)]
struct Found {
    shard: GroupId,
    name: KeyName,
    /// Finds the record again, though its name may be cut.
    hash: u64,
    bytes: usize,
    /// As it was last measured.
    described: Option<LargeKey>,
}

impl LargeKeys {
    /// Takes a step, and measures again the keys that were found. `time_of`: the time by which a database's keys of a slot expire.
    pub fn survey(&self, keyspaces: &Keyspaces, time_of: impl Fn(u32, u16) -> Millis) -> Survey {
        let walk = &mut *self.walk.lock();
        let is_new = walk.cursor.is_none();
        if is_new {
            (walk.cursor, walk.seen) = (Some(Cursor { keyspace: (GroupId(0), 0), slot: 0, bucket: 0 }), 0);
        }
        // First, so that keys which are gone make room for what the step finds.
        walk.measure(keyspaces, &time_of);
        walk.step(keyspaces);
        if is_new && walk.cursor.is_some() {
            self.unfinished.notify_one();
        }
        let all: i64 = keyspaces.values().map(|keyspace| keyspace.usage().keys).sum();
        let percent = walk.cursor.map_or(100, |_| (100 * walk.seen / all.max(1) as u64).min(99));
        Survey { keys: walk.measure(keyspaces, &time_of), passes: walk.passes, percent }
    }

    /// Goes on with the pass; whether it needs further steps.
    pub fn step(&self, keyspaces: &Keyspaces) -> bool {
        let walk = &mut *self.walk.lock();
        walk.step(keyspaces);
        walk.cursor.is_some()
    }
}

impl Walk {
    /// A table that is resized between two steps may hide some keys from this pass.
    fn step(&mut self, keyspaces: &Keyspaces) {
        let begun = Instant::now();
        while let Some(cursor) = self.cursor {
            let Some((at, keyspace)) = keyspaces.range(cursor.keyspace..).next() else {
                (self.cursor, self.passes) = (None, self.passes + 1);
                return;
            };
            let cursor =
                if *at == cursor.keyspace { cursor } else { Cursor { keyspace: *at, slot: 0, bucket: 0 } };
            self.cursor = Some(match next_occupied(keyspace, cursor.slot) {
                Some(slot) if slot == cursor.slot => match BriefWait::default().lock(keyspace, slot as u16) {
                    Some(slot) => self.read(keyspace, &slot, cursor),
                    None => return,
                },
                Some(slot) => Cursor { slot, bucket: 0, ..cursor },
                None => Cursor { keyspace: (at.0, at.1 + 1), slot: 0, bucket: 0 },
            });
            if begun.elapsed() >= STEP {
                return;
            }
        }
    }

    /// Looks at some buckets; returns where to go on.
    fn read(&mut self, keyspace: &Keyspace, slot: &Slot, cursor: Cursor) -> Cursor {
        let Cursor { keyspace: (shard, database), slot: number, bucket } = cursor;
        for (_, record) in slot.in_buckets(bucket..bucket + BUCKETS) {
            self.seen += 1;
            let bytes = record.memory();
            if self.found.get(MAX_KEYS - 1).is_some_and(|least| least.bytes >= bytes) {
                continue;
            }
            let (name, hash) =
                (KeyName::new(record.key(), number as u16, database), keyspace.hash(record.key()));
            self.found.retain(|found| found.hash != hash || found.name != name);
            let place = self.found.partition_point(|found| found.bytes >= bytes);
            self.found.insert(place, Found { shard, name, hash, bytes, described: None });
            self.found.truncate(MAX_KEYS);
        }
        match bucket + BUCKETS < slot.buckets() {
            true => Cursor { bucket: bucket + BUCKETS, ..cursor },
            false => Cursor { slot: number + 1, bucket: 0, ..cursor },
        }
    }

    /// Forgets the keys that are gone, and describes the others.
    fn measure(&mut self, keyspaces: &Keyspaces, time_of: &impl Fn(u32, u16) -> Millis) -> Vec<LargeKey> {
        let mut wait = BriefWait::default();
        self.found.retain_mut(|found| {
            let Some(keyspace) = keyspaces.get(&(found.shard, found.name.database)) else { return false };
            let Some(slot) = wait.lock(keyspace, found.name.slot) else { return true };
            let Some(key) = found.describe(&slot, time_of(found.name.database, found.name.slot)) else {
                return false;
            };
            (found.bytes, found.described) = (key.bytes, Some(key));
            true
        });
        let mut keys = Vec::from_iter(self.found.iter().filter_map(|found| found.described.clone()));
        self.found.sort_by_key(|found| Reverse(found.bytes));
        sort_largest_first(&mut keys);
        keys
    }
}

impl Found {
    fn describe(&self, slot: &Slot, now: Millis) -> Option<LargeKey> {
        let record = slot.find_by(self.hash, |record| self.name.fits(record.key()))?;
        let value = record.value();
        let length = record.string().map_or_else(|| value.len(), <[u8]>::len);
        let (name, kind) = (self.name.clone(), value.type_name().to_owned());
        (!record.is_lapsed(now)).then(|| LargeKey { name, kind, bytes: record.memory(), length })
    }
}

/// Keys that are equally large come by name.
pub fn sort_largest_first(keys: &mut [LargeKey]) {
    keys.sort_by(|a, b| b.bytes.cmp(&a.bytes).then_with(|| a.name.cmp(&b.name)));
}

/// The first slot from `from` on that may hold keys.
fn next_occupied(keyspace: &Keyspace, from: usize) -> Option<usize> {
    (from / 64..SLOTS / 64).find_map(|word| {
        let passed = from.saturating_sub(word * 64);
        let bits = keyspace.occupied(word) >> passed << passed;
        (bits != 0).then(|| word * 64 + bits.trailing_zeros() as usize)
    })
}
