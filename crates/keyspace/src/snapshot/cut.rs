//! The state of a keyspace at one moment, written while it changes.
//!
//! A cut is a walk over the slots that writes what each held at the cut, a slice at a time, and a watch on what changes
//! ahead of the walk. Beginning one costs nothing: it counts up the keyspace's number of cuts, and each slot remembers
//! the last cut it was written for, so that a change knows with one comparison whether its slot is still to be written.
//! The first change of such a slot notes the slot's versions; every record that has a newer one was changed since the
//! cut. So a change writes the *record* it is about to change first, unless that has been done, and the walk leaves out
//! what is newer than the cut: each record of the cut is written once, and a change costs one record, not one slot.
//!
//! What is written ahead is held until it is pulled, which it is before the walk goes on. It is never more than the
//! keyspace held; beyond a quarter of that (the puller is slower than the writers) the cut is given up, and another can
//! be made. A flush hands its tables over as they are, and they are written and freed in slices too. Dropping a cut ends
//! it; what slots remember of it is overtaken by their next change.
//!
//! A large collection is only cloned under the lock, which shares its blocks (`collection`), and is written in slices afterwards.
//! Like flushed tables, clones do not count towards the quarter, or a keyspace of a few busy queues could never be saved. At worst
//! they hold what the keyspace held at the cut, as a fork would.
//!
//! A large slot (one hash tag) is written in slices too. The walk lists its records, 16 bytes each, and goes through them by version.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use hashbrown::HashTable;
use slotcast_wire::slot::SLOTS;

use crate::memory::discard::discard;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::ahead::{Ahead, Large, Limits, Lost};
use crate::snapshot::item::{Form, ITEMS, RESUMABLE};
use crate::{Keyspace, first_version};

/// Bytes held back for a slow puller, at least; if a quarter of the keyspace is more, that.
const MIN_HELD: usize = 64 << 20;

/// Bytes in a chunk, at most. It is written in about a third of a millisecond.
pub const MAX_CHUNK: usize = 128 << 10;

/// A slot of more than so many slices is not written at once.
const LARGE_SLOT: usize = 4;

/// As a snapshot's items, but for the scripts that EVALSHA knows: a single node forgets them when it stops, as Redis does.
pub const WITHOUT_SCRIPTS: Form = Form { script: |_, _| {}, ..ITEMS };

/// Cuts a keyspace. To be called between two changes, by the thread that makes them; `None` while an earlier cut is
/// running.
pub fn cut(keyspace: &Arc<Keyspace>) -> Option<Cut> {
    cut_as(keyspace, ITEMS)
}

/// The same, written in another form.
pub fn cut_as(keyspace: &Arc<Keyspace>, form: Form) -> Option<Cut> {
    cut_within(keyspace, usual_limits(keyspace), form)
}

/// The same for one slot, without scripts. Each [slice](Cut::slice) can be [staged](Keyspace::stage_more) by itself.
pub fn cut_slot(keyspace: &Arc<Keyspace>, number: u16) -> Option<Cut> {
    begin(keyspace, usual_limits(keyspace), RESUMABLE, Some(number))
}

fn usual_limits(keyspace: &Keyspace) -> Limits {
    Limits { slice: MAX_CHUNK, held: (keyspace.usage().bytes.max(0) as usize / 4).max(MIN_HELD) }
}

fn cut_within(keyspace: &Arc<Keyspace>, limits: Limits, form: Form) -> Option<Cut> {
    begin(keyspace, limits, form, None)
}

fn begin(keyspace: &Arc<Keyspace>, limits: Limits, form: Form, only: Option<u16>) -> Option<Cut> {
    let mut running = keyspace.cut.lock();
    if running.is_some() {
        return None;
    }
    let first = first_version(keyspace.number);
    *running = Some(Box::new(Ahead::new(limits, form, only, (first, first))));
    keyspace.cuts.fetch_add(1, Relaxed);
    let mut scripts = Vec::new();
    // All databases of a single node know the same.
    if keyspace.number == 0 && only.is_none() {
        keyspace.libraries.all().iter().for_each(|library| (form.functions)(&library.text, &mut scripts));
        keyspace.scripts.all().iter().for_each(|text| (form.script)(text, &mut scripts));
    }
    Some(Cut {
        keyspace: keyspace.clone(),
        slice: limits.slice,
        slots: only.map_or(0..SLOTS as u16, |only| only..only + 1),
        unwritten: Vec::new(),
        large: None,
        rest: scripts.into(),
        ended: false,
    })
}

