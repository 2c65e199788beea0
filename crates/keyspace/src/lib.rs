//! The keys of one shard on one node: 16384 slots, each a small hash table of [`memory::record::Record`]s behind a lock of
//! its own.
//!
//! A slot is the unit of everything that follows from the cluster: a multi-key command lives in one slot, so one
//! lock makes it atomic; COUNTKEYSINSLOT, migration and snapshots walk slots; a table that grows rehashes a
//! sixteen-thousandth of the keys, so there is no pause. [`locked::Locked`] is the only door: it holds the locks of
//! the slots a request names, is what a command's function receives, and writes down an [`effect::Effect`] for
//! every key it changes.
//!
//! Deliberately absent: clocks (the caller brings the time), commands, shards and Raft, tracking, sockets.
//!
//! A part of the slotcast server, without a stable API.

pub mod absence;
mod absence_table;
mod across;
pub mod brief_wait;
mod containers;
pub mod databases;
mod edit;
pub mod effect;
pub mod event;
pub mod import;
pub mod journal;
pub mod lock_queue;
pub mod locked;
pub mod memory;
pub mod murmur;
pub mod overlay;
pub mod parking;
pub mod rdb;
pub mod reclaim;
pub mod refusals;
pub mod removals;
pub mod reservation;
pub mod reserved;
pub mod scan;
pub mod scan_order;
pub mod shift;
pub mod snapshot;
pub mod territory;
pub mod types;
pub mod version_alias;
mod walk;

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use slotcast_base::shrinkage::Reading;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::Sources;
use slotcast_wire::slot::SLOTS;
use smallvec::SmallVec;

use crate::absence_table::Absences;
use crate::databases::Databases;
use crate::import::Import;
use crate::journal::queue::Journal;
use crate::lock_queue::Queues;
use crate::memory::discard::discard;
use crate::memory::hint::{Hint, runs};
use crate::memory::occupancy::Occupancy;
use crate::memory::record::{Record, prefetch_record_at};
use crate::memory::slot::Slot;
use crate::memory::totals::{Totals, Usage};
use crate::reclaim::deadlines::Deadlines;
use crate::reclaim::uses::Uses;
use crate::removals::Removals;
use crate::reserved::Reserved;
use crate::snapshot::watchers::Watchers;
use crate::version_alias::Aliases;

/// Keys whose memory is fetched together: enough to keep it busy, few enough to keep their requests in the cache.
pub const FETCHED_AT_ONCE: usize = 64;

/// A slot's lock and what may be known of it without; one cache line.
#[derive(Default)]
#[repr(align(64))]
struct Guarded {
    slot: Mutex<Slot>,
    hint: Hint,
}

const _: () = assert!(size_of::<Guarded>() == 64);

/// The keys of one shard on one node.
pub struct Keyspace {
    slots: Box<[Guarded]>,
    occupancy: Occupancy,
    hasher: foldhash::fast::SeedableRandomState,
    /// What records remember of their uses.
    pub uses: Uses,
    /// Which records expire soon.
    pub deadlines: Deadlines,
    absences: Absences,
    /// Which keys were removed lately.
    pub removals: Removals,
    /// The leader's versions of keys, for the entry that is being applied.
    pub aliases: Aliases,
    /// By how many runs the tables have grown and shrunk so far; see `sample`.
    resized: AtomicU64,
    /// How many cuts and listings were begun; see `snapshot::watch`.
    cuts: AtomicU32,
    watchers: Mutex<Watchers>,
    /// Of the first database: held while the numbers of keys of several are changed or read together.
    counting: Mutex<()>,
    pub(crate) totals: Totals,
    /// Held while the keys are exchanged for another keyspace's, slot by slot. A relocation must not change the totals meanwhile.
    exchanging: Mutex<()>,
    /// Held by whoever locks several slots: together with others, or alone if it locks them one after the other (scripts).
    gate: RwLock<()>,
    parked: Queues,
    /// The slots of scripts that run for long.
    pub reserved: Reserved,
    /// The scripts that EVALSHA knows.
    pub scripts: Arc<Sources>,
    /// The functions that FCALL knows.
    pub libraries: Arc<Libraries>,
    /// Which history the versions of its keys are of: numbers of another say nothing.
    pub lineage: Arc<AtomicU64>,
    /// Where a single node's writes go under `appendonly yes`.
    pub journal: Arc<Journal>,
    /// Whether keys are coming from another server.
    pub import: Arc<Import>,
    /// Which database it is.
    pub number: u32,
    databases: Databases<Keyspace>,
}

