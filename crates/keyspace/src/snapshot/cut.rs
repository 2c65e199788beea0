//! The state of a shard's databases at one moment, written while they change.
//!
//! A cut is a walk over the slots that writes what each held at the cut, a slice at a time, and a watch on what changes
//! ahead of the walk (`watch`). Beginning one looks at no key, and any number may run at once.
//! The first change of a slot that is still to be written notes the slot's versions; every record that has a newer one was changed
//! since the cut. So a change writes the *record* it is about to change first, unless that has been done, and the walk leaves out
//! what is newer than the cut: each record of the cut is written once, and a change costs one record, not one slot.
//!
//! What is written ahead, in whichever database, is pulled before the walk goes on. If it grows too much, writers wait (`backlog`).
//! A flush hands its tables over as they are, and they are written and freed in slices too. Dropping a cut ends it.
//!
//! A large collection is only cloned under the lock, which shares its blocks (`collection`), and is written in slices afterwards.
//!
//! A large slot (one hash tag) is written in slices too. The walk lists its records, 16 bytes each, and goes through them by version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::MutexGuard;
use slotcast_wire::slot::SLOTS;

use crate::locked::Locked;
use crate::memory::record::Record;
use crate::snapshot::ahead::{Ahead, Large, Lost, is_large};
use crate::snapshot::backlog::{Backlog, STALLED};
use crate::snapshot::item::{Form, ITEMS, RESUMABLE};
use crate::{Keyspace, first_version};

/// Bytes in a chunk, at most. It is written in about a third of a millisecond.
pub const MAX_CHUNK: usize = 128 << 10;

/// The walk waits so long for a slot, then looks at the backlog again: the slot's writer may be waiting for room there.
const LOCK_PATIENCE: Duration = Duration::from_millis(2);

const ENDED: Lost = Lost("it has ended");

/// As a snapshot's items, but for the scripts that EVALSHA knows: a single node forgets them when it stops, as Redis does.
pub const WITHOUT_SCRIPTS: Form = Form { script: |_, _, _| {}, ..ITEMS };

/// Cuts all databases of a shard. To be called between two changes, by the thread that makes them. After one that has stalled
/// it is [patient](Cut::patient).
pub fn cut(first: &Arc<Keyspace>) -> Cut {
    let mut cut = Cut::new(ITEMS).with_scripts(first);
    cut.add(first, |_| true);
    cut.notes_stalls = true;
    let has_stalled = first.watchers.lock().has_stalled;
    if has_stalled { cut.patient() } else { cut }
}

/// The same for one slot of the first database, without scripts. Each [slice](Cut::slice) can be [staged](Keyspace::stage_more) by
/// itself.
pub fn cut_slot(first: &Arc<Keyspace>, number: u16) -> Cut {
    let mut cut = Cut::new(RESUMABLE);
    cut.add_database(first, 0, |slot| slot == number);
    cut
}

/// See the module's documentation. An iterator over the snapshot's bytes, in chunks of at most [`MAX_CHUNK`]. Each chunk is of one
/// [database](Cut::database), which changes only between two records.
pub struct Cut {
    backlog: Arc<Backlog>,
    form: Form,
    slice: usize,
    /// For each of the backlog's parts: its shard's first database, and its own number at the cut.
    parts: Vec<(Arc<Keyspace>, u32)>,
    /// The part that the last slice was of.
    last: usize,
    /// The part and the slot that the walk has come to.
    walked: usize,
    slot: u16,
    /// If that slot is large: versions and hashes of its records that are left, the oldest last.
    unwritten: Vec<(u32, u64)>,
    /// The collection that is being written.
    large: Option<Large>,
    /// Of a slice that was longer than a chunk; at first, all scripts.
    rest: Bytes,
    ended: bool,
    /// Whether the next [`cut`] learns how it has ended.
    notes_stalls: bool,
}