/// See the module's documentation. An iterator over the snapshot's bytes, in chunks of at most [`MAX_CHUNK`].
pub struct Cut {
    keyspace: Arc<Keyspace>,
    slice: usize,
    /// What is left of the walk.
    slots: Range<u16>,
    /// If the first of them is large: versions and hashes of its records that are left, the oldest last.
    unwritten: Vec<(u32, u64)>,
    /// The collection that is being written.
    large: Option<Large>,
    /// Of a slice that was longer than a chunk; at first, all scripts.
    rest: Bytes,
    ended: bool,
}

impl Iterator for Cut {
    type Item = Result<Bytes, Lost>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        if self.rest.is_empty() {
            match self.slice() {
                Ok(slice) => self.rest = slice.into(),
                Err(lost) => {
                    self.end();
                    return Some(Err(lost));
                }
            }
        }
        if self.rest.is_empty() {
            self.end();
            return None;
        }
        Some(Ok(self.rest.split_to(self.rest.len().min(MAX_CHUNK))))
    }

    /// At least the chunks that were written ahead. They take memory until they are pulled.
    fn size_hint(&self) -> (usize, Option<usize>) {
        let running = self.keyspace.cut.lock();
        (
            running
                .as_ref()
                .filter(|_| !self.ended && self.large.is_none())
                .map_or(0, |ahead| ahead.full_blocks()),
            None,
        )
    }
}

impl Cut {
    /// The next items, whole ones however long they are; none: that was all.
    pub fn slice(&mut self) -> Result<Vec<u8>, Lost> {
        let mut out = Vec::with_capacity(self.slice + self.slice / 4);
        while out.is_empty() {
            self.take_ahead(&mut out)?;
            match self.large.take() {
                Some(large) => self.large = large.write(self.slice, &mut out),
                // Other threads write ahead until the walk is over: it is all only if nothing is there after that.
                None if self.slots.is_empty() => break,
                None if out.len() < self.slice / 8 * 7 => self.walk(&mut out),
                None => {}
            }
        }
        Ok(out)
    }

    /// Takes what was written ahead or, if that is little, the next large collection.
    fn take_ahead(&mut self, out: &mut Vec<u8>) -> Result<(), Lost> {
        let mut running = self.keyspace.cut.lock();
        let Some(ahead) = running.as_mut() else { return Ok(()) };
        if self.large.is_none() {
            ahead.drain(out);
            self.large = if out.len() < self.slice { ahead.take_large() } else { None };
        }
        ahead.lost().map_or(Ok(()), Err)
    }

    /// Writes the next slots, until there is a slice or a large collection.
    fn walk(&mut self, out: &mut Vec<u8>) {
        let (keyspace, mut has_large) = (&*self.keyspace, false);
        while out.len() < self.slice && !self.slots.is_empty() && !has_large {
            let number = self.slots.start;
            let slot = keyspace.lock(number);
            // If not, it was written ahead, or flushed.
            if keyspace.is_uncut(number) {
                if self.unwritten.is_empty() && is_large(&slot, self.slice) {
                    let place = |record: &Record| (record.version(), keyspace.hash(record.key()));
                    self.unwritten = slot.iter_fetching().map(place).collect();
                    drop(slot);
                    self.unwritten.sort_unstable_by(|one, other| other.cmp(one));
                    continue;
                }
                let find = |version, hash| {
                    slot.find_by(hash, |record| {
                        record.version() == version && keyspace.hash(record.key()) == hash
                    })
                };
                if let Some(ahead) = keyspace.cut.lock().as_mut() {
                    match self.unwritten.is_empty() {
                        true => ahead.write_slot(number, &slot, out),
                        false => ahead.write_part((number, &slot), &mut self.unwritten, find, out),
                    }
                    has_large = ahead.has_large();
                }
                if !self.unwritten.is_empty() {
                    return;
                }
                keyspace.mark_cut(number);
            }
            (self.slots.start, self.unwritten) = (number + 1, Vec::new());
        }
    }

    fn end(&mut self) {
        if !std::mem::replace(&mut self.ended, true) {
            discard(self.keyspace.cut.lock().take());
        }
    }
}

/// Whether a slot is written in slices. A single collection has slices of its own.
fn is_large(slot: &Slot, slice: usize) -> bool {
    let mut bytes = 0;
    slot.iter_fetching().any(|record| {
        bytes += if record.string().is_some() { record.memory() } else { record.memory().min(slice) };
        bytes > LARGE_SLOT * slice
    })
}

impl Drop for Cut {
    fn drop(&mut self) {
        self.end();
    }
}

