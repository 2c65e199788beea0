//! What a keyspace would be after some writes, without changing it: where a script runs before its writes are in the log.
//!
//! A key is copied here before it is first written, with its slot's versions, so a write does here exactly what it will do there.
//! All other keys are read where they are. Each slot that was looked at has left a [`Fingerprint`], by which the log's entry finds
//! out whether it still is as it was.
//!
//! To copy a large value takes time even where its pages are shared. So an overlay that is used again keeps those that have
//! become what it has foreseen.

use std::cell::RefCell;
use std::collections::hash_map::Entry;

use foldhash::{HashMap, HashSet};
use slotcast_base::log_clock::LogTime;

use crate::Keyspace;
use crate::effect::{Change, Key, Nobody};
use crate::locked::{Locked, Needs};
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::territory::Cover;
use crate::types::stream::Stream;

/// Bytes from which on a value is worth keeping.
const LARGE: usize = 16 << 10;
/// Values that are kept, at most; the one that was not needed for the longest goes.
const MAX_KEPT: usize = 64;

/// Equal fingerprints of a slot: nothing has happened to it in between. A key that expires changes only their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// See [`Slot::versions`].
    pub versions: (u32, u32),
    /// How many keys it has.
    pub keys: u32,
}

impl Fingerprint {
    /// Of a slot as it is now.
    pub fn of(slot: &Slot) -> Self {
        Self { versions: slot.versions(), keys: slot.len() as u32 }
    }
}

/// See the module's documentation. The keyspace beneath it is named with each call.
pub struct Overlay {
    keyspace: Keyspace,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    slots: HashMap<u16, Seen>,
    /// Those whose state is here, also if they are absent.
    keys: HashSet<(u16, Key)>,
    /// Large values from before, the newest last, with the version that their slot had then.
    kept: Vec<(u32, Record)>,
    /// Bytes that were copied.
    copied: i64,
}

struct Seen {
    fingerprint: Fingerprint,
    /// Whether its versions are counted here.
    is_written: bool,
    /// Whether all its keys are here.
    is_whole: bool,
    /// How many of its keys were copied here.
    copied: usize,
}

impl Overlay {
    /// An empty one.
    pub fn over(beneath: &Keyspace) -> Self {
        let mut keyspace = beneath.successor();
        (keyspace.lineage, keyspace.number) = (beneath.lineage.clone(), beneath.number);
        keyspace.import = beneath.import.clone();
        Self { keyspace, state: RefCell::default() }
    }

    /// Where requests execute whose keys were [taken](Overlay::take).
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Notes that what happens depends on a slot.
    pub fn look(&self, beneath: &Keyspace, slot: u16) {
        if let Entry::Vacant(unseen) = self.state.borrow_mut().slots.entry(slot) {
            let fingerprint = Fingerprint::of(&beneath.lock(slot));
            unseen.insert(Seen { fingerprint, is_written: false, is_whole: false, copied: 0 });
        }
    }

    /// Whether it has looked at any.
    pub fn has_looked(&self) -> bool {
        !self.state.borrow().slots.is_empty()
    }

    /// Whether any key of a slot may be different here.
    pub fn is_written(&self, slot: u16) -> bool {
        self.state.borrow().slots.get(&slot).is_some_and(|seen| seen.is_written)
    }

    /// Whether all its keys are here, so that nothing beneath counts.
    pub fn is_whole(&self, slot: u16) -> bool {
        self.state.borrow().slots.get(&slot).is_some_and(|seen| seen.is_whole)
    }

    /// Counts a slot's versions here from now on; whether all its keys are here.
    fn enter(&self, beneath: &Keyspace, slot: u16, will_be_whole: bool) -> bool {
        self.look(beneath, slot);
        let mut state = self.state.borrow_mut();
        let Some(seen) = state.slots.get_mut(&slot) else { return false };
        if !std::mem::replace(&mut seen.is_written, true) {
            self.keyspace.lock(slot).set_versions(seen.fingerprint.versions);
        }
        let was_whole = seen.is_whole;
        seen.is_whole |= will_be_whole;
        was_whole
    }

    /// Brings a key here, unless it is.
    pub fn take(&self, beneath: &Keyspace, slot: u16, key: &[u8]) {
        if self.enter(beneath, slot, false) || !self.state.borrow_mut().keys.insert((slot, key.into())) {
            return;
        }
        let there = beneath.lock(slot);
        let Some(record) = there.find(beneath.hash(key), key) else { return };
        let kept = self.state.borrow_mut().kept.extract_if(.., |(_, kept)| kept.key() == key).next();
        let kept =
            kept.filter(|(version, kept)| *version == there.versions().0 || is_surely_same(kept, record));
        self.put(slot, kept.map_or_else(|| copy_of(record), |(_, kept)| kept));
    }

    /// The same for a key that will only be read: one that is absent beneath is so here too, unless it was written.
    pub fn take_if_present(&self, beneath: &Keyspace, slot: u16, key: &[u8]) {
        self.look(beneath, slot);
        let is_present = beneath.lock(slot).find(beneath.hash(key), key).is_some();
        if is_present {
            self.take(beneath, slot, key);
        }
    }