impl Iterator for Cut {
    type Item = Result<Bytes, Lost>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            match self.next_slice() {
                Ok(slice) => self.rest = slice.into(),
                Err(lost) => return Some(Err(lost)),
            }
        }
        let chunk = self.rest.split_to(self.rest.len().min(MAX_CHUNK));
        self.note_taken(chunk.len());
        (!chunk.is_empty()).then_some(Ok(chunk))
    }
}

impl Cut {
    /// Of no keys yet. They are added before anything is pulled.
    pub fn new(form: Form) -> Cut {
        Cut::within(form, MAX_CHUNK, None)
    }

    pub(super) fn within(form: Form, slice: usize, limit: Option<usize>) -> Cut {
        let backlog = Arc::new(Backlog::new(limit));
        let (parts, last, walked, slot, unwritten, large, rest, ended) = Default::default();
        Cut {
            backlog,
            form,
            slice,
            parts,
            last,
            walked,
            slot,
            unwritten,
            large,
            rest,
            ended,
            notes_stalls: false,
        }
    }

    /// Of the databases that are [held](crate::snapshot::hold).
    pub fn of_held(first: &Arc<Keyspace>, held: &[Locked<'_>], form: Form) -> Cut {
        let mut cut = Cut::new(form);
        held.iter().for_each(|locked| cut.add_database(first, locked.keyspace().number, |_| true));
        cut
    }

    /// Lets writers wait longer for a consumer that stands still, as one does that writes to a busy disk.
    pub fn patient(self) -> Cut {
        self.backlog.state.lock().throttle.is_patient = true;
        self
    }

    /// For a consumer that must not hold writers up: the cut is lost once they have waited for so long, and little was pulled.
    pub fn limit_patience(&self, patience: Duration) {
        self.backlog.state.lock().throttle.patience = Some(patience);
    }

    /// For a client's cut: from now on it is lost rather than hold one write up for long, as a slow reader of a huge value would.
    pub fn bound_each_wait(&self) {
        self.backlog.state.lock().bounds_each_wait = true;
    }

    /// Begins with the functions and scripts that a shard has now.
    pub fn with_scripts(mut self, first: &Keyspace) -> Cut {
        let mut scripts = Vec::new();
        first.libraries.all().iter().for_each(|library| (self.form.functions)(&library.text, &mut scripts));
        for (text, origin) in first.scripts.all() {
            (self.form.script)(&text, origin, &mut scripts);
        }
        self.rest = scripts.into();
        self
    }

    /// Adds the `wanted` slots of a shard's database 0 and all of its other databases, which slots do not divide. To be called
    /// between two of its changes.
    pub fn add(&mut self, first: &Arc<Keyspace>, wanted: impl Fn(u16) -> bool) {
        self.add_slots(first, wanted);
        for keyspace in first.databases().filter(|keyspace| keyspace.number > 0) {
            self.add_database(first, keyspace.number, |_| true);
        }
    }

    /// The same without the other databases.
    pub fn add_slots(&mut self, first: &Arc<Keyspace>, wanted: impl Fn(u16) -> bool) {
        self.add_database(first, 0, wanted);
    }

    fn add_database(&mut self, first: &Arc<Keyspace>, number: u32, wanted: impl Fn(u16) -> bool) {
        let mut state = self.backlog.state.lock();
        if state.lost.is_none() {
            state.parts.push(Ahead::new(self.slice, self.form, (number, first_version(number)), wanted));
            drop(state);
            first.database(number).watch_for_cut(&self.backlog, self.parts.len());
            self.parts.push((first.clone(), number));
        }
    }

    /// The database of the last chunk.
    pub fn database(&self) -> u32 {
        self.parts.get(self.last).map_or(0, |(_, number)| *number)
    }

    /// Bytes that are held because they have not been pulled yet.
    pub fn held(&self) -> usize {
        self.backlog.state.lock().held()
    }

    /// Whether writers will soon wait unless it is pulled.
    pub fn is_urgent(&self) -> bool {
        let state = self.backlog.state.lock();
        state.held() >= state.limit() / 4
    }

    /// The next items, whole ones however long they are; none: that was all.
    pub fn slice(&mut self) -> Result<Vec<u8>, Lost> {
        self.next_slice().inspect(|slice| self.note_taken(slice.len()))
    }

    fn note_taken(&self, bytes: usize) {
        let mut state = self.backlog.state.lock();
        state.is_pulled = false;
        state.throttle.note_taken(bytes);
        self.backlog.room.notify_all();
    }

    fn next_slice(&mut self) -> Result<Vec<u8>, Lost> {
        let mut out = Vec::with_capacity(self.slice + self.slice / 4);
        while out.is_empty() && !self.ended {
            self.take_ahead(&mut out).inspect_err(|_| self.end())?;
            if let Some(mut large) = self.large.take() {
                if !large.write(self.slice, &mut out) {
                    self.large = Some(large);
                } else if let Some(ahead) = self.backlog.state.lock().parts.get_mut(self.last) {
                    ahead.release(&large);
                }
            } else if self.walked == self.parts.len() {
                self.end();
            } else if self.last == self.walked && out.len() < self.slice / 8 * 7 {
                while out.len() < self.slice && self.walk(&mut out).is_some() {}
            }
        }
        Ok(out)
    }

    /// Chooses the part that holds most, or else the one that is walked. Takes what was written ahead there and, if that is little,
    /// the next large collection.
    fn take_ahead(&mut self, out: &mut Vec<u8>) -> Result<(), Lost> {
        let mut state = self.backlog.state.lock();
        state.lost.map_or(Ok(()), Err)?;
        state.is_pulled = true;
        if self.large.is_some() {
            return Ok(());
        }
        // Other threads write ahead until the walk is over: it is all only if nothing is there after that.
        if usize::from(self.slot) == SLOTS && !state.parts[self.walked].has_any() {
            (self.walked, self.slot) = (self.walked + 1, 0);
        }
        let is_full = state.held() >= state.limit();
        let waiting =
            (0..).zip(&state.parts).filter(|(_, part)| part.has_much() || is_full && part.has_any());
        self.last = waiting.max_by_key(|(_, part)| part.held()).map_or(self.walked, |(number, _)| number);
        if let Some(ahead) = state.parts.get_mut(self.last) {
            ahead.drain(out);
            self.large = if out.len() < self.slice { ahead.take_large() } else { None };
        }
        Ok(())
    }

    /// Writes the next slot, or some of a large one. `None`: the walk is over, or something else comes first.
    fn walk(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let state = self.backlog.state.lock();
        let ahead = state.parts.get(self.walked).filter(|ahead| !ahead.has_large())?;
        let (next, lies_in) = ((self.slot..SLOTS as u16).find(|slot| ahead.is_pending(*slot)), ahead.lies_in);
        drop(state);
        if next != Some(self.slot) {
            (self.slot, self.unwritten) = (next.unwrap_or(SLOTS as u16), Vec::new());
        }
        let (number, keyspace) = (next?, self.parts[self.walked].0.database(lies_in));
        let slot = keyspace.slots[usize::from(number)].slot.try_lock_for(LOCK_PATIENCE)?;
        let is_unlisted = self.unwritten.is_empty() && is_large(&slot, self.slice);
        let mut state = self.backlog.state.lock();
        // It may have been written ahead, flushed or swapped before the slot was locked.
        let is_same = |ahead: &&mut Ahead| ahead.lies_in == lies_in && ahead.is_pending(number);
        let ahead = state.parts.get_mut(self.walked).filter(is_same)?;
        if is_unlisted {
            drop(state);
            let place = |record: &Record| (record.version(), keyspace.hash(record.key()));
            self.unwritten = slot.iter_fetching().map(place).collect();
            drop(slot);
            self.unwritten.sort_unstable_by(|one, other| other.cmp(one));
            return Some(());
        }
        let find = |version, hash| {
            slot.find_by(hash, |record| record.version() == version && keyspace.hash(record.key()) == hash)
        };
        match self.unwritten.is_empty() {
            true => ahead.write_slot(number, &slot, out),
            false => ahead.write_part((number, &slot), &mut self.unwritten, find, out),
        }
        // The next step may want the same locks at once, and would get them before a writer that is blocked on one.
        MutexGuard::unlock_fair(state);
        MutexGuard::unlock_fair(slot);
        self.unwritten.is_empty().then_some(())
    }

    fn end(&mut self) {
        self.ended = true;
        let has_stalled = self.backlog.state.lock().lost == Some(STALLED);
        if std::mem::take(&mut self.notes_stalls)
            && (has_stalled || self.walked == self.parts.len())
            && let Some((first, _)) = self.parts.first()
        {
            first.watchers.lock().has_stalled = has_stalled;
        }
        self.backlog.state.lock().end(ENDED);
        self.backlog.room.notify_all();
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_base::id::StreamId;
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Needs};
    use crate::snapshot::{Reader, digest};
    use crate::types::consumer_group::Group;
    use crate::types::hash::Hash;
    use crate::types::list::{End, List};
    use crate::types::set::Set;
    use crate::types::sorted_set::SortedSet;
    use crate::types::stream::Stream;

    /// Slices of so few bytes that a walk takes many.
    const SMALL: usize = 64;

    /// One for which no writer waits.
    fn cut_within(keyspace: &Arc<Keyspace>, slice: usize) -> Cut {
        let mut cut = Cut::within(ITEMS, slice, Some(usize::MAX));
        cut.add(keyspace, |_| true);
        cut
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u8, u8),
        HashSet(u8, u8),
        /// Removes a field that may be there or not.
        HashRemove(u8, u8),
        Append(u8),
        Remove(u8),
        Rename(u8, u8),
        Copy(u8, u8),
        Deadline(u8, Option<u8>),
        /// Removes a key if its time has come, and lets time pass.
        Expire(u8),
        /// Two changes under one guard, as a transaction makes them.
        Both(u8, u8),
        Flush,
        FlushSlot(u8),
        RenewAbsence(u8),
        Pull(u8),
        /// Only before a cut: the slots' versions are nearly at their end.
        Count,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = 0..12u8;
        let step = prop_oneof![
            4 => (key.clone(), any::<u8>()).prop_map(|(key, length)| Step::Put(key, length)),
            3 => (key.clone(), 0..4u8).prop_map(|(key, field)| Step::HashSet(key, field)),
            2 => (key.clone(), 0..5u8).prop_map(|(key, field)| Step::HashRemove(key, field)),
            2 => key.clone().prop_map(Step::Append),
            2 => key.clone().prop_map(Step::Remove),
            1 => (key.clone(), key.clone()).prop_map(|(from, to)| Step::Rename(from, to)),
            1 => (key.clone(), key.clone()).prop_map(|(from, to)| Step::Copy(from, to)),
            2 => (key.clone(), any::<Option<u8>>()).prop_map(|(key, at)| Step::Deadline(key, at)),
            2 => key.clone().prop_map(Step::Expire),
            1 => (key.clone(), key.clone()).prop_map(|(one, other)| Step::Both(one, other)),
            1 => Just(Step::Flush),
            1 => key.clone().prop_map(Step::RenewAbsence),
            1 => key.clone().prop_map(Step::FlushSlot),
            4 => (0..4u8).prop_map(Step::Pull),
            1 => Just(Step::Count),
        ];
        proptest::collection::vec(step, 0..60)
    }

