//! Which keys were removed lately, so that `IFVERSION` of an absent key need not fail for its neighbours.
//!
//! An absent key has the version of its slot's last removal. A replica that remembers all removals of the slot since an older version
//! can tell whether the key was among them. None of this is replicated, and whatever is forgotten fails the comparison.
//!
//! A removal only appends to a queue. The index over it is built when somebody asks.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use foldhash::HashMap;
use parking_lot::Mutex;

/// Removals that a database remembers, in about 3 MB with the index.
const MAX_REMOVALS: usize = 50_000;
/// The same from [`Removals::start`] until a client uses versions here.
const MAX_UNASKED: usize = 4096;

/// A key's slot and a part of its hash. Keys that share both count as one, which can only fail a comparison.
type Place = (u16, u32);

#[derive(Clone, Copy)]
pub(crate) struct Removal {
    pub place: Place,
    /// Whoever saw the key absent at a lower version has missed a change.
    pub version: u32,
    /// The version of the slot's absent keys, before and after. A flush or a fence shows as a gap between two removals.
    pub step: (u32, u32),
}

/// Those of one database. Each call is made under the lock of the slot that it concerns.
#[derive(Default)]
pub struct Removals {
    is_on: AtomicBool,
    is_asked: AtomicBool,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    queue: VecDeque<Removal>,
    /// So many from the queue's front are in the maps.
    indexed: usize,
    keys: HashMap<Place, u32>,
    /// The versions between which all removals of a slot are known.
    spans: HashMap<u16, (u32, u32)>,
}

impl Removals {
    /// Starts to remember before a client asks here, since it may get its first versions from another replica.
    pub fn start(&self) {
        self.is_on.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// The bytes of the queue and, roughly, of its index.
    pub fn memory(&self) -> usize {
        let Recent { queue, keys, spans, .. } = &*self.recent.lock();
        queue.capacity() * size_of::<Removal>() + table_memory(keys) + table_memory(spans)
    }

    #[inline]
    pub(crate) fn note(&self, removal: Removal) {
        if !self.is_on() {
            return;
        }
        let mut recent = self.recent.lock();
        if recent.queue.len() >= if self.is_asked.load(Relaxed) { MAX_REMOVALS } else { MAX_UNASKED } {
            recent.forget_oldest();
        }
        recent.queue.push_back(removal);
    }

    /// A client uses the version of an absent key.
    pub(crate) fn expect_questions(&self) {
        self.start();
        self.is_asked.store(true, Relaxed);
    }

    /// A slot has got a history that this database has not seen.
    pub(crate) fn forget(&self) {
        let mut recent = self.recent.lock();
        if !recent.queue.is_empty() {
            *recent = Recent::default();
        }
    }

    /// Whether only other keys were removed while the slot's absent keys went from version `seen` to `now`.
    pub(crate) fn spare(&self, place: Place, seen: u32, now: u32) -> bool {
        let mut recent = self.recent.lock();
        recent.index();
        recent.spans.get(&place.0).is_some_and(|&(from, to)| to == now && (from..=to).contains(&seen))
            && recent.keys.get(&place).is_none_or(|version| *version <= seen)
    }
}

/// Seven of eight buckets can be used, and each has a control byte.
fn table_memory<K, V>(map: &HashMap<K, V>) -> usize {
    map.capacity() * 8 / 7 * (size_of::<(K, V)>() + 1)
}

impl Recent {
    fn index(&mut self) {
        for &Removal { place, version, step: (before, after) } in self.queue.range(self.indexed..) {
            let (from, to) = self.spans.entry(place.0).or_insert((before, before));
            if *to != before || after < before {
                *from = before.min(after);
            }
            *to = after;
            let newest = self.keys.entry(place).or_default();
            *newest = version.max(*newest);
        }
        self.indexed = self.queue.len();
    }

    fn forget_oldest(&mut self) {
        let Some(Removal { place, version, .. }) = self.queue.pop_front() else { return };
        match self.indexed {
            0 => return,
            1 => (self.keys, self.spans) = Default::default(),
            _ => {
                if self.keys.get(&place) == Some(&version) {
                    self.keys.remove(&place);
                }
                self.spans.entry(place.0).and_modify(|(from, _)| *from = version.max(*from));
            }
        }
        self.indexed -= 1;
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::Keyspace;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};

    /// Whether `k` is untouched by this, between removals of a neighbour.
    fn survives(happens: impl FnOnce(&mut Locked<'_>)) -> bool {
        let keyspace = Keyspace::new();
        let keys = &mut Locked::new(&keyspace, &Needs::Slot(slot_of(b"k")), 1, 0, &Nobody);
        let version = keys.version(b"k");
        keys.remove(b"{k}other");
        assert!(keys.is_untouched_since(b"k", version.as_bytes()));
        happens(keys);
        let at_once = keys.is_untouched_since(b"k", version.as_bytes());
        keys.remove(b"{k}other");
        assert_eq!(keys.is_untouched_since(b"k", version.as_bytes()), at_once);
        at_once
    }

    #[test]
    fn only_changes_of_the_key_itself_count() {
        let ends: [fn(&mut Locked<'_>, &[u8]); 5] = [
            |_, _| {},
            |keys, key| _ = keys.remove(key),
            |keys, key| _ = keys.evict(key, None),
            |keys, _| keys.set_now(9),
            |keys, key| {
                keys.set_now(9);
                keys.expire(key);
            },
        ];
        for (nth, end) in ends.into_iter().enumerate() {
            for (key, expected) in [(&b"k"[..], false), (b"{k}neighbour", true)] {
                let happens = |keys: &mut Locked<'_>| {
                    keys.put_bytes(key, b"", Deadline::At(5));
                    end(keys, key);
                };
                assert_eq!(survives(happens), expected, "{nth}");
            }
        }
        assert!(!survives(|keys| _ = keys.remove(b"k")));
        assert!(!survives(|keys| keys.flush()));
        assert!(!survives(|keys| keys.renew_absence(slot_of(b"k"))));
    }

    #[test]
    fn a_forgotten_removal_still_counts() {
        for asks_meanwhile in [false, true] {
            assert!(!survives(|keys| {
                let version = keys.version(b"k");
                keys.remove(b"k");
                for _ in 0..MAX_REMOVALS + 2 {
                    keys.remove(b"{k}other");
                    assert!(!(asks_meanwhile && keys.is_untouched_since(b"k", version.as_bytes())));
                }
                assert_eq!(keys.keyspace().removals.recent.lock().queue.len(), MAX_REMOVALS);
            }));
        }
    }
}
