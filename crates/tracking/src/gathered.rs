//! The changes of one shard that go into a subscriber's next push: each key once, and whole slots where the keys are too many.

use std::hash::{Hash, Hasher};

use indexmap::{Equivalent, IndexMap};
use slotcast_wire::invalidation::write_keys;
use slotcast_wire::position::Position;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;

use crate::interest::Interest;
use crate::segment::{Detail, Record, Touched, Why};
use crate::slots::Slots;

/// Keys named in one frame, unless the subscriber says how many it holds: beyond it their slots are named.
const MAX_KEYS: usize = 10_000;
/// Bytes of them, likewise.
const MAX_KEY_BYTES: usize = 4 << 20;

/// What a subscriber wants to hear of, and how.
#[derive(Clone, Debug)]
pub struct Wishes {
    /// Its database and prefixes.
    pub interest: Interest,
    /// Keys of these slots.
    pub slots: Slots,
    /// Beyond so many changed keys their slots are named instead.
    pub max_keys: usize,
    /// Each key comes with its database and the reason of its change.
    pub has_reasons: bool,
}

impl Default for Wishes {
    fn default() -> Self {
        Self { interest: Interest::ALL, slots: Slots::all(), max_keys: MAX_KEYS, has_reasons: false }
    }
}

/// Changes are merged if they have the same name.
#[derive(PartialEq, Eq)]
struct Name<K> {
    key: K,
    /// With reasons: the database, and whether the change is an expiry. An expiry must not hide the write before it, or a cache
    /// would serve the value that this write replaced as merely expired.
    kind: Option<(u32, bool)>,
}

impl<K: AsRef<[u8]>> Hash for Name<K> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self.key.as_ref());
    }
}

impl Equivalent<Name<Box<[u8]>>> for Name<&[u8]> {
    fn equivalent(&self, other: &Name<Box<[u8]>>) -> bool {
        *self.key == *other.key && self.kind == other.kind
    }
}

/// The last change under a name.
#[derive(Clone, Copy, Debug)]
struct Last {
    index: u64,
    /// The same entry had changed the key before: whoever wrote it there cannot know whether it was the last to do so.
    again: bool,
    detail: Option<Detail>,
}

/// What a pull has gathered.
pub(crate) struct Gathered<'w> {
    wishes: &'w Wishes,
    keys: IndexMap<Name<Box<[u8]>>, Last, foldhash::fast::RandomState>,
    bytes: usize,
    /// Any key of these may have changed.
    pub slots: Option<Slots>,
    /// Any key may have changed.
    pub flushed: bool,
}

impl<'w> Gathered<'w> {
    pub fn new(wishes: &'w Wishes) -> Self {
        Self { wishes, keys: IndexMap::default(), bytes: 0, slots: None, flushed: false }
    }

    /// How many keys it names.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    pub fn add(&mut self, index: u64, record: Record<'_>) {
        if !self.wishes.interest.wants(record) {
            return;
        }
        match record.touched {
            Touched::All => *self = Self { flushed: true, ..Self::new(self.wishes) },
            Touched::Slot(slot) => self.add_slot(slot),
            Touched::Key(slot, key) => self.add_key(index, slot, key, record.detail),
        }
    }

    /// Appends the push that names the keys and closes the interval from `from` to `to`.
    pub fn write_keys(&self, out: &mut Vec<u8>, from: u64, to: Position) {
        let times = |last: &Last| 1 + usize::from(last.again);
        let named =
            self.keys.iter().flat_map(|(name, last)| std::iter::repeat_n((&*name.key, last), times(last)));
        if !self.wishes.has_reasons {
            return write_keys(out, to, from, &Vec::from_iter(named.map(|(key, last)| (key, last.index))));
        }
        let mut push = Reply::new(out, Proto::Resp3);
        push.push(6);
        push.bulk(b"inv-changes");
        for number in [to.shard.into(), to.lineage, from, to.index] {
            push.integer(number as i64);
        }
        push.array(4 * self.keys.values().map(times).sum::<usize>());
        for (key, last) in named {
            let (database, reason) = Detail::shown(last.detail);
            push.bulk(key);
            push.integer(last.index as i64);
            push.integer(database);
            push.bulk(reason.as_bytes());
        }
    }

    fn add_slot(&mut self, slot: u16) {
        if self.wishes.slots.contains(slot) {
            self.slots.get_or_insert_default().insert(slot);
        }
    }

    fn add_key(&mut self, index: u64, slot: u16, key: &[u8], detail: Option<Detail>) {
        if !self.wishes.slots.contains(slot) {
            return;
        }
        let shown = detail.filter(|_| self.wishes.has_reasons);
        let kind = shown.map(|detail| (detail.database, detail.why == Why::Expired));
        if let Some(last) = self.keys.get_mut(&Name { key, kind }) {
            *last = Last { index, again: last.index == index, detail };
            return;
        }
        if self.slots.as_ref().is_some_and(|slots| slots.contains(slot)) {
            return;
        }
        if self.keys.len() >= self.wishes.max_keys || self.bytes + key.len() > MAX_KEY_BYTES {
            for name in std::mem::take(&mut self.keys).into_keys() {
                self.add_slot(slot_of(&name.key));
            }
            self.bytes = 0;
            return self.add_slot(slot);
        }
        self.bytes += key.len();
        self.keys.insert(Name { key: key.into(), kind }, Last { index, again: false, detail });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(has_reasons: bool) -> Vec<(u64, (i64, &'static str))> {
        let wishes = Wishes { has_reasons, ..Wishes::default() };
        let mut gathered = Gathered::new(&wishes);
        let changes =
            [(0, Why::Written), (0, Why::Deleted), (0, Why::Written), (0, Why::Expired), (3, Why::Evicted)];
        for (index, (database, why)) in (1..).zip(changes) {
            gathered.add(
                index,
                Record { touched: Touched::Key(7, b"k"), detail: Some(Detail { database, why }) },
            );
        }
        gathered.keys.values().map(|last| (last.index, Detail::shown(last.detail))).collect()
    }

    #[test]
    fn an_expiry_or_another_database_hides_no_write_from_a_subscriber_with_reasons() {
        assert_eq!(named(true), [(3, (0, "written")), (4, (0, "expired")), (5, (3, "evicted"))]);
        assert_eq!(named(false).len(), 1);
    }
}