    /// Keys in three slots.
    fn key(n: u8) -> Vec<u8> {
        format!("{{{}}}{n}", n % 3).into_bytes()
    }

    struct Bench {
        keyspace: Arc<Keyspace>,
        now: u64,
    }

    impl Bench {
        fn new() -> Self {
            Self { keyspace: Arc::new(Keyspace::new()), now: 1 }
        }

        /// With the keys' slots held.
        fn locked<R>(&self, f: impl FnOnce(&mut Locked<'_>) -> R) -> R {
            let mut slots = [0, 1, 2].map(|n| slot_of(&key(n)));
            slots.sort();
            let needs = Needs::Slots(slots.into_iter().collect());
            f(&mut Locked::new(&self.keyspace, &needs, self.now, 0, &Nobody))
        }

        fn put(&self, key: &[u8], length: usize) {
            self.locked(|locked| locked.put_bytes(key, &vec![b'x'; length], Deadline::Keep));
        }

        fn step(&mut self, step: &Step) {
            let now = self.now;
            match step {
                Step::Put(n, length) => self.put(&key(*n), *length as usize / 4),
                Step::HashSet(n, field) => self.locked(|locked| {
                    let _ =
                        locked.edit(&key(*n), |hash: &mut Hash| (true, hash.set(&[*field], b"value", now)));
                }),
                Step::HashRemove(n, field) => self.locked(|locked| {
                    let _ = locked.edit(&key(*n), |hash: &mut Hash| (hash.remove(&[*field], now), ()));
                }),
                Step::Append(n) => self.locked(|locked| {
                    let _ = locked.edit_bytes(&key(*n), |bytes| bytes.push(b'y'));
                }),
                Step::Remove(n) => self.locked(|locked| _ = locked.remove(&key(*n))),
                Step::Rename(from, to) => self.locked(|locked| _ = locked.rename(&key(*from), &key(*to))),
                Step::Copy(from, to) => self.locked(|locked| _ = locked.copy(&key(*from), &key(*to))),
                Step::Deadline(n, after) => self.locked(|locked| {
                    locked.set_deadline(&key(*n), after.map(|after| now + after as u64 / 4));
                }),
                Step::Expire(n) => {
                    self.now += 5;
                    self.locked(|locked| _ = locked.expire(&key(*n)));
                }
                Step::Both(one, other) => self.locked(|locked| {
                    let mut hash = Hash::default();
                    hash.set(b"f", b"v", now);
                    hash.date(b"f", (one > other).then_some(now + 7));
                    locked.put(&key(*one), hash, Deadline::Never);
                    locked.rename(&key(*one), &key(*other));
                }),
                Step::RenewAbsence(n) => self.locked(|locked| locked.renew_absence(slot_of(&key(*n)))),
                Step::Flush => self.locked(|locked| locked.flush()),
                Step::FlushSlot(n) => {
                    let slot = slot_of(&key(*n));
                    Locked::new(&self.keyspace, &Needs::Slot(slot), self.now, 0, &Nobody).flush();
                }
                Step::Count => {
                    for n in 0..3 {
                        let slot = slot_of(&key(n));
                        let mut slot = self.keyspace.lock(slot);
                        // As after very many changes: the records keep their versions.
                        let (version, removed) = slot.versions();
                        slot.set_versions((version.max(u32::MAX - 18), removed));
                    }
                }
                Step::Pull(_) => {}
            }
        }

        fn step_during(&mut self, step: &Step) {
            if !matches!(step, Step::Count) {
                self.step(step);
            }
        }

        fn state(&self) -> State {
            state(&self.keyspace)
        }
    }

