//! A part of the near cache's memory: some slots, what is known of each, and the entries of their keys.
//!
//! A stripe is what one lock guards. That a slot's state and its entries are under the same lock is what makes the
//! rules of [`crate::memory::l1`] atomic: between looking at a slot and touching an entry nothing happens to either.
//!
//! When room is needed the CLOCK algorithm chooses: a hand goes round the entries, passes once over those that were used
//! since it last came by, and takes the first that was not. Which entries are dead is the caller's to say.

use std::hash::BuildHasher;

use hashbrown::HashTable;
use slotcast_wire::position::Position;
use smallvec::SmallVec;

use crate::memory::content::Content;
use crate::memory::first_hit::{FirstHit, SHORT_KEY, is_token};
use crate::memory::recent::{Marks, Recent};

/// What is known of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slot {
    /// The shard it belongs to; none: nothing of it may be cached.
    pub owner: Option<u32>,
    /// The topology's version that says so.
    pub epoch: u64,
    /// Entries below this index are dead.
    pub floor: u64,
    /// The newest change of any of its keys.
    pub changed: u64,
    /// One's own writes up to this index may have been overtaken within their own log entry.
    pub contested: u64,
}

/// First hits that a stripe holds until they are taken. A further entry is noted at a later hit.
const MAX_FIRST_HITS: usize = 1024;
const _: () = assert!(size_of::<Option<Entry>>() == 128);

/// A cached value. It fills two lines of a processor's cache, and a read of one that fits needs no others but its slot's.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub struct Entry {
    /// Whose.
    pub key: SmallVec<u8, SHORT_KEY>,
    /// What; none: the key doesn't exist.
    pub content: Option<Content>,
    /// When it was true.
    pub position: Position,
    /// Of one's own write, which is somewhere in the log entry at that index; else read, behind all of it.
    pub written: bool,
    /// Time since the cache's origin in µs from which on it is not; [`u64::MAX`]: no such time.
    pub expires_at: u64,
    /// Since when it is here, likewise.
    pub taken_at: u64,
    /// Until when nobody is to look for a newer one, likewise.
    pub spared_until: u64,
    /// Used since the hand came by.
    pub used: bool,
    /// 0 unless it is in the schedule of hit reports, which counts this down.
    pub hits: u8,
}

impl Entry {
    /// Notes a read. Returns whether that is a [first hit](Stripe::note_first_hit).
    #[inline]
    pub fn note_use(&mut self) -> bool {
        let before = self.hits;
        (self.used, self.hits) = (true, before.saturating_add(1));
        before == 0
    }

    /// Memory it takes, roughly. A value counts twice: what it means is kept beside its bytes.
    pub fn weight(&self) -> usize {
        const OVERHEAD: usize = size_of::<Option<Entry>>() + 16;
        self.key.len() + self.content.as_ref().map_or(0, |content| 2 * content.bytes().len()) + OVERHEAD
    }
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Stripe {
    /// By the slot's number divided by the number of stripes.
    pub slots: Vec<Slot>,
    /// Which of their keys have changed.
    pub recent: Recent,
    /// Counted here, where the lock is held anyway: all threads would wait for one counter.
    pub hits: u64,
    /// Changes heard of since they were last taken; a whole slot counts as one.
    pub heard: u64,
    first_hits: Vec<FirstHit>,
    hasher: foldhash::fast::RandomState,
    table: HashTable<u32>,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    hand: usize,
}

impl Stripe {
    /// So many slots nothing is known of.
    pub fn new(slots: usize) -> Self {
        Self { slots: vec![Slot::default(); slots], ..Self::default() }
    }

    /// Takes note that a key has changed at this index; if `is_contested`, more than once.
    pub fn note_change(&mut self, place: usize, key: &[u8], index: u64, is_contested: bool) {
        let slot = &mut self.slots[place];
        slot.changed = slot.changed.max(index);
        if is_contested {
            slot.contested = slot.contested.max(index);
        }
        self.recent.note(place, key, index, is_contested);
    }

    /// The part of its slot's changes that may concern a key.
    pub fn marks(&self, place: usize, key: &[u8]) -> Marks {
        let slot = &self.slots[place];
        let own = self.recent.marks(self.recent.id(place, key), slot.floor);
        Marks { changed: own.changed.min(slot.changed), contested: own.contested.min(slot.contested) }
    }

    /// The entry of a key.
    #[inline]
    pub fn find(&mut self, key: &[u8]) -> Option<&mut Entry> {
        let hash = self.hasher.hash_one(key);
        let at = *self.table.find(hash, |at| holds(&self.entries, *at, key))?;
        self.entries.get_mut(at as usize)?.as_mut()
    }

    /// Leaves a key for the hit reports, unless the cluster has no such key.
    #[cold]
    #[inline(never)]
    pub fn note_first_hit(&mut self, key: &[u8]) {
        let is_full = self.first_hits.len() >= MAX_FIRST_HITS;
        let Some(entry) = self.find(key) else { return };
        let Some(content) = &entry.content else { return };
        if is_full {
            entry.hits = 0;
            return;
        }
        let hit = FirstHit { key: key.into(), taken_at: entry.taken_at, is_token: is_token(content.bytes()) };
        self.first_hits.push(hit);
    }

