//! The door to the keyspace: the slots a request names, locked, at one moment of the log's clock.
//!
//! A command's function receives `&Locked` or `&mut Locked`; the signature is the permission. Whatever changes a key
//! passes through here (`edit` has those methods), is counted in the totals and leaves an effect. A record past its
//! deadline at `now` is absent for every method, whether or not it has been removed yet.
//!
//! Locks are taken in ascending order of slots, all at once, so requests cannot deadlock. The methods don't check
//! that a key lies in a held slot where one slot is held (the router did); with several, a foreign key is absent.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_wire::slot::{SLOTS, slot_of};
use smallvec::SmallVec;

use crate::Keyspace;
use crate::brief_wait::BriefWait;
use crate::effect::{Audience, Effect, Effects};
use crate::event::Events;
use crate::memory::record::{Record, prefetch_record_at};
use crate::memory::slot::{KeyVersion, Slot};
use crate::memory::totals::Tally;
use crate::reclaim::uses::Use;
use crate::snapshot::ahead::Touch;
use crate::territory::Territory;
use crate::types::value::{Shelf, Typed, Value, ValueRef};
use crate::version_alias::Alias;

/// The key holds another type than the command is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongType;

/// How often a request looked a key up, and found it or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Found.
    pub hits: u64,
    /// Absent.
    pub misses: u64,
}

/// What to do with a key's deadline when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// Leave it.
    Keep,
    /// The key stays until removed.
    Never,
    /// It expires then.
    At(Millis),
}

/// Which slots to lock.
#[derive(Clone, Debug)]
pub enum Needs {
    /// None: the command locks slots one after another as it walks (SCAN, DBSIZE), or looks at no key.
    Nothing,
    /// One slot.
    Slot(u16),
    /// Several; ascending, without repetition.
    Slots(SmallVec<u16, 8>),
    /// These, and further ones that show only later (a script's: [`Locked::reach`]).
    AtLeast(SmallVec<u16, 8>),
    /// Every slot (FLUSHALL, a transaction with such a command).
    Everything,
}

impl Needs {
    /// What a script needs that may come to no further slots.
    pub fn closed(self) -> Needs {
        match self {
            Needs::AtLeast(slots) => match slots[..] {
                [] => Needs::Nothing,
                [slot] => Needs::Slot(slot),
                _ => Needs::Slots(slots),
            },
            other => other,
        }
    }
}

/// A channel, and what is published there.
pub type Publication = (Box<[u8]>, Box<[u8]>);

/// How what is executed stands to other copies of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Execution {
    /// It reads this one, and changes nothing.
    #[default]
    Read,
    /// There are none.
    Alone,
    /// All execute the same.
    Replicated,
}