    /// Digests and versions of the keys' slots, and what the keyspace holds.
    type State = ([(u64, (u32, u32)); 3], i64, i64);

    fn state(keyspace: &Keyspace) -> State {
        let slot = |number| (digest(keyspace, number), keyspace.lock(number).versions());
        let usage = keyspace.usage();
        ([0, 1, 2].map(|n| slot(slot_of(&key(n)))), usage.keys, usage.volatile)
    }

    fn restore(chunks: impl Iterator<Item = Bytes>) -> State {
        let mut reader = Reader::new(Keyspace::new());
        chunks.for_each(|chunk| reader.take(&chunk).unwrap());
        state(&reader.finish().unwrap())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn a_cut_shows_the_state_it_was_made_of_whatever_changes_meanwhile(before in steps(), during in steps()) {
            let mut bench = Bench::new();
            before.iter().for_each(|step| bench.step(step));
            let expected = bench.state();
            let mut cut = cut_within(&bench.keyspace, SMALL);
            let (mut chunks, mut second) = (Vec::new(), None);
            for (nth, step) in during.iter().enumerate() {
                if nth == during.len() / 2 {
                    second = Some((bench.state(), cut_within(&bench.keyspace, SMALL)));
                }
                if let Step::Pull(count) = step {
                    chunks.extend(cut.by_ref().take(*count as usize).map(Result::unwrap));
                }
                bench.step_during(step);
            }
            chunks.extend(cut.map(Result::unwrap));
            prop_assert!(restore(chunks.into_iter()) == expected);
            prop_assert!(second.is_none_or(|(expected, cut)| restore(cut.map(Result::unwrap)) == expected));
            // Nothing is left of it, and the next cut is as right.
            prop_assert_eq!(bench.keyspace.held_for_cut(), 0);
            let expected = bench.state();
            prop_assert!(restore(cut_within(&bench.keyspace, SMALL).map(Result::unwrap)) == expected);
        }

        #[test]
        fn a_cut_given_up_half_way_leaves_nothing_behind(before in steps(), during in steps(), pulled in 0..9usize) {
            let mut bench = Bench::new();
            before.iter().for_each(|step| bench.step(step));
            let mut cut = cut_within(&bench.keyspace, SMALL);
            let _ = cut.by_ref().take(pulled).count();
            during.iter().for_each(|step| bench.step_during(step));
            drop(cut);
            prop_assert_eq!(bench.keyspace.held_for_cut(), 0);
            let expected = bench.state();
            let mut cut = cut_within(&bench.keyspace, SMALL);
            let first: Vec<Bytes> = cut.by_ref().take(pulled).map(Result::unwrap).collect();
            during.iter().for_each(|step| bench.step_during(step));
            prop_assert!(restore(first.into_iter().chain(cut.map(Result::unwrap))) == expected);
        }
    }