    /// Brings all keys of a slot here: for what changes keys that it does not name.
    pub fn take_all(&self, beneath: &Keyspace, slot: u16) {
        if self.enter(beneath, slot, true) {
            return;
        }
        let there = beneath.lock(slot);
        let is_new = |record: &&Record| !self.state.borrow().keys.contains(&(slot, record.key().into()));
        there.iter().filter(is_new).for_each(|record| self.put(slot, copy_of(record)));
    }

    /// The same for what is about to remove them all.
    pub fn hide_all(&self, beneath: &Keyspace, slot: u16) {
        self.enter(beneath, slot, true);
    }

    fn put(&self, slot: u16, record: Record) {
        let State { slots, copied, .. } = &mut *self.state.borrow_mut();
        *copied += record.memory() as i64;
        slots.entry(slot).and_modify(|seen| seen.copied += 1);
        self.keyspace.restore(slot, record);
    }

    /// Bytes by which the writes have made it grow, about.
    pub fn growth(&self) -> i64 {
        self.keyspace.usage().bytes - self.state.borrow().copied
    }

    /// The slots that were looked at, as they were then; ascending.
    pub fn fingerprints(&self) -> Vec<(u16, Fingerprint)> {
        let state = self.state.borrow();
        let mut all: Vec<_> = state.slots.iter().map(|(slot, seen)| (*slot, seen.fingerprint)).collect();
        all.sort_unstable_by_key(|(slot, _)| *slot);
        all
    }

    /// Empties it for another use. `has_come_true`: the keyspace beneath has had the same writes, and no shift of its time.
    pub fn begin_again(&mut self, has_come_true: bool) {
        let State { slots, keys, kept, copied } = self.state.get_mut();
        for (slot, key) in keys.drain().filter(|_| has_come_true) {
            let mut locked = Locked::new(&self.keyspace, &Needs::Slot(slot), 0, 0, &Nobody);
            let version = locked.held_slot(slot).map_or(0, |held| held.versions().0);
            if locked.live(&key).is_some_and(|record| record.memory() >= LARGE) {
                kept.extend(locked.take(&key, Change::Removed).map(|record| (version, record)));
                // Taking it out has counted as a change.
                locked.held_slot_mut(slot).into_iter().for_each(|held| held.set_versions((version, 0)));
            }
        }
        kept.drain(..if has_come_true { kept.len().saturating_sub(MAX_KEPT) } else { kept.len() });
        for (slot, _) in slots.drain().filter(|(_, seen)| seen.is_written) {
            Locked::new(&self.keyspace, &Needs::Slot(slot), 0, 0, &Nobody).flush();
        }
        *copied = 0;
    }
}

impl Cover for Overlay {
    fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn covers(&self, slot: u16, key: &[u8]) -> bool {
        let State { slots, keys, .. } = &*self.state.borrow();
        let covers = |seen: &Seen| seen.is_whole || seen.is_written && keys.contains(&(slot, key.into()));
        slots.get(&slot).is_some_and(covers)
    }

    fn covered(&self, slot: u16) -> usize {
        self.state.borrow().slots.get(&slot).map_or(0, |seen| seen.copied)
    }
}

/// An overlay between two uses, and what tells whether it has foreseen rightly.
pub struct Spare {
    /// The overlay.
    pub overlay: Box<Overlay>,
    /// The seed of the last entry that has its writes; `None`: it has some that no entry has.
    pub entry: Option<u64>,
    /// The time of that entry.
    pub time: LogTime,
}

/// Whether a kept value is still right, though its slot has been written to. A stream's groups change without a new version, because
/// WATCH must not notice them, and so does a hash that drops lapsed fields.
fn is_surely_same(kept: &Record, beneath: &Record) -> bool {
    kept.version() == beneath.version() && kept.usage().dated == 0 && kept.value().of::<Stream>().is_none()
}

