//! Changing keys: the writing half of the door.
//!
//! Every method leaves the slot's tables, the totals, the record's version and the effects in agreement; that is why
//! nothing else in the crate changes a record.

use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_wire::slot::SLOTS;
use smallvec::SmallVec;

use crate::effect::{Change, Effect, Key, Scope};
use crate::event::FIELDS_EXPIRED;
use crate::locked::{Deadline, Execution, Held, Locked, WrongType};
use crate::memory::discard::discard;
use crate::memory::record::{MAX_MOVED, Record};
use crate::memory::slot::Slot;
use crate::memory::totals::Usage;
use crate::reclaim::expiry::ELEMENTS_AT_ONCE;
use crate::reclaim::uses::{Counting, Past};
use crate::removals::Removal;
use crate::snapshot::ahead::Touch;
use crate::types::value::{Typed, Value, ValueRef};

/// Keys that a flush frees itself, in about a millisecond.
const FLUSHED_IN_PLACE: i64 = 16 << 10;
/// A key whose version lags by more is not the one that was chosen for eviction: SWAPDB has brought it.
const MAX_VERSION_LAG: u32 = 1 << 16;
const ALL_SLOTS: &[(u16, u16)] = &[(0, SLOTS as u16 - 1)];

impl Locked<'_> {
    /// Sets a key to a string. A deadline that has passed removes the key.
    pub fn put_bytes(&mut self, key: &[u8], value: &[u8], deadline: Deadline) {
        if matches!(deadline, Deadline::At(at) if at <= self.now()) {
            self.remove(key);
            return;
        }
        let (hash, now, used) = (self.keyspace().hash(key), self.now(), self.now_used());
        let Some((slot_number, slot)) = self.slot_mut(key, Touch::Replace) else { return };
        let version = slot.next_version();
        let mut kept = None;
        if let Some(record) = slot.find_mut(hash, key) {
            let current = record.expires_at().filter(|_| !record.is_lapsed(now));
            let wanted = wanted(deadline, current);
            // A record past its deadline is replaced too, so `Keep` must not revive the old deadline.
            if wanted == record.expires_at() && record.overwrite(value) {
                record.set_version(version);
                used.note(record);
                self.note(slot_number, key, Change::Set);
                self.events.value_put(key, Some(false), matches!(deadline, Deadline::At(_)));
                return;
            }
            kept = wanted;
        } else if let Deadline::At(at) = deadline {
            kept = Some(at);
        }
        let over = self.insert(Record::inline(key, value, kept), version);
        self.events.value_put(key, over, matches!(deadline, Deadline::At(_)));
    }

    /// Sets a key to a collection; an empty one removes the key.
    pub fn put<T: Typed>(&mut self, key: &[u8], value: T, deadline: Deadline) {
        if value.is_empty() {
            self.remove(key);
        } else {
            self.put_value(key, value.into_value(), deadline);
        }
    }

    fn put_value(&mut self, key: &[u8], value: Value, deadline: Deadline) {
        let current = self.peek(key).and_then(Record::expires_at);
        let Some((_, slot)) = self.slot_mut(key, Touch::Replace) else { return };
        let version = slot.next_version();
        let over = self.insert(Record::of(key, value, wanted(deadline, current)), version);
        self.events.value_put(key, over, matches!(deadline, Deadline::At(_)));
    }

    /// Changes a string in place, creating it first if the key is absent; `f` must not leave it as it was (that would
    /// count as a change).
    pub fn edit_bytes<R>(&mut self, key: &[u8], f: impl FnOnce(&mut Vec<u8>) -> R) -> Result<R, WrongType> {
        match self.find(key).map(Record::value) {
            None => {
                let mut bytes = Vec::new();
                let result = f(&mut bytes);
                self.put_value(key, Value::Bytes(bytes), Deadline::Never);
                return Ok(result);
            }
            Some(ValueRef::Bytes(_)) => self.give_room(key),
            Some(ValueRef::Collection(_)) => return Err(WrongType),
        }
        let result = self.edit_if(key, |value| match value {
            Value::Bytes(bytes) => (true, Some(f(bytes))),
            _ => (false, None),
        });
        result.flatten().ok_or(WrongType)
    }

    /// Gives the string at a key an allocation of its own, if it has none. No change that anybody could see: a replica
    /// that began with a snapshot has the same strings in other places, and must count the same versions.
    fn give_room(&mut self, key: &[u8]) {
        let (keyspace, hash, number) = (self.keyspace(), self.keyspace().hash(key), self.number(key));
        let Some(slot) = self.held_slot_mut(number) else { return };
        let Some(record) = slot.find_mut(hash, key).filter(|record| !record.is_boxed()) else { return };
        let before = record.memory() as i64;
        *record = record.with_room();
        keyspace.totals.add(Usage::of_bytes(record.memory() as i64 - before));
    }

    /// Changes a collection in place, creating it first if the key is absent; removes the key if nothing is left. `f`
    /// returns whether it changed anything, and its result.
    pub fn edit<T: Typed, R>(
        &mut self,
        key: &[u8],
        f: impl FnOnce(&mut T) -> (bool, R),
    ) -> Result<R, WrongType> {
        let Some(record) = self.find(key) else {
            let mut value = T::default();
            let (_, result) = f(&mut value);
            if !value.is_empty() {
                self.put(key, value, Deadline::Never);
            }
            return Ok(result);
        };
        record.value().of::<T>().ok_or(WrongType)?;
        let edited = self.edit_if(key, |value| match T::of_mut(value) {
            Some(value) => {
                let (changed, result) = f(value);
                (changed, Some(result))
            }
            None => (false, None),
        });
        edited.flatten().ok_or(WrongType)
    }

    /// [`Locked::edit`] for a change that can serve only some of the requests that wait for the key.
    pub fn edit_within<T: Typed, R>(
        &mut self,
        key: &[u8],
        within: Scope,
        f: impl FnOnce(&mut T) -> (bool, R),
    ) -> Result<R, WrongType> {
        let earlier = self.effects.len();
        let result = self.edit(key, f);
        if let [Effect::Key { scope, .. }] = &mut self.effects[earlier..] {
            *scope = within;
        }
        result
    }

    /// Removes a key; whether it was there.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key, Change::Removed).is_some()
    }

    /// Removes a key for a reason and returns its record; `None` if it was absent (past its deadline included,
    /// then it is removed as expired).
    pub fn take(&mut self, key: &[u8], change: Change) -> Option<Record> {
        let (record, change) = self.take_out(key, change)?;
        self.events.gone(change, key);
        (change != Change::Expired).then_some(record)
    }

    /// The same, but for the event; returns what the change was.
    pub(super) fn take_out(&mut self, key: &[u8], change: Change) -> Option<(Record, Change)> {
        let hash = self.keyspace().hash(key);
        let (keyspace, now, by_wish) =
            (self.keyspace(), self.now(), self.rules >= version::REMOVALS_BY_INTENT);
        let (slot_number, slot) = self.slot_mut(key, Touch::Replace)?;
        let (before, absent_before) = (slot.table_memory(), slot.versions().1);
        let record = slot.remove(hash, key, |key| keyspace.hash(key));
        match &record {
            // That a command wants it gone counts though it isn't there: who is loading it for a cache must not bring back
            // what was just declared outdated.
            None if by_wish && change == Change::Removed => slot.count_removal(),
            None => {}
            Some(record) if by_wish && change == Change::Expired => slot.count_expiry(record),
            Some(_) => slot.count_removal(),
        }
        let step = (absent_before, slot.versions().1);
        let version = if step.0 == step.1 { record.as_ref().map(Record::version) } else { Some(step.1) };
        if let Some(version) = version {
            keyspace.removals.note(Removal { place: (slot_number, hash as u32), version, step });
        }
        let Some(record) = record else {
            if change == Change::Removed {
                self.note(slot_number, key, Change::Missed);
            }
            return None;
        };
        // Keys that come and go by themselves would leave a table in every slot: a megabyte that no eviction frees.
        if slot.is_empty() && change != Change::Removed {
            slot.clear();
        }
        if change == Change::Evicted && keyspace.uses.counting() == Counting::Adaptive {
            keyspace.uses.ghosts.bury(hash, record.last_use().count());
        }
        let table = slot.table_memory() as i64 - before as i64;
        keyspace.follow(slot_number, slot, table);
        self.tally.add(Usage::of_bytes(table) - record.usage());
        let outcome = if record.is_lapsed(now) { Change::Expired } else { change };
        // A cache may go on serving an expired value as stale, but not one that a command wanted gone.
        self.note(slot_number, key, if change == Change::Removed { change } else { outcome });
        Some((record, outcome))
    }

    /// Evicts a key, unless it has another `version` by now; how it went, if it did.
    pub fn evict(&mut self, key: &[u8], version: Option<u32>) -> Option<Change> {
        self.evict_if(key, |own| version.is_none_or(|version| version == own))
    }

    /// The same, and also if its version lags behind that, as on a replica that lacks an entry.
    pub fn evict_up_to(&mut self, key: &[u8], version: u32) -> Option<Change> {
        self.evict_if(key, |own| version.checked_sub(own).is_some_and(|lag| lag <= MAX_VERSION_LAG))
    }

    fn evict_if(&mut self, key: &[u8], is_meant: impl FnOnce(u32) -> bool) -> Option<Change> {
        let record = self.slot(key)?.find(self.keyspace().hash(key), key)?;
        if !is_meant(record.version()) {
            return None;
        }
        let Some(record) = self.take(key, Change::Evicted) else { return Some(Change::Expired) };
        // On a single node the thread that evicts makes no records.
        if self.execution == Execution::Replicated {
            record.recycle();
        }
        Some(Change::Evicted)
    }

    /// Removes a key if it is past its deadline, or those elements that are, some at a time; whether the key went.
    pub fn expire(&mut self, key: &[u8]) -> bool {
        let (hash, now) = (self.keyspace().hash(key), self.now());
        let Some(record) = self.slot(key).and_then(|slot| slot.find(hash, key)) else { return false };
        if record.expires_at().is_some_and(|deadline| deadline <= now) {
            self.take(key, Change::Expired);
            return true;
        }
        if record.lapsed_elements(now) == 0 {
            return false;
        }
        self.events.call_changes(Some(FIELDS_EXPIRED));
        let emptied = self.edit_if(key, |value| {
            value.collection_mut().into_iter().for_each(|value| value.drop_lapsed(now, ELEMENTS_AT_ONCE));
            (true, value.is_spent())
        });
        emptied.unwrap_or(false)
    }

    /// Sets or clears a key's deadline; whether the key was there. A deadline that has passed removes the key.
    pub fn set_deadline(&mut self, key: &[u8], deadline: Option<Millis>) -> bool {
        if self.peek(key).is_none() {
            return false;
        }
        if deadline.is_some_and(|deadline| deadline <= self.now()) {
            return self.remove(key);
        }
        let (keyspace, hash, now) = (self.keyspace(), self.keyspace().hash(key), self.now());
        let Some((slot_number, slot)) = self.slot_mut(key, Touch::Edit) else { return false };
        let version = slot.next_version();
        let Some(record) = slot.find_mut(hash, key) else { return false };
        let (before, lasted) = (record.usage(), record.lasts_until());
        let old = std::mem::replace(record, Record::inline(b"", b"", None));
        *record = old.with_deadline(deadline);
        record.set_version(version);
        keyspace.deadlines.note((slot_number, hash), lasted, record.lasts_until(), now);
        let after = record.usage();
        self.tally.add(after - before);
        self.note(slot_number, key, Change::Set);
        self.events.dated(key, deadline.is_some());
        true
    }

    /// Moves what a key holds to another, deadline included; whether there was anything.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> bool {
        match self.take_out(from, Change::Removed) {
            Some((record, Change::Removed)) => {
                self.put_record(record.under(to));
                self.events.renamed(from, to);
                true
            }
            lapsed => {
                lapsed.into_iter().for_each(|(_, change)| self.events.gone(change, from));
                false
            }
        }
    }

    /// Copies what a key holds to another, deadline included; whether there was anything.
    pub fn copy(&mut self, from: &[u8], to: &[u8]) -> bool {
        let copied = self.find(from).map(|record| record.copy_under(to));
        let copied = copied.map(|record| self.put_record(record)).is_some();
        if copied {
            self.events.copied(to);
        }
        copied
    }

    /// Puts a value at a key that comes from another server (RESTORE), with what that has remembered of its uses.
    pub fn restore(&mut self, key: &[u8], value: Value, deadline: Option<Millis>, past: Past) {
        self.put_record(match value {
            Value::Bytes(bytes) if bytes.len() <= MAX_MOVED => Record::inline(key, &bytes, deadline),
            Value::Bytes(mut bytes) => {
                bytes.shrink_to_fit();
                Record::of(key, Value::Bytes(bytes), deadline)
            }
            value => Record::of(key, value, deadline),
        });
        if let Some(record) = self.live(key) {
            self.now_used().go_on(record, past);
        }
        self.events.restored(key);
    }

    /// Puts a record under its own key.
    pub(super) fn put_record(&mut self, record: Record) {
        let key: SmallVec<u8, 64> = record.key().into();
        let Some((_, slot)) = self.slot_mut(&key, Touch::Replace) else { return };
        let version = slot.next_version();
        if self.insert(record, version) == Some(true) {
            self.events.gone(Change::Expired, &key);
        }
    }

    /// Removes every key of the held slots.
    pub fn flush(&mut self) {
        self.flush_ranges(ALL_SLOTS);
    }

    /// The same for those within these ranges, each given by its first and last slot.
    pub fn flush_ranges(&mut self, ranges: &[(u16, u16)]) {
        let (keyspace, counts_all) = (self.keyspace(), self.rules >= version::REMOVALS_BY_INTENT);
        // Nobody else changes the totals of a single node's database while all its slots are held.
        let is_all = self.execution == Execution::Alone && self.holds_everything() && ranges == ALL_SLOTS;
        let (mut gone, mut rubbish) =
            (if is_all { self.tally.usage() } else { Usage::default() }, Vec::new());
        let mut clear = |number: u16, slot: &mut Slot| {
            if !ranges.iter().any(|(first, last)| (*first..=*last).contains(&number)) {
                return;
            }
            if !is_all {
                let table = Usage::of_bytes(slot.table_memory() as i64);
                gone = slot.iter_fetching().fold(gone + table, |gone, record| gone + record.usage());
            }
            let (versions, table) = (slot.versions(), slot.clear());
            keyspace.follow(number, slot, table.allocation_size() as i64);
            if counts_all || !table.is_empty() {
                slot.count_removal();
            }
            rubbish.extend(keyspace.let_go(number, versions, table));
        };
        match &mut self.held {
            Held::Nothing => {}
            Held::One(number, slot) => clear(*number, slot),
            Held::Many(slots) => slots.iter_mut().for_each(|(number, slot)| clear(*number, slot)),
        }
        keyspace.spoil_listings();
        self.tally.add(Usage::default() - gone);
        if gone.keys > FLUSHED_IN_PLACE {
            discard(rubbish);
        }
        self.effects.push(Effect::Flushed);
    }

    /// Runs `f` on a live, boxed value; if it says so, stamps, accounts and notes the change.
    fn edit_if<R>(&mut self, key: &[u8], f: impl FnOnce(&mut Value) -> (bool, R)) -> Option<R> {
        let (keyspace, hash, used) = (self.keyspace(), self.keyspace().hash(key), self.now_used());
        let (slot_number, slot) = self.slot_mut(key, Touch::Edit)?;
        let version = slot.next_version();
        let record = slot.find_mut(hash, key)?;
        let (before, lasted) = (record.usage(), record.lasts_until());
        let ((changed, result), spent) = record.edit(|value| (f(value), value.is_spent()))?;
        if changed {
            record.set_version(version);
            used.note(record);
        }
        // Also what has changed nothing may have given the value another form.
        keyspace.totals.add(record.usage() - before);
        keyspace.deadlines.note((slot_number, hash), lasted, record.lasts_until(), used.now);
        if changed {
            self.events.value_changed(key);
            if spent {
                self.remove(key);
            } else {
                self.note(slot_number, key, Change::Set);
            }
        } else if keyspace.is_uncut(slot_number) {
            keyspace.not_changed(slot_number, key);
        }
        Some(result)
    }

    /// Puts a record in; if it replaces one, whether that one's time had come.
    fn insert(&mut self, mut record: Record, version: u32) -> Option<bool> {
        let (keyspace, used, now) = (self.keyspace(), self.now_used(), self.now());
        record.set_version(version);
        let hash = keyspace.hash(record.key());
        let noted = self.audience.cares_for(record.key()).then(|| Key::from(record.key()));
        let (added, lasts) = (record.usage(), record.lasts_until());
        let at = self.number(record.key());
        let slot = self.held_slot_mut(at)?;
        used.begin(&record, hash, || slot.find(hash, record.key()));
        let before = slot.table_memory() as i64;
        let replaced = slot.insert(hash, record, |key| keyspace.hash(key));
        let table = slot.table_memory() as i64 - before;
        keyspace.follow(at, slot, table);
        keyspace.absences.note_write(at, hash);
        let old = replaced.as_ref().map_or(Usage::default(), Record::usage);
        self.tally.add(added - old + Usage::of_bytes(table));
        keyspace.deadlines.note((at, hash), replaced.as_ref().and_then(Record::lasts_until), lasts, now);
        if let Some(key) = noted {
            self.effects.push(Effect::Key { slot: at, key, change: Change::Set, scope: Scope::All });
        }
        replaced.map(|old| old.is_lapsed(now))
    }

    fn note(&mut self, slot: u16, key: &[u8], change: Change) {
        if self.audience.cares_for(key) {
            self.effects.push(Effect::Key { slot, key: Key::from(key), change, scope: Scope::All });
        }
    }
}

fn wanted(deadline: Deadline, current: Option<Millis>) -> Option<Millis> {
    match deadline {
        Deadline::Keep => current,
        Deadline::Never => None,
        Deadline::At(at) => Some(at),
    }
}