    /// Adds the element `new` to a collection of each type, and takes an `old` one out.
    fn change_each_type(locked: &mut Locked<'_>, new: u64, old: Option<u64>) {
        let (name, id) = (|n: u64| format!("member:{n}").into_bytes(), |ms| StreamId { ms, seq: 1 });
        let added = &name(new)[..];
        let set = |set: &mut Set| (set.add(added), old.map(|n| set.remove(&name(n))));
        let hash = |hash: &mut Hash| {
            hash.set(added, added, 0);
            hash.date(added, Some(1000 + new));
            (true, old.map(|n| hash.remove(&name(n), 0)))
        };
        let list = |list: &mut List| (true, (list.push(End::Left, added), old.map(|_| list.pop(End::Right))));
        let sorted = |set: &mut SortedSet| {
            (true, (set.set(added, (new % 97) as f64), old.map(|n| set.remove(&name(n)))))
        };
        let stream = |stream: &mut Stream| {
            stream.append(id(new), std::iter::once((added, added)));
            stream.add_group(b"group", Group::new(id(0), None));
            stream.edit_group(b"group", |group| group.assign(id(new), b"consumer", 1, 1));
            (true, old.map(|n| stream.remove(id(n))))
        };
        locked.edit(&key(0), set).unwrap();
        locked.edit(&key(1), hash).unwrap();
        locked.edit(&key(2), list).unwrap();
        locked.edit(&key(3), sorted).unwrap();
        locked.edit(&key(4), stream).unwrap();
    }