fn copy_of(record: &Record) -> Record {
    let mut copy = record.copy_under(record.key());
    copy.set_version(record.version());
    copy.touch(record.last_use());
    copy
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::locked::Deadline;
    use crate::territory::Territory;

    fn locked(keyspace: &Keyspace) -> Locked<'_> {
        Locked::new(keyspace, &Needs::Slot(slot_of(b"a")), 10, 0, &Nobody)
    }

    fn append(keyspace: &Keyspace, bytes: &[u8]) {
        locked(keyspace).edit_bytes(b"a", |value| value.extend(bytes)).unwrap();
    }

    #[test]
    fn a_write_does_here_what_it_will_do_there() {
        let (beneath, slot) = (Keyspace::new(), slot_of(b"a"));
        [b"{a}1", b"{a}2"].iter().for_each(|key| locked(&beneath).put_bytes(*key, b"old", Deadline::At(99)));
        let overlay = Overlay::over(&beneath);
        overlay.take(&beneath, slot, b"{a}1");
        assert!(locked(overlay.keyspace()).remove(b"{a}1"));
        overlay.take_all(&beneath, slot);
        assert_eq!((overlay.keyspace().slot_len(slot), beneath.slot_len(slot)), (1, 2));
        assert_eq!(overlay.fingerprints(), [(slot, Fingerprint::of(&beneath.lock(slot)))]);
        locked(&beneath).remove(b"{a}1");
        for key in [b"{a}1", b"{a}2"] {
            assert_eq!(locked(overlay.keyspace()).version(key), locked(&beneath).version(key));
        }
    }

    #[test]
    fn a_large_value_is_kept_only_while_it_is_what_lies_beneath() {
        let (beneath, slot) = (Keyspace::new(), slot_of(b"a"));
        append(&beneath, &[0; LARGE]);
        let mut overlay = Overlay::over(&beneath);
        // What the overlay has foreseen, what has happened, whether it is told that they are the same.
        for (foreseen, real, has_come_true, is_kept) in
            [("x", &["x"][..], true, true), ("y", &["z"], false, false), ("u", &["u", "v"], true, false)]
        {
            overlay.take(&beneath, slot, b"a");
            append(overlay.keyspace(), foreseen.as_bytes());
            let address = locked(overlay.keyspace()).live(b"a").unwrap().address();
            real.iter().for_each(|bytes| append(&beneath, bytes.as_bytes()));
            overlay.begin_again(has_come_true);
            assert_eq!(overlay.keyspace().usage(), Default::default());
            overlay.take(&beneath, slot, b"a");
            let (here, there) = (locked(overlay.keyspace()), locked(&beneath));
            assert_eq!(here.string(b"a"), there.string(b"a"));
            assert!(!is_kept || here.live(b"a").unwrap().address() == address);
        }
    }

    #[test]
    fn a_write_to_another_key_of_its_slot_does_not_outdate_a_kept_value() {
        let (beneath, slot) = (Keyspace::new(), slot_of(b"a"));
        append(&beneath, &[0; LARGE]);
        let mut overlay = Overlay::over(&beneath);
        overlay.take(&beneath, slot, b"a");
        [overlay.keyspace(), &beneath].into_iter().for_each(|keyspace| append(keyspace, b"x"));
        locked(&beneath).put_bytes(b"{a}other", b"1", Deadline::Never);
        overlay.begin_again(true);
        // A copy would bring the last use of what lies beneath.
        let mark = overlay.state.borrow().kept[0].1.last_use();
        Locked::new(&beneath, &Needs::Slot(slot), 9_000_000, 0, &Nobody).find(b"a");
        assert!(locked(&beneath).live(b"a").unwrap().last_use() != mark);
        overlay.take(&beneath, slot, b"a");
        assert!(locked(overlay.keyspace()).live(b"a").unwrap().last_use() == mark);
    }

    struct Covered<'a>(&'a Keyspace, &'a Overlay);

    impl Territory for Covered<'_> {
        fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
            (slot == slot_of(b"a")).then_some(self.0)
        }

        fn cover_of(&self, _: u16) -> Option<&dyn Cover> {
            Some(self.1)
        }
    }

    #[test]
    fn a_walk_shows_the_overlay_and_what_it_leaves_uncovered_as_one_slot() {
        let (slot, key) = (slot_of(b"a"), |n: usize| format!("{{a}}{n}").into_bytes());
        for size in [6, 6000] {
            let beneath = Keyspace::new();
            (0..size).for_each(|n| locked(&beneath).put_bytes(&key(n), b"old", Deadline::Never));
            let overlay = Overlay::over(&beneath);
            // A third is removed, a third is changed, and as many keys are added.
            for n in (0..size / 3 * 2).chain(size..size / 3 * 4) {
                overlay.take(&beneath, slot, &key(n));
                match n < size / 3 {
                    true => assert!(locked(overlay.keyspace()).remove(&key(n))),
                    false => locked(overlay.keyspace()).put_bytes(&key(n), b"new", Deadline::Never),
                }
            }
            let mut expected = Vec::from_iter((size / 3..size / 3 * 4).map(key));
            let covered = Covered(&beneath, &overlay);
            let walker = Locked::new(&beneath, &Needs::Nothing, 10, 0, &Nobody).over(&covered);
            let mut walked =
                walker.walk(slot, |records| Vec::from_iter(records.map(|record| record.key().to_vec())));
            let (mut scanned, mut cursor) = (Vec::new(), None);
            while cursor != Some(0) {
                let before = scanned.len();
                cursor =
                    Some(walker.scan(cursor.unwrap_or(0), 10, Some(slot), |record| {
                        scanned.push(record.key().to_vec())
                    }));
                assert!(scanned.len() - before <= 30);
            }
            [&mut expected, &mut walked, &mut scanned].into_iter().for_each(|keys| keys.sort());
            assert!(walked == expected && scanned == expected);
            assert_eq!((walker.count(), overlay.keyspace().slot_len(slot)), (size, size / 3 * 2));
            assert!((0..20).all(|_| expected.contains(&walker.random_key().unwrap().into_vec())));
        }
    }
}