    /// The first hits and the number of changes since the last call.
    pub fn take_activity(&mut self) -> (Vec<FirstHit>, u64) {
        (std::mem::take(&mut self.first_hits), std::mem::take(&mut self.heard))
    }

    /// Puts an entry in; gives the one that was in its place.
    pub fn insert(&mut self, entry: Entry) -> Option<Entry> {
        if let Some(present) = self.find(&entry.key) {
            return Some(std::mem::replace(present, entry));
        }
        let hash = self.hasher.hash_one(&entry.key[..]);
        let at = self.free.pop().unwrap_or(self.entries.len() as u32);
        match self.entries.get_mut(at as usize) {
            Some(place) => *place = Some(entry),
            None => self.entries.push(Some(entry)),
        }
        let (entries, hasher) = (&self.entries, &self.hasher);
        self.table.insert_unique(hash, at, |at| hash_at(entries, hasher, *at));
        None
    }

    /// Takes a key's entry out.
    pub fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let hash = self.hasher.hash_one(key);
        let found = self.table.find_entry(hash, |at| holds(&self.entries, *at, key)).ok()?;
        let (at, _) = found.remove();
        self.free.push(at);
        self.entries.get_mut(at as usize)?.take()
    }

    /// The keys of all entries of a shard.
    pub fn keys_of(&self, shard: u32) -> Vec<Vec<u8>> {
        let entries = self.entries.iter().flatten().filter(|entry| entry.position.shard == shard);
        entries.map(|entry| entry.key.to_vec()).collect()
    }

    /// Takes the entry out that is dead or was longest not used, as the hand finds them; none if there is none.
    pub fn evict(
        &mut self,
        dead: impl Fn(&Slot, &Entry) -> bool,
        slot_of: impl Fn(&[u8]) -> usize,
    ) -> Option<Entry> {
        for _ in 0..2 * self.entries.len() {
            self.hand = (self.hand + 1) % self.entries.len();
            let Some(Some(entry)) = self.entries.get_mut(self.hand) else { continue };
            let slot = self.slots.get(slot_of(&entry.key));
            if entry.used && !slot.is_some_and(|slot| dead(slot, entry)) {
                entry.used = false;
                continue;
            }
            let key = entry.key.clone();
            return self.remove(&key);
        }
        None
    }
}

fn holds(entries: &[Option<Entry>], at: u32, key: &[u8]) -> bool {
    matches!(entries.get(at as usize), Some(Some(entry)) if entry.key[..] == *key)
}

fn hash_at(entries: &[Option<Entry>], hasher: &foldhash::fast::RandomState, at: u32) -> u64 {
    entries.get(at as usize).and_then(Option::as_ref).map_or(0, |entry| hasher.hash_one(&entry.key[..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str) -> Entry {
        let key = SmallVec::from(key.as_bytes());
        Entry {
            key,
            content: None,
            position: Position::default(),
            written: false,
            expires_at: u64::MAX,
            taken_at: 0,
            spared_until: 0,
            used: false,
            hits: 0,
        }
    }

    #[test]
    fn what_is_put_in_is_found_until_it_is_taken_out() {
        let mut stripe = Stripe::new(1);
        for n in 0..1000 {
            assert!(stripe.insert(entry(&format!("key:{n}"))).is_none());
        }
        assert!(stripe.insert(entry("key:7")).is_some(), "it was there");
        for n in (0..1000).step_by(2) {
            assert!(stripe.remove(format!("key:{n}").as_bytes()).is_some());
        }
        for n in 0..1000 {
            assert_eq!(stripe.find(format!("key:{n}").as_bytes()).is_some(), n % 2 == 1, "{n}");
        }
        (0..500).for_each(|n| assert!(stripe.insert(entry(&format!("new:{n}"))).is_none()));
        assert_eq!(stripe.entries.len(), 1000, "places are used again");
    }

    #[test]
    fn the_hand_spares_what_was_used_and_takes_what_is_dead_first() {
        let mut stripe = Stripe::new(1);
        ["a", "b", "c"].iter().for_each(|key| drop(stripe.insert(entry(key))));
        stripe.find(b"b").unwrap().used = true;
        stripe.find(b"c").unwrap().used = true;
        let mut evicted = |dead: &str| {
            let out = stripe.evict(|_, entry| entry.key[..] == *dead.as_bytes(), |_| 0);
            out.map(|entry| String::from_utf8(entry.key.to_vec()).unwrap())
        };
        assert_eq!(evicted("c").as_deref(), Some("c"), "dead, though used");
        assert_eq!(evicted("").as_deref(), Some("a"), "not used");
        assert_eq!(evicted("").as_deref(), Some("b"), "the only one left");
        assert_eq!(evicted(""), None);
    }
}