    #[test]
    fn large_collections_are_written_in_slices_while_they_change() {
        const MEMBERS: u64 = 10_000;
        let (bench, bytes) = (Bench::new(), 4000);
        (0..MEMBERS).for_each(|n| bench.locked(|locked| change_each_type(locked, n, None)));
        let expected = bench.state();
        let mut chunks = Vec::new();
        for (n, chunk) in (0..).zip(cut_within(&bench.keyspace, bytes)) {
            chunks.push(chunk.unwrap());
            bench.locked(|locked| change_each_type(locked, MEMBERS + n, Some(n * 37 % MEMBERS)));
        }
        assert!(chunks.iter().all(|chunk| chunk.len() < 2 * bytes));
        assert!(restore(chunks.into_iter()) == expected);
        bench.locked(|locked| locked.flush());
        assert_eq!(bench.keyspace.usage().bytes, 0);
    }

    #[test]
    fn a_large_slot_is_written_in_slices_while_it_changes() {
        let (bench, bytes) = (Bench::new(), 1000);
        let name = |n: usize| format!("{{0}}{}", n % 2000).into_bytes();
        (0..2000).for_each(|n| bench.put(&name(n), 20));
        let expected = bench.state();
        let mut chunks = Vec::new();
        for (n, chunk) in cut_within(&bench.keyspace, bytes).enumerate() {
            chunks.push(chunk.unwrap());
            bench.put(&name(n * 397), 21);
            if n == 50 {
                bench.locked(|locked| locked.flush());
            }
        }
        assert!(chunks.len() > 50 && chunks.iter().all(|chunk| chunk.len() < 2 * bytes));
        let values = chunks.concat().windows(20).filter(|bytes| *bytes == [b'x'; 20]).count();
        assert_eq!(values, 2000, "each record once");
        assert!(restore(chunks.into_iter()) == expected);
    }