/// Where a database's slots begin to count their changes. Versions of different ones are far apart: a watched key has changed
/// when SWAPDB has put another there.
fn first_version(number: u32) -> u32 {
    number.reverse_bits()
}

/// Starts fetching the records of keys, given by slot and hash. Each loop is short, so that the processor waits for many at once.
pub fn prefetch_keys(places: &[(&Keyspace, u16, u64)]) {
    for (keyspace, slot, hash) in places {
        keyspace.slots[*slot as usize % SLOTS].hint.prefetch(*hash);
    }
    let records: SmallVec<_, FETCHED_AT_ONCE> = places
        .iter()
        .filter_map(|(keyspace, slot, hash)| {
            keyspace.slots[*slot as usize % SLOTS].slot.try_lock()?.likely_address(*hash)
        })
        .collect();
    records.iter().for_each(|address| prefetch_record_at(*address));
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new()
    }
}

/// Bytes of keys that the last owner of a keyspace frees itself. That may be one of Raft's tasks.
const FREED_IN_PLACE: i64 = 1 << 20;

impl Drop for Keyspace {
    fn drop(&mut self) {
        if self.usage().bytes > FREED_IN_PLACE {
            discard(std::mem::take(&mut self.slots));
        }
    }
}

impl Keyspace {
    /// An empty keyspace. Its hash seed is drawn at random, against crafted collisions; nothing that replicas must
    /// agree on depends on it.
    pub fn new() -> Self {
        Self::with_uses(Uses::default())
    }

    /// The same, for a keyspace that [counts as others do](Uses::sibling).
    pub fn with_uses(uses: Uses) -> Self {
        // From the system's entropy, which the simulation replaces. foldhash's own seeds come from addresses and the time.
        let draw = || RandomState::new().hash_one(0);
        static SHARED: OnceLock<foldhash::SharedSeed> = OnceLock::new();
        let shared = SHARED.get_or_init(|| foldhash::SharedSeed::from_u64(draw()));
        Self::with_hasher(foldhash::fast::SeedableRandomState::with_seed(draw(), shared), uses)
    }

    fn with_hasher(hasher: foldhash::fast::SeedableRandomState, uses: Uses) -> Self {
        Self {
            slots: (0..SLOTS).map(|_| Guarded::default()).collect(),
            occupancy: Occupancy::default(),
            hasher,
            uses,
            deadlines: Deadlines::default(),
            absences: Absences::default(),
            removals: Removals::default(),
            aliases: Aliases::default(),
            resized: AtomicU64::new(0),
            cuts: AtomicU32::new(0),
            watchers: Mutex::default(),
            counting: Mutex::default(),
            totals: Totals::default(),
            exchanging: Mutex::default(),
            gate: RwLock::default(),
            parked: Queues::default(),
            reserved: Reserved::default(),
            scripts: Arc::default(),
            libraries: Arc::default(),
            lineage: Arc::default(),
            journal: Arc::default(),
            import: Arc::default(),
            number: 0,
            databases: Databases::default(),
        }
    }

    /// An empty keyspace that can take this one's place, and counts uses as it does.
    pub fn successor(&self) -> Self {
        Self::with_hasher(self.hasher.clone(), self.uses.sibling())
    }