impl Keyspace {
    /// Whether a slot is still to be written for the last cut that was made. To be asked with its lock held.
    #[inline]
    pub(crate) fn is_uncut(&self, number: u16) -> bool {
        self.slots[number as usize % SLOTS].hint.cut.load(Relaxed) != self.cuts.load(Relaxed)
    }

    fn mark_cut(&self, number: u16) {
        self.slots[number as usize % SLOTS].hint.cut.store(self.cuts.load(Relaxed), Relaxed);
    }

    /// To be called before a key of an uncut slot changes, or only its counters, with the slot's lock held.
    #[cold]
    pub(crate) fn before_change(&self, number: u16, slot: &Slot, key: Option<&[u8]>) {
        let mut running = self.cut.lock();
        match running.as_mut().filter(|ahead| ahead.watches(number)) {
            Some(ahead) if !slot.renumbers_soon() => {
                return ahead.write_record_ahead(
                    number,
                    slot,
                    key.and_then(|key| slot.find(self.hash(key), key)),
                );
            }
            Some(ahead) => ahead.write_slot_ahead(number, slot),
            None => {}
        }
        self.mark_cut(number);
    }

    /// To be called if the change that [`Keyspace::before_change`] was told of did not come.
    #[cold]
    pub(crate) fn not_changed(&self, key: &[u8]) {
        if let Some(ahead) = self.cut.lock().as_mut() {
            ahead.not_changed(key);
        }
    }

    /// Frees a table taken out of its slot, or leaves that to the cut that still needs it; `versions`: the slot's before.
    pub(crate) fn let_go(&self, number: u16, versions: (u32, u32), table: HashTable<Record>) {
        if !self.is_uncut(number) {
            return;
        }
        self.mark_cut(number);
        if let Some(ahead) = self.cut.lock().as_mut().filter(|ahead| ahead.watches(number)) {
            ahead.keep(number, versions, table);
        }
    }

    /// Bytes that a running cut has written ahead.
    pub fn held_for_cut(&self) -> usize {
        self.cut.lock().as_ref().map_or(0, |ahead| ahead.held())
    }