    #[test]
    fn a_slot_is_staged_slice_by_slice_and_cuts_of_the_target_show_what_had_come() {
        let (from, number) = (Bench::new(), slot_of(&key(0)));
        let to_slot =
            |locked: &mut Locked<'_>, n: u8| locked.rename(&key(n), format!("{{0}}type{n}").as_bytes());
        (0..300).for_each(|n| from.locked(|locked| change_each_type(locked, n, None)));
        (0..5).for_each(|n| from.locked(|locked| _ = to_slot(locked, n)));
        (0..255).for_each(|n| from.put(&key(n), 50));
        let (expected, mut head) = (from.state().0[0], Vec::new());
        from.keyspace.write_versions(number, &mut head);
        let bytes = 1000;
        let mut moving = Cut::within(RESUMABLE, bytes, None);
        moving.add(&from.keyspace, |slot| slot == number);
        let mut slices = Vec::new();
        while let Some(slice) = Some(moving.slice().unwrap()).filter(|slice| !slice.is_empty()) {
            from.put(&key((slices.len() * 7) as u8), 9);
            slices.push(slice);
        }
        assert!(slices.len() > 40 && slices.iter().all(|slice| slice.len() < 20 * bytes));
        for cut_at in (0..slices.len()).step_by(7) {
            let to = Bench::new();
            to.keyspace.stage(number, &head).unwrap();
            slices[..cut_at].iter().for_each(|slice| to.keyspace.stage_more(number, slice).unwrap());
            let (mut running, mut reader) = (cut_within(&to.keyspace, bytes), Reader::new(Keyspace::new()));
            for slice in &slices[cut_at..] {
                to.keyspace.stage_more(number, slice).unwrap();
                running.next().into_iter().for_each(|chunk| reader.take(&chunk.unwrap()).unwrap());
            }
            running.for_each(|chunk| reader.take(&chunk.unwrap()).unwrap());
            let restarted = reader.finish().unwrap();
            slices[cut_at..].iter().for_each(|slice| restarted.stage_more(number, slice).unwrap());
            assert_eq!([to.state().0[0], state(&restarted).0[0]], [expected; 2], "cut after {cut_at}");
            to.keyspace.vacate([number].into_iter());
            assert_eq!((to.keyspace.usage().keys, to.keyspace.usage().bytes), (0, 0));
        }
    }