/// The guards of the locked slots.
pub(super) enum Held<'k> {
    Nothing,
    One(u16, MutexGuard<'k, Slot>),
    Many(Vec<(u16, MutexGuard<'k, Slot>)>),
}

/// Who locks several slots in their order shares the gate, and nobody waits for ever for another. Who locks one after the
/// other as it comes to them has the gate alone: then only those can be in its way that hold one slot and want no other.
enum Gate<'k> {
    Open,
    Shared { _guard: RwLockReadGuard<'k, ()> },
    Alone { _guard: RwLockWriteGuard<'k, ()> },
}

/// The locked slots.
pub struct Locked<'k> {
    keyspace: &'k Keyspace,
    /// Dropped before the locks.
    pub(super) tally: Tally<'k>,
    pub(super) held: Held<'k>,
    /// The keyspace's count of cuts when they were taken.
    locked_at: u32,
    gate: Gate<'k>,
    now: Millis,
    seed: Cell<u64>,
    territory: Option<&'k dyn Territory>,
    pub(super) audience: &'k dyn Audience,
    pub(super) effects: Effects,
    /// What it is called (keyspace notifications).
    pub events: Events,
    lookups: Cell<Lookups>,
    shelf: Shelf,
    /// Whether looking a key up counts as a use of it (CLIENT NO-TOUCH).
    pub counts_uses: bool,
    /// For scripts, which may do more where there are no copies.
    pub execution: Execution,
    /// By the rules of which [version](slotcast_base::version) removals count.
    pub rules: u16,
    /// What scripts may call (`command/access/permit`).
    pub permit: &'k [u8],
    /// What a script publishes: channels and messages, to be sent when it is over.
    pub messages: Vec<Publication>,
    /// The lineage that it was executed with before, in another keyspace.
    pub lineage: Option<u64>,
    /// Whether a key may have changed, since the journal last asked.
    pub is_touched: bool,
    /// Whether its [unit](crate::journal::unit) has entries for the journal.
    pub has_noted: bool,
}

/// A script that comes to more slots locks all: each further one would move more of them than the last.
const REACHED_SINGLY: usize = 512;

/// Keys whose records are fetched at the same time.
pub const FETCHED: usize = 16;

impl<'k> Locked<'k> {
    /// Locks what is needed. `now` is the leader's time (in a read: at least the log's clock), `seed` feeds random
    /// choices; `audience` would be told of the effects.
    #[inline]
    pub fn new(
        keyspace: &'k Keyspace,
        needs: &Needs,
        now: Millis,
        seed: u64,
        audience: &'k dyn Audience,
    ) -> Self {
        let gate = &keyspace.gate;
        let gate = match needs {
            Needs::Nothing | Needs::Slot(_) => Gate::Open,
            Needs::Slots(_) | Needs::Everything => Gate::Shared { _guard: gate.read() },
            Needs::AtLeast(_) => Gate::Alone { _guard: gate.write() },
        };
        let held = match needs {
            Needs::Nothing => Held::Nothing,
            Needs::Slot(slot) => Held::One(*slot, keyspace.lock(*slot)),
            Needs::Slots(slots) | Needs::AtLeast(slots) => {
                Held::Many(slots.iter().map(|slot| (*slot, keyspace.lock(*slot))).collect())
            }
            Needs::Everything => {
                Held::Many((0..SLOTS as u16).map(|slot| (slot, keyspace.lock(slot))).collect())
            }
        };
        Self {
            keyspace,
            tally: Tally::new(&keyspace.totals),
            held,
            locked_at: keyspace.cuts.load(Ordering::Relaxed),
            gate,
            now,
            seed: Cell::new(seed),
            territory: None,
            audience,
            effects: Effects::new(),
            events: Events::default(),
            lookups: Cell::default(),
            shelf: Shelf::default(),
            counts_uses: true,
            execution: Execution::Read,
            rules: NEWEST,
            permit: &[],
            messages: Vec::new(),
            lineage: None,
            is_touched: false,
            has_noted: false,
        }
    }

    /// Makes walks visit `territory` instead of the keyspace. For reads that hold no slot ([`Needs::Nothing`]).
    pub fn over(self, territory: &'k dyn Territory) -> Self {
        Self { territory: Some(territory), ..self }
    }

    /// Locks what is needed besides; false: it isn't held, and these locks were not taken to grow.
    pub fn reach(&mut self, needs: &Needs) -> bool {
        let keyspace = self.keyspace;
        match needs {
            Needs::Slot(slot) => self.reach_slot(*slot),
            Needs::Slots(slots) | Needs::AtLeast(slots) => slots.iter().all(|slot| self.reach_slot(*slot)),
            _ if self.holds_everything() => true,
            // A walk would lock, one by one, what is held already.
            Needs::Nothing | Needs::Everything => {
                let (Gate::Alone { .. }, Held::Many(held)) = (&self.gate, &mut self.held) else {
                    return false;
                };
                let mut before = std::mem::take(held).into_iter().peekable();
                let mut lock = |slot| {
                    before.next_if(|(held, _)| *held == slot).unwrap_or_else(|| (slot, keyspace.lock(slot)))
                };
                held.extend((0..SLOTS as u16).map(&mut lock));
                true
            }
        }
    }

    fn reach_slot(&mut self, slot: u16) -> bool {
        if self.held_slot(slot).is_some() {
            return true;
        }
        let (Gate::Alone { .. }, Held::Many(held)) = (&self.gate, &mut self.held) else { return false };
        if held.len() >= REACHED_SINGLY {
            return self.reach(&Needs::Everything);
        }
        held.insert(held.partition_point(|(other, _)| *other < slot), (slot, self.keyspace.lock(slot)));
        true
    }

    /// For background work that holds nothing yet ([`Needs::Nothing`]): locks a slot; false if it is busy.
    pub fn hold_unless_busy(&mut self, slot: u16, wait: &mut BriefWait) -> bool {
        wait.lock(self.keyspace, slot).map(|guard| self.held = Held::One(slot, guard)).is_some()
    }

    /// The same for all slots, or none.
    pub fn hold_all_unless_busy(&mut self) -> bool {
        let (keyspace, mut wait) = (self.keyspace, BriefWait::default());
        let Some(gate) = keyspace.gate.try_read() else { return false };
        let all = (0..SLOTS as u16).map(|slot| Some((slot, wait.lock(keyspace, slot)?)));
        let Some(all) = all.collect::<Option<Vec<_>>>() else { return false };
        (self.held, self.gate) = (Held::Many(all), Gate::Shared { _guard: gate });
        true
    }

    /// Whether every slot is locked.
    pub fn holds_everything(&self) -> bool {
        matches!(&self.held, Held::Many(slots) if slots.len() == SLOTS)
    }

    /// What walks visit instead of the keyspace.
    pub fn territory(&self) -> Option<&'k dyn Territory> {
        self.territory
    }

    /// The moment at which this executes, by the log's clock.
    pub fn now(&self) -> Millis {
        self.now
    }

    /// Executes at another moment: the log's time was shifted while it waited for its locks.
    pub fn set_now(&mut self, now: Millis) {
        self.now = now;
    }

    /// Begins another random sequence, for the next request.
    pub fn reseed(&mut self, seed: u64) {
        self.seed.set(seed);
    }

    /// Where its random sequence stands.
    pub fn seed(&self) -> u64 {
        self.seed.get()
    }

    /// The next number of this request's seeded random sequence (splitmix64): equal on every replica.
    pub fn random(&self) -> u64 {
        self.seed.set(self.seed.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mut z = self.seed.get();
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// The whole keyspace, for its totals.
    pub fn keyspace(&self) -> &'k Keyspace {
        self.keyspace
    }

    /// Lets others see how the numbers of keys have changed, before the locks are released.
    #[inline]
    pub fn publish_counts(&mut self) {
        self.tally.publish();
    }

    /// What happened so far that the audience cares for, in order; the locks are still held.
    pub fn effects(&self) -> &[Effect] {
        &self.effects
    }

    /// How many keys were looked up so far.
    pub fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// Starts fetching the records of the next keys, [`FETCHED`] at most: one after the other each would be waited for.
    pub fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let places: SmallVec<_, FETCHED> = keys
            .take(FETCHED)
            .map(|key| (self.number(key), key))
            .map(|(slot, key)| (slot, self.keyspace.prefetch_bucket(slot, key)))
            .collect();
        for (slot, hash) in places {
            self.held_slot(slot)
                .and_then(|held| held.likely_address(hash))
                .into_iter()
                .for_each(prefetch_record_at);
        }
    }

    /// Finds a live record and notes the use.
    pub fn find(&self, key: &[u8]) -> Option<&Record> {
        let record = self.peek(key)?;
        if self.counts_uses {
            self.now_used().note(record);
        }
        Some(record)
    }

    /// Notes a use of a key, also for a connection whose reads are none; whether it is there.
    pub fn use_now(&self, key: &[u8]) -> bool {
        let found = self.peek(key);
        found.inspect(|record| self.now_used().note(record)).is_some()
    }

    /// Finds a live record without noting a use (OBJECT, TTL, TOUCH's opposite).
    pub fn peek(&self, key: &[u8]) -> Option<&Record> {
        let found = self.live(key);
        let Lookups { hits, misses } = self.lookups.get();
        let found_one = u64::from(found.is_some());
        self.lookups.set(Lookups { hits: hits + found_one, misses: misses + 1 - found_one });
        found
    }

    /// Whether no live record is there; nothing is counted.
    pub fn is_absent(&self, key: &[u8]) -> bool {
        self.live(key).is_none()
    }

    /// Finds a live record; nothing is counted.
    pub fn live(&self, key: &[u8]) -> Option<&Record> {
        let record = self.slot(key)?.find(self.keyspace.hash(key), key)?;
        (!record.is_lapsed(self.now)).then_some(record)
    }

    /// The string at a key.
    pub fn string(&self, key: &[u8]) -> Result<Option<&[u8]>, WrongType> {
        self.find(key).map(|record| record.string().ok_or(WrongType)).transpose()
    }

    /// The value at a key, if it is of this type.
    pub fn get<T: Typed>(&self, key: &[u8]) -> Result<Option<&T>, WrongType> {
        let typed = |record| self.collection(record).and_then(T::of).ok_or(WrongType);
        self.find(key).map(typed).transpose()
    }

    /// The collection that a record holds, if it is no string.
    pub fn collection<'a>(&'a self, record: &'a Record) -> Option<&'a Value> {
        match record.value() {
            ValueRef::Bytes(_) => None,
            ValueRef::Collection(lent) => Some(self.shelf.keep(lent)),
        }
    }

    /// The state of a key, for WATCH.
    pub fn stamp(&self, key: &[u8]) -> KeyVersion {
        let Some(slot) = self.slot(key) else { return KeyVersion::Absent(0) };
        let own = slot.stamp(slot.find(self.keyspace.hash(key), key), self.peek(key).is_some());
        self.alias(key).map_or(own, |alias| alias.translate(own))
    }

    fn alias(&self, key: &[u8]) -> Option<Alias> {
        self.keyspace.aliases.get(key).filter(|_| self.execution == Execution::Replicated)
    }

    /// The same as text, for clients: each change of the key makes it another one, for ever.
    pub fn version(&self, key: &[u8]) -> String {
        let lineage = self.lineage.or_else(|| Some(self.alias(key)?.lineage));
        let lineage = lineage.unwrap_or_else(|| self.keyspace.lineage.load(Ordering::Acquire));
        match self.stamp(key) {
            KeyVersion::Present(version) => format!("{lineage}-{version}"),
            KeyVersion::Absent(version) => {
                self.keyspace.removals.expect_questions();
                format!("{lineage}-absent-{version}")
            }
        }
    }

    /// Whether this replica knows that a key was neither written nor deleted since it was absent with this [version](Locked::version).
    /// Replicas differ in what they know, so apply must not ask.
    pub fn is_untouched_since(&self, key: &[u8], version: &[u8]) -> bool {
        let keyspace = self.keyspace();
        let prefix = format!("{}-absent-", keyspace.lineage.load(Ordering::Relaxed));
        let number = version.strip_prefix(prefix.as_bytes()).and_then(|number| str::from_utf8(number).ok());
        let (Some(Ok(seen)), Some(slot)) = (number.map(str::parse::<u32>), self.slot(key)) else {
            return false;
        };
        let (hash, now) = (keyspace.hash(key), slot.versions().1);
        // A record that was past its deadline then may still be there.
        let written = slot.find(hash, key).map_or(0, |record| record.version());
        written <= seen
            && (seen == now.max(written)
                || keyspace.removals.spare((self.number(key), hash as u32), seen, now))
    }

    /// A use of records now.
    #[inline]
    pub(super) fn now_used(&self) -> Use<'k> {
        let is_read = self.execution == Execution::Read;
        Use { uses: &self.keyspace.uses, now: self.now, lot: self.seed.get(), is_read }
    }

    pub(super) fn slot(&self, key: &[u8]) -> Option<&Slot> {
        match &self.held {
            Held::One(_, slot) => Some(slot),
            _ => self.held_slot(slot_of(key)),
        }
    }

    /// The slot of a key that is about to change: the one way there. A cut that still needs the key as it is gets it.
    pub(super) fn slot_mut(&mut self, key: &[u8], touch: Touch) -> Option<(u16, &mut Slot)> {
        let (keyspace, number, locked_at) = (self.keyspace, self.number(key), self.locked_at);
        self.is_touched = true;
        let slot = self.held_slot_mut(number)?;
        if keyspace.is_uncut(number) {
            keyspace.before_change((number, slot), Some(key), touch, locked_at);
        }
        Some((number, slot))
    }

    /// Gives all absent keys of a held slot another version, also for those who watch them.
    pub fn renew_absence(&mut self, number: u16) {
        let (keyspace, locked_at) = (self.keyspace, self.locked_at);
        let Some(slot) = self.held_slot_mut(number) else { return };
        if keyspace.is_uncut(number) {
            keyspace.before_change((number, slot), None, Touch::Edit, locked_at);
        }
        slot.count_removal();
        keyspace.absences.lose_track(number);
    }

    /// The slot a key is looked up in: the held one, if there is one.
    pub(super) fn number(&self, key: &[u8]) -> u16 {
        match &self.held {
            Held::One(number, _) => *number,
            _ => slot_of(key),
        }
    }

    pub(super) fn held_slot(&self, slot: u16) -> Option<&Slot> {
        match &self.held {
            Held::Nothing => None,
            Held::One(number, held) => (*number == slot).then_some(&**held),
            Held::Many(slots) if slots.len() == SLOTS => slots.get(slot as usize).map(|(_, held)| &**held),
            Held::Many(slots) => {
                slots.binary_search_by_key(&slot, |(number, _)| *number).ok().map(|at| &*slots[at].1)
            }
        }
    }

    pub(super) fn held_slot_mut(&mut self, slot: u16) -> Option<&mut Slot> {
        match &mut self.held {
            Held::Nothing => None,
            Held::One(number, held) => (*number == slot).then_some(&mut **held),
            Held::Many(slots) => {
                let at = match slots.len() {
                    SLOTS => slot as usize,
                    _ => slots.binary_search_by_key(&slot, |(number, _)| *number).ok()?,
                };
                slots.get_mut(at).map(|(_, held)| &mut **held)
            }
        }
    }
}