    /// Takes over what a [`Keyspace::successor`] holds, in all databases. Readers see slot after slot change; nobody else may write
    /// meanwhile. What was here before is freed elsewhere.
    pub fn succeed_by(self: &Arc<Self>, successor: Arc<Keyspace>) {
        self.scripts.succeed_by(&successor.scripts);
        self.libraries.succeed_by(&successor.libraries);
        self.swap_keys(&successor);
        discard(successor);
    }

    /// Takes the keys out of all databases, as [`Keyspace::succeed_by`] does. They are freed when what it returns has run.
    pub fn take_keys(self: &Arc<Self>) -> impl FnOnce() + Send + use<> {
        let taken = Arc::new(self.successor());
        self.swap_keys(&taken);
        move || {
            for guarded in taken.databases().flat_map(|keyspace| keyspace.slots.iter()) {
                *guarded.slot.lock() = Slot::default();
            }
        }
    }

    fn swap_keys(self: &Arc<Self>, successor: &Arc<Keyspace>) {
        let numbers = self.databases().chain(successor.databases()).map(|keyspace| keyspace.number);
        for number in std::collections::BTreeSet::from_iter(numbers) {
            let (ours, theirs) = (self.database(number), successor.database(number));
            ours.exchange(theirs, |exchange| {
                for (number, (here, there)) in (0..).zip(ours.slots.iter().zip(&theirs.slots)) {
                    let mut here = here.slot.lock();
                    exchange(number, &mut here, &mut there.slot.lock());
                    ours.absences.lose_track(number);
                }
            });
        }
    }

    /// Exchanges what two keyspaces of one hash seed hold: `each` hands over all their slots, by number.
    fn exchange(&self, other: &Keyspace, each: impl FnOnce(&dyn Fn(u16, &mut Slot, &mut Slot))) {
        // No listing begins half way.
        let _gate = self.gate.write();
        let _exchanging = self.exchanging.lock();
        self.lose_cut();
        other.lose_cut();
        let (before, after) = (self.usage(), other.usage());
        self.swap_tables(other, each);
        self.totals.add(after - before);
        other.totals.add(before - after);
    }

    /// The same, but for the totals and the cuts.
    fn swap_tables(&self, other: &Keyspace, each: impl FnOnce(&dyn Fn(u16, &mut Slot, &mut Slot))) {
        each(&|number: u16, here: &mut Slot, there: &mut Slot| {
            std::mem::swap(here, there);
            self.occupancy.set(number, !here.is_empty());
            other.occupancy.set(number, !there.is_empty());
            self.removals.forget();
            other.removals.forget();
            self.absences.note_swap(number, here, |key| self.hash(key));
            other.absences.note_swap(number, there, |key| other.hash(key));
            let number = number as usize % SLOTS;
            self.slots[number].hint.swap(&other.slots[number].hint);
        });
        for keyspace in [self, other] {
            keyspace.deadlines.outdate();
            keyspace.resized.fetch_add(u32::MAX.into(), Relaxed);
        }
    }

    /// What the keys take, all slots together.
    pub fn usage(&self) -> Usage {
        self.totals.sum()
    }

    /// The bytes of the keys in all databases, of which this is the first.
    pub fn total_bytes(self: &Arc<Self>) -> u64 {
        self.databases().map(|keyspace| keyspace.usage().bytes.max(0) as u64).sum()
    }

    /// The same, with the most that they were since the last call. So only the owner of a [`Peak`](slotcast_base::shrinkage::Peak)
    /// may ask. Databases count as if they had peaked together.
    pub fn read_memory(self: &Arc<Self>) -> Reading {
        let mut reading = Reading::default();
        for keyspace in self.databases() {
            let peak = keyspace.totals.take_peak();
            let bytes = keyspace.usage().bytes.max(0);
            reading.current += bytes as u64;
            reading.recent += peak.max(bytes) as u64;
        }
        reading
    }

    /// A number that grows by about one with each change, over all databases together.
    pub fn changes(self: &Arc<Self>) -> u64 {
        self.changes_within(Duration::MAX).unwrap_or_default()
    }