    #[test]
    fn after_a_stall_cuts_are_patient_until_one_ends() {
        let bench = Bench::new();
        let is_patient = || cut(&bench.keyspace).backlog.state.lock().throttle.is_patient;
        assert!(!is_patient());
        cut(&bench.keyspace).backlog.state.lock().end(STALLED);
        assert_eq!([is_patient(), is_patient()], [true; 2]);
        assert!(cut(&bench.keyspace).all(|chunk| chunk.is_ok()));
        assert!(!is_patient());
    }

    #[test]
    fn a_slot_is_watched_until_it_is_written_and_no_longer() {
        let bench = Bench::new();
        bench.put(&key(1), 10);
        let slot = slot_of(&key(1));
        let running = cut(&bench.keyspace);
        assert!(bench.keyspace.is_uncut(slot));
        drop(running);
        bench.put(&key(1), 10);
        assert!(!bench.keyspace.is_uncut(slot), "a change looks once whether the cut still runs");
    }

    #[test]
    fn versions_that_begin_anew_do_not_pass_for_old_ones() {
        let mut bench = Bench::new();
        (0..9).for_each(|n| bench.put(&key(n), 10));
        bench.step(&Step::Count);
        let expected = bench.state();
        let running = cut(&bench.keyspace);
        (0..30).for_each(|_| bench.put(&key(0), 20));
        assert!(bench.keyspace.lock(slot_of(&key(0))).versions().0 < 100, "it has begun anew");
        assert!(restore(running.map(Result::unwrap)) == expected);
    }

    #[test]
    fn a_flush_that_begins_the_versions_anew_hands_over_the_old_ones() {
        let bench = Bench::new();
        (0..3).for_each(|_| bench.put(&key(0), 10));
        bench.keyspace.lock(slot_of(&key(0))).set_versions((u32::MAX, 0));
        let expected = bench.state();
        let running = cut(&bench.keyspace);
        bench.locked(|locked| locked.flush());
        assert!(restore(running.map(Result::unwrap)) == expected);
    }

    #[test]
    fn a_change_that_does_not_come_writes_its_key_ahead_once() {
        let mut bench = Bench::new();
        bench.step(&Step::HashSet(0, 1));
        let expected = bench.state();
        let length = || cut(&bench.keyspace).map(|chunk| chunk.unwrap().len()).sum::<usize>();
        let quiet = length();
        let running = cut(&bench.keyspace);
        for _ in 0..100 {
            bench.locked(|locked| _ = locked.edit(&key(0), |_: &mut Hash| (false, ())));
        }
        let chunks: Vec<Bytes> = running.map(Result::unwrap).collect();
        assert!(chunks.iter().map(Bytes::len).sum::<usize>() < 2 * quiet);
        assert_eq!(restore(chunks.into_iter()).1, expected.1);
    }

    #[test]
    fn a_keyspace_that_is_succeeded_loses_its_cut_and_takes_over_all_of_the_other() {
        let bench = Bench::new();
        bench.put(&key(1), 10);
        let mut running = cut(&bench.keyspace);
        let successor = bench.keyspace.successor();
        Locked::new(&successor, &Needs::Everything, 1, 0, &Nobody).put_bytes(&key(2), b"v", Deadline::At(9));
        let (expected, usage) = (state(&successor), successor.usage());
        bench.keyspace.succeed_by(successor.into());
        assert!(running.next().unwrap().is_err());
        assert!(bench.state() == expected);
        assert_eq!(bench.keyspace.usage(), usage);
        bench.locked(|locked| assert!(locked.peek(&key(1)).is_none() && locked.peek(&key(2)).is_some()));
    }
}