    /// Ends a running cut, since the state it was made of is replaced.
    pub(crate) fn lose_cut(&self) {
        if let Some(ahead) = self.cut.lock().as_mut() {
            ahead.lose(Lost("the state was replaced by a newer one"));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_base::id::StreamId;
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::snapshot::{Reader, digest};
    use crate::types::consumer_group::Group;
    use crate::types::hash::Hash;
    use crate::types::list::{End, List};
    use crate::types::set::Set;
    use crate::types::sorted_set::SortedSet;
    use crate::types::stream::Stream;

    /// Slices of so few bytes that a walk takes many.
    const SMALL: Limits = Limits { slice: 64, held: usize::MAX };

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
            let mut cut = cut_within(&bench.keyspace, SMALL, ITEMS).unwrap();
            let mut chunks = Vec::new();
            for step in &during {
                if let Step::Pull(count) = step {
                    chunks.extend(cut.by_ref().take(*count as usize).map(Result::unwrap));
                }
                bench.step_during(step);
            }
            chunks.extend(cut.map(Result::unwrap));
            prop_assert!(restore(chunks.into_iter()) == expected);
            // Nothing is left of it, and the next cut is as right.
            prop_assert!(bench.keyspace.cut.lock().is_none());
            let expected = bench.state();
            prop_assert!(restore(cut_within(&bench.keyspace, SMALL, ITEMS).unwrap().map(Result::unwrap)) == expected);
        }

        #[test]
        fn a_cut_given_up_half_way_leaves_nothing_behind(before in steps(), during in steps(), pulled in 0..9usize) {
            let mut bench = Bench::new();
            before.iter().for_each(|step| bench.step(step));
            let mut cut = cut_within(&bench.keyspace, SMALL, ITEMS).unwrap();
            let _ = cut.by_ref().take(pulled).count();
            during.iter().for_each(|step| bench.step_during(step));
            drop(cut);
            prop_assert!(bench.keyspace.cut.lock().is_none());
            let expected = bench.state();
            let mut cut = cut_within(&bench.keyspace, SMALL, ITEMS).unwrap();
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
        let (bench, limits) = (Bench::new(), Limits { slice: 4000, held: 4000 });
        (0..MEMBERS).for_each(|n| bench.locked(|locked| change_each_type(locked, n, None)));
        let expected = bench.state();
        let mut chunks = Vec::new();
        for (n, chunk) in (0..).zip(cut_within(&bench.keyspace, limits, ITEMS).unwrap()) {
            chunks.push(chunk.expect("no collection is copied ahead of its change"));
            bench.locked(|locked| change_each_type(locked, MEMBERS + n, Some(n * 37 % MEMBERS)));
        }
        assert!(chunks.iter().all(|chunk| chunk.len() < 2 * limits.slice));
        assert!(restore(chunks.into_iter()) == expected);
        bench.locked(|locked| locked.flush());
        assert_eq!(bench.keyspace.usage().bytes, 0);
    }

    #[test]
    fn a_large_slot_is_written_in_slices_while_it_changes() {
        let (bench, limits) = (Bench::new(), Limits { slice: 1000, held: usize::MAX });
        let name = |n: usize| format!("{{0}}{}", n % 2000).into_bytes();
        (0..2000).for_each(|n| bench.put(&name(n), 20));
        let expected = bench.state();
        let mut chunks = Vec::new();
        for (n, chunk) in cut_within(&bench.keyspace, limits, ITEMS).unwrap().enumerate() {
            chunks.push(chunk.unwrap());
            bench.put(&name(n * 397), 21);
            if n == 50 {
                bench.locked(|locked| locked.flush());
            }
        }
        assert!(chunks.len() > 50 && chunks.iter().all(|chunk| chunk.len() < 2 * limits.slice));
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
        let limits = Limits { slice: 1000, held: usize::MAX };
        let mut moving = begin(&from.keyspace, limits, RESUMABLE, Some(number)).unwrap();
        let mut slices = Vec::new();
        while let Some(slice) = Some(moving.slice().unwrap()).filter(|slice| !slice.is_empty()) {
            from.put(&key((slices.len() * 7) as u8), 9);
            slices.push(slice);
        }
        assert!(slices.len() > 40 && slices.iter().all(|slice| slice.len() < 20 * limits.slice));
        for cut_at in (0..slices.len()).step_by(7) {
            let to = Bench::new();
            to.keyspace.stage(number, &head).unwrap();
            slices[..cut_at].iter().for_each(|slice| to.keyspace.stage_more(number, slice).unwrap());
            let (mut running, mut reader) =
                (cut_within(&to.keyspace, limits, ITEMS).unwrap(), Reader::new(Keyspace::new()));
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
    fn there_is_one_cut_at_a_time() {
        let bench = Bench::new();
        let first = cut(&bench.keyspace).unwrap();
        assert!(cut(&bench.keyspace).is_none());
        drop(first);
        assert!(cut(&bench.keyspace).is_some());
    }

    #[test]
    fn a_slot_is_watched_until_it_is_written_and_no_longer() {
        let bench = Bench::new();
        bench.put(&key(1), 10);
        let slot = slot_of(&key(1));
        let running = cut(&bench.keyspace).unwrap();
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
        let running = cut(&bench.keyspace).unwrap();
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
        let running = cut(&bench.keyspace).unwrap();
        bench.locked(|locked| locked.flush());
        assert!(restore(running.map(Result::unwrap)) == expected);
    }

    #[test]
    fn a_change_that_does_not_come_writes_its_key_ahead_once() {
        let mut bench = Bench::new();
        bench.step(&Step::HashSet(0, 1));
        let expected = bench.state();
        let length = || cut(&bench.keyspace).unwrap().map(|chunk| chunk.unwrap().len()).sum::<usize>();
        let quiet = length();
        let running = cut(&bench.keyspace).unwrap();
        for _ in 0..100 {
            bench.locked(|locked| _ = locked.edit(&key(0), |_: &mut Hash| (false, ())));
        }
        let chunks: Vec<Bytes> = running.map(Result::unwrap).collect();
        assert!(chunks.iter().map(Bytes::len).sum::<usize>() < 2 * quiet);
        assert_eq!(restore(chunks.into_iter()).1, expected.1);
    }

    #[test]
    fn who_pulls_too_slowly_loses_the_cut_and_its_memory_and_can_have_another() {
        let bench = Bench::new();
        (0..100).for_each(|n| bench.put(&key(n), 100));
        let mut slow = cut_within(&bench.keyspace, Limits { slice: 1000, held: 5000 }, ITEMS).unwrap();
        assert!(slow.next().unwrap().is_ok());
        (0..100).for_each(|n| bench.put(&key(n), 100));
        assert!(slow.next().unwrap().is_err());
        assert!(slow.next().is_none());
        let expected = bench.state();
        assert!(restore(cut(&bench.keyspace).unwrap().map(Result::unwrap)) == expected);
    }

    #[test]
    fn a_keyspace_that_is_succeeded_loses_its_cut_and_takes_over_all_of_the_other() {
        let bench = Bench::new();
        bench.put(&key(1), 10);
        let mut running = cut(&bench.keyspace).unwrap();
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