    /// The same, unless some slot stays locked for longer than `patience`.
    pub fn changes_within(self: &Arc<Self>, patience: Duration) -> Option<u64> {
        let version = |guarded: &Guarded| Some(u64::from(guarded.slot.try_lock_for(patience)?.versions().0));
        self.databases().try_fold(0, |sum: u64, keyspace| {
            let versions = keyspace.slots.iter().map(version).sum::<Option<u64>>()?;
            Some(sum.wrapping_add(
                versions.wrapping_sub(SLOTS as u64 * u64::from(first_version(keyspace.number))),
            ))
        })
    }

    /// How many keys a slot holds (those past their deadline but not yet removed included, as in Redis). It takes no lock.
    pub fn slot_len(&self, slot: u16) -> usize {
        self.slots[slot as usize % SLOTS].hint.keys()
    }

    /// Puts a record of a snapshot into its slot as it is, version included.
    pub(crate) fn restore(&self, number: u16, record: Record) {
        let added = record.usage();
        let mut slot = self.lock(number);
        let before = slot.table_memory() as i64;
        let hash = self.hash(record.key());
        self.deadlines.note((number, hash), None, record.lasts_until(), 0);
        let replaced = slot.insert(hash, record, |key| self.hash(key));
        let table = slot.table_memory() as i64 - before;
        self.follow(number, &slot, table);
        let old = replaced.map_or(Usage::default(), |old| old.usage());
        self.totals.add(added - old + Usage::of_bytes(table));
    }

    /// Which of the 64 slots from `word * 64` on may hold keys, the first in the lowest bit. The others hold none.
    pub fn occupied(&self, word: usize) -> u64 {
        self.occupancy.word(word)
    }

    /// Keeps what is known of a slot without its lock right, after a key has come or gone. Its table's memory has changed by
    /// `table`.
    #[inline]
    pub(crate) fn follow(&self, number: u16, slot: &Slot, table: i64) {
        let hint = &self.slots[number as usize % SLOTS].hint;
        hint.count_keys(slot);
        if table != 0 || slot.len() == 1 {
            self.occupancy.set(number, !slot.is_empty());
        }
        if table != 0 {
            let before = runs(hint.buckets());
            hint.follow(slot);
            self.resized.fetch_add(runs(hint.buckets()).abs_diff(before) as u64, Relaxed);
        }
    }

    /// Buckets of a slot's table, as far as can be told without its lock.
    fn buckets(&self, slot: u16) -> usize {
        self.slots[slot as usize % SLOTS].hint.buckets()
    }

    /// Starts fetching some buckets of a slot's table, from this one on.
    fn prefetch_position(&self, slot: u16, bucket: usize) {
        let hint = &self.slots[slot as usize % SLOTS].hint;
        [0, 7, 15].into_iter().for_each(|beyond| hint.prefetch((bucket + beyond) as u64));
    }

    /// Bytes that it takes when it is empty.
    pub const fn fixed_memory() -> usize {
        SLOTS * size_of::<Guarded>()
    }

    /// One slot, for those who only look or count. Changes go through [`locked::Locked`], which notes them.
    pub fn lock(&self, slot: u16) -> MutexGuard<'_, Slot> {
        self.slots[slot as usize % SLOTS].slot.lock()
    }

    /// The hash by which a slot's table finds this key.
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Starts fetching a slot, so that [`prefetch_keys`] finds it there.
    #[inline]
    pub fn prefetch_slot(&self, slot: u16) {
        slotcast_base::prefetch::prefetch(&raw const self.slots[slot as usize % SLOTS] as *const u8);
    }

    /// Starts fetching a key's place in its slot's table. Returns the key's hash.
    #[inline]
    pub fn prefetch_bucket(&self, slot: u16, key: &[u8]) -> u64 {
        let hash = self.hash(key);
        self.slots[slot as usize % SLOTS].hint.prefetch(hash);
        hash
    }
}
