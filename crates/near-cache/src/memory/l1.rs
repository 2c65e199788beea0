//! What may be served and what may be kept: the four rules that make a near cache right, without I/O and without a clock.
//!
//! Each value carries the [`Position`] it was true at (the reply's *stamp*); the stream of invalidations carries positions
//! too. So it doesn't matter which of a reply and an invalidation arrives first, how often, or through which node:
//!
//! 1. **Serve** an entry only if its shard still owns the slot, its lineage is the shard's, its index isn't below the
//!    slot's floor, its time hasn't come, and the stream was vouched for no longer than `max_staleness` ago, and since
//!    the cache last suspended it. In the last case the entry is kept and the read bypasses it.
//! 2. **Fill** only with what is as new as the newest change known of the key, never over a newer entry, nor after one
//!    that was here and is gone (its time had come, or there was no room). So a value that was read before a change and
//!    arrives behind its invalidation is not taken, even from a follower that lags.
//! 3. **Invalidate**: first the key's newest change is raised, then its entry is dropped if it is older. One's own
//!    write is an entry at the write's index: its echo from the stream drops nothing. But a log entry holds many writes,
//!    and another's may be behind ours in the same: a key that one log entry has changed more than once is *contested*
//!    there (the stream names it twice), and one's own writes of that index are not kept.
//! 4. **Slots as a whole** are invalidated by a floor, in time that doesn't depend on the number of entries.
//!
//! One lock guards a slot and its entries, so rules 2 and 3 cannot slip between each other's steps. Lineages and
//! positions in the stream are a shard's: atomics, written by the stream's task alone.
//!
//! Times are durations since an origin of the caller's choice.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_wire::position::Position;
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::memory::content::Content;
use crate::memory::stripe::{Entry, Slot, Stripe};

/// Locks over the slots.
pub(crate) const STRIPES: usize = 64;
/// Shards of a cluster; what belongs to one with a higher number isn't cached.
const MAX_SHARDS: usize = 1024;
/// Entries that may go for one insertion; what is over the limits then goes for the next ones.
const MAX_EVICTIONS: usize = 4 * STRIPES;

/// How much is kept, and for how long without news.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Entries; beyond it those not used lately go.
    pub max_entries: usize,
    /// Bytes of keys, values and what surrounds them, likewise.
    pub max_bytes: usize,
    /// How long ago a quorum must have vouched for the stream, at most.
    pub max_staleness: Duration,
    /// Only keys that begin with one of these are kept; none: all.
    pub prefixes: Vec<Bytes>,
}

/// What a key's entry is good for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// Serve this; none: the key doesn't exist.
    Hit(Option<Bytes>),
    /// There is none.
    Miss,
    /// There is one, but the stream hasn't been vouched for lately.
    Unverified,
}

/// An entry that is here, whether it may be served or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// None: the key doesn't exist.
    pub content: Option<Content>,
    /// See [`Value`].
    pub expires_at: Option<Duration>,
    /// See [`Value`].
    pub taken_at: Duration,
    /// See [`L1::spare`].
    pub spared_until: Duration,
    /// When a quorum last vouched for the shard's stream; none: never.
    pub verified_at: Option<Duration>,
}

/// Counts since the cache was made.
#[derive(Debug, Default)]
pub struct Counters {
    /// Entries dropped because their key changed.
    pub keys: AtomicU64,
    /// Slots invalidated as a whole.
    pub slots: AtomicU64,
    /// Values not taken because of rule 2.
    pub refused: AtomicU64,
    /// Entries that went for lack of room.
    pub evicted: AtomicU64,
}

/// Where the stream stands in a shard's history.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    /// 0: not known.
    pub lineage: AtomicU64,
    pub cursor: AtomicU64,
    /// Time in µs plus one; 0: never.
    pub verified_at: AtomicU64,
}

/// The parts of the rules that a test leaves out, to see that they are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Owner,
    Lineage,
    Floor,
    Expiry,
    Verified,
    Changed,
    Newer,
    Entry,
    Contested,
    Gap,
}

/// A value on its way into the cache.
#[derive(Clone, Debug)]
pub struct Value {
    /// None: the key doesn't exist.
    pub content: Option<Content>,
    /// When this was true.
    pub stamp: Position,
    /// From when on it is not; none: no such time.
    pub expires_at: Option<Duration>,
    /// Since when this process has it; of no meaning here.
    pub taken_at: Duration,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct L1 {
    stripes: Box<[Mutex<Stripe>]>,
    pub(crate) shards: Box<[Shard]>,
    limits: Limits,
    /// When the cache last suspended the stream, as in [`Shard::verified_at`].
    pub(super) suspended_at: AtomicU64,
    entries: AtomicUsize,
    bytes: AtomicUsize,
    /// The stripe that is to give up an entry next.
    victim: AtomicUsize,
    /// What has happened.
    pub counters: Counters,
    #[cfg(test)]
    pub(crate) broken: Option<Rule>,
}

impl L1 {
    /// Empty.
    pub fn new(limits: Limits) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::new(Stripe::new(SLOTS / STRIPES))).collect();
        let shards = (0..MAX_SHARDS).map(|_| Shard::default()).collect();
        Self {
            stripes,
            shards,
            limits,
            suspended_at: AtomicU64::new(0),
            entries: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            victim: AtomicUsize::new(0),
            counters: Counters::default(),
            #[cfg(test)]
            broken: None,
        }
    }

    #[inline(always)]
    pub(crate) fn keeps(&self, _rule: Rule) -> bool {
        #[cfg(test)]
        return self.broken != Some(_rule);
        #[cfg(not(test))]
        true
    }

    /// Entries in memory, dead ones included that nobody has come across yet.
    pub fn entries(&self) -> usize {
        self.entries.load(Ordering::Relaxed)
    }

    /// Bytes they take.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Rule 1.
    pub fn lookup(&self, key: &[u8], now: Duration) -> Lookup {
        match self.hit(key, now) {
            Some(value) => Lookup::Hit(value),
            None if self.find(key, now).is_some() => Lookup::Unverified,
            None => Lookup::Miss,
        }
    }

    /// The same if it is a hit, which is what most reads are: nothing but the value is touched. None: it isn't.
    #[inline]
    pub fn hit(&self, key: &[u8], now: Duration) -> Option<Option<Bytes>> {
        let (stripe, place) = self.place(key);
        let mut stripe = stripe.lock();
        let slot = stripe.slots[place];
        let entry = stripe.find(key)?;
        if self.is_dead(&slot, entry, now) || !self.is_vouched_at(self.proof(entry.position.shard), now) {
            return None;
        }
        let is_first = entry.note_use();
        let value = entry.content.as_ref().map(|content| content.bytes().clone());
        stripe.hits += 1;
        if is_first {
            stripe.note_first_hit(key);
        }
        Some(value)
    }

    /// How many there were.
    pub fn hits(&self) -> u64 {
        self.stripes().map(|stripe| stripe.lock().hits).sum()
    }

    /// Rule 1 but for its last part, which [`L1::is_vouched_for`] says.
    pub fn find(&self, key: &[u8], now: Duration) -> Option<Found> {
        let (stripe, place) = self.place(key);
        let mut stripe = stripe.lock();
        let slot = stripe.slots[place];
        let entry = stripe.find(key)?;
        if self.is_dead(&slot, entry, now) {
            self.let_go(&mut stripe, place, key);
            return None;
        }
        let is_first = entry.note_use();
        let found = Found {
            content: entry.content.clone(),
            expires_at: (entry.expires_at != u64::MAX).then(|| Duration::from_micros(entry.expires_at)),
            taken_at: Duration::from_micros(entry.taken_at),
            spared_until: Duration::from_micros(entry.spared_until),
            verified_at: self.verified_at(entry.position.shard),
        };
        if is_first {
            stripe.note_first_hit(key);
        }
        Some(found)
    }

    /// Whether a quorum has done so lately.
    pub fn is_vouched_for(&self, found: &Found, now: Duration) -> bool {
        self.is_vouched_at(found.verified_at.filter(|_| !self.is_suspended(found)), now)
    }

    fn is_vouched_at(&self, verified_at: Option<Duration>, now: Duration) -> bool {
        let lately = |at| now.saturating_sub(at) <= self.limits.max_staleness;
        verified_at.is_some_and(lately) || !self.keeps(Rule::Verified)
    }

    fn is_dead(&self, slot: &Slot, entry: &Entry, now: Duration) -> bool {
        let Position { shard, lineage, .. } = entry.position;
        (slot.owner != Some(shard) && self.keeps(Rule::Owner))
            || (self.lineage(shard) != Some(lineage) && self.keeps(Rule::Lineage))
            || (below(entry, slot.floor) && self.keeps(Rule::Floor))
            || (micros(now) >= entry.expires_at && self.keeps(Rule::Expiry))
    }

    /// Until when every change of this key is known; none: the stream says nothing of it.
    pub(crate) fn heard_until(&self, key: &[u8]) -> Option<Duration> {
        self.proof(self.position_of(key).filter(|_| self.covers(key))?.shard)
    }

    /// When a quorum last vouched for a shard's stream; none: never.
    pub fn verified_at(&self, shard: u32) -> Option<Duration> {
        let at = self.shards.get(shard as usize)?.verified_at.load(Ordering::Acquire);
        at.checked_sub(1).map(Duration::from_micros)
    }

    pub(crate) fn lineage(&self, shard: u32) -> Option<u64> {
        let lineage = self.shards.get(shard as usize)?.lineage.load(Ordering::Acquire);
        (lineage != 0).then_some(lineage)
    }

    /// Rule 2, for a value that was read. Whether it was taken.
    pub fn fill(&self, key: &[u8], value: Value) -> bool {
        let (stripe, place) = self.place(key);
        let taken = self.fill_locked(&mut stripe.lock(), place, key, value, false);
        match taken {
            true => self.make_room(),
            false => drop(self.counters.refused.fetch_add(1, Ordering::Relaxed)),
        }
        taken
    }

    /// One's own write: the key's entry makes way for `value`, and reads under way that were before it are refused.
    pub fn written(&self, key: &[u8], value: Value) {
        let (stripe, place) = self.place(key);
        let mut stripe = stripe.lock();
        let stamp = value.stamp;
        if self.is_current(stripe.slots[place], stamp) {
            stripe.note_change(place, key, stamp.index, false);
        }
        // A newer value stays: it was read behind this write, or another of one's own.
        if stripe.find(key).is_some_and(|entry| !is_newer(entry, stamp)) {
            let removed = stripe.remove(key);
            self.account(None, removed);
        }
        let taken = self.fill_locked(&mut stripe, place, key, value, true);
        drop(stripe);
        if taken {
            self.make_room();
        }
    }

    fn fill_locked(
        &self,
        stripe: &mut Stripe,
        place: usize,
        key: &[u8],
        value: Value,
        written: bool,
    ) -> bool {
        let Value { content, stamp, expires_at, taken_at } = value;
        let (slot, marks) = (stripe.slots[place], stripe.marks(place, key));
        let refused = !self.covers(key)
            || !self.is_current(slot, stamp)
            || (stamp.index < marks.changed && self.keeps(Rule::Changed))
            || (written && stamp.index <= marks.contested && self.keeps(Rule::Contested))
            || (stripe.find(key).is_some_and(|entry| is_newer(entry, stamp)) && self.keeps(Rule::Newer));
        if !refused {
            let entry = Entry {
                key: key.into(),
                content,
                position: stamp,
                written,
                expires_at: expires_at.map_or(u64::MAX, micros),
                taken_at: micros(taken_at),
                spared_until: 0,
                used: false,
                hits: 0,
            };
            let weight = entry.weight();
            let replaced = stripe.insert(entry);
            self.account(Some(weight), replaced);
        }
        !refused
    }

    /// Whether a stamp is of the shard and the history that the slot is in.
    fn is_current(&self, slot: Slot, stamp: Position) -> bool {
        (slot.owner == Some(stamp.shard) || !self.keeps(Rule::Owner))
            && self
                .lineage(stamp.shard)
                .is_some_and(|lineage| lineage == stamp.lineage || !self.keeps(Rule::Lineage))
    }

    /// Drops a key's entry: a write of it has an unknown outcome.
    pub fn forget(&self, key: &[u8]) {
        let (stripe, place) = self.place(key);
        self.let_go(&mut stripe.lock(), place, key);
    }

    /// Removes a key's entry for another reason than a change.
    fn let_go(&self, stripe: &mut Stripe, place: usize, key: &[u8]) {
        if let Some(removed) = stripe.remove(key) {
            self.remember(stripe, place, &removed);
            self.account(None, Some(removed));
        }
    }

    /// Somebody may have seen an entry of this index that is no longer here: what is older comes too late.
    fn remember(&self, stripe: &mut Stripe, place: usize, seen: &Entry) {
        if self.is_current(stripe.slots[place], seen.position) {
            stripe.note_change(place, &seen.key, seen.position.index, false);
        }
    }

    /// Where the stream stands, of each shard that it has told of: what to resume from.
    pub fn cursors(&self) -> Vec<Position> {
        (0..self.shards.len() as u32).filter_map(|shard| self.cursor(shard)).collect()
    }

    /// Where the stream of one shard stands; none: it has told nothing of it.
    pub fn cursor(&self, shard: u32) -> Option<Position> {
        let index = self.shards.get(shard as usize)?.cursor.load(Ordering::Acquire);
        Some(Position { shard, lineage: self.lineage(shard)?, index })
    }

    /// Where the stream stands in the history that a key is in; none: nothing of it may be kept.
    pub fn position_of(&self, key: &[u8]) -> Option<Position> {
        let (stripe, place) = self.place(key);
        let owner = stripe.lock().slots[place].owner;
        self.cursor(owner?)
    }

    /// The shard that owns a slot, as far as is known.
    pub(crate) fn owner_of(&self, slot: u16) -> Option<u32> {
        self.stripe(slot).lock().slots[slot as usize / STRIPES].owner
    }

    /// Whether every change of this key since then has been told by name.
    pub fn is_told_since(&self, key: &[u8], known: Position) -> bool {
        let (stripe, place) = self.place(key);
        let slot = stripe.lock().slots[place];
        self.is_current(slot, known) && slot.floor <= known.index
    }

    /// The newest change known of any key in this one's slot.
    pub fn changed(&self, key: &[u8]) -> u64 {
        let (stripe, place) = self.place(key);
        let stripe = stripe.lock();
        stripe.slots[place].changed
    }

    /// Until then nobody is to look for something newer than this key's entry: that has just failed. Of no meaning here.
    pub fn spare(&self, key: &[u8], until: Duration) {
        let (stripe, _) = self.place(key);
        if let Some(entry) = stripe.lock().find(key) {
            entry.spared_until = micros(until);
        }
    }

    /// Whether keys like this may be kept at all: others are not told of.
    pub fn covers(&self, key: &[u8]) -> bool {
        let prefixes = &self.limits.prefixes;
        prefixes.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn account(&self, added: Option<usize>, removed: Option<Entry>) {
        if let Some(weight) = added {
            self.entries.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(weight, Ordering::Relaxed);
        }
        if let Some(entry) = removed {
            self.entries.fetch_sub(1, Ordering::Relaxed);
            self.bytes.fetch_sub(entry.weight(), Ordering::Relaxed);
        }
    }

    /// Lets entries go while there are too many. Stripes take turns, so that the keys of one slot may fill the cache.
    fn make_room(&self) {
        for _ in 0..MAX_EVICTIONS {
            if self.entries() <= self.limits.max_entries && self.bytes() <= self.limits.max_bytes {
                return;
            }
            let victim = self.victim.fetch_add(1, Ordering::Relaxed) % STRIPES;
            let dead = |slot: &Slot, entry: &Entry| {
                slot.owner != Some(entry.position.shard) || below(entry, slot.floor)
            };
            let mut stripe = self.stripes[victim].lock();
            let evicted = stripe.evict(dead, |key| slot_of(key) as usize / STRIPES);
            if let Some(evicted) = evicted {
                self.remember(&mut stripe, slot_of(&evicted.key) as usize / STRIPES, &evicted);
                self.counters.evicted.fetch_add(1, Ordering::Relaxed);
                self.account(None, Some(evicted));
            }
        }
    }

    /// The n-th has the slots that leave n when divided by their number, in order.
    pub(crate) fn stripes(&self) -> impl Iterator<Item = &Mutex<Stripe>> {
        self.stripes.iter()
    }

    pub(crate) fn stripe(&self, slot: u16) -> &Mutex<Stripe> {
        &self.stripes[slot as usize % STRIPES]
    }

    /// A key's stripe, and its slot's place in it.
    pub(crate) fn place(&self, key: &[u8]) -> (&Mutex<Stripe>, usize) {
        let slot = slot_of(key);
        (self.stripe(slot), slot as usize / STRIPES)
    }
}

/// Whether an entry is of the same history and behind this.
fn is_newer(entry: &Entry, than: Position) -> bool {
    let Position { shard, lineage, index } = entry.position;
    (shard, lineage) == (than.shard, than.lineage) && index > than.index
}

/// Whether an entry may be older than what a slot was floored for.
fn below(entry: &Entry, floor: u64) -> bool {
    entry.position.index < floor || (entry.written && entry.position.index == floor)
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use slotcast_wire::invalidation::Push;

    use super::*;
    use crate::memory::told::{Start, Subscribed};

    const LINEAGE: u64 = 7;
    pub const SHARD: u32 = 1;

    pub fn at(index: u64) -> Position {
        Position { shard: SHARD, lineage: LINEAGE, index }
    }

    pub fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    pub fn value(text: &'static str, stamp: Position) -> Value {
        let content = Some(Bytes::from_static(text.as_bytes()).into());
        Value { content, stamp, expires_at: None, taken_at: Duration::ZERO }
    }

    pub fn named(from: u64, to: u64, keys: &[(&str, u64)]) -> Push {
        let keys = keys.iter().map(|(key, index)| (key.as_bytes().to_vec(), *index)).collect();
        Push::Keys { to: at(to), from, keys }
    }

    pub fn heartbeat(index: u64, age: u64) -> Push {
        Push::Heartbeat(vec![(at(index), age)])
    }

    /// Subscribed at 100, vouched for at 1 s, trusted for 2 s.
    pub fn cache() -> L1 {
        let limits =
            Limits { max_entries: 100, max_bytes: 1 << 20, max_staleness: ms(2000), prefixes: Vec::new() };
        let l1 = L1::new(limits);
        begin(&l1, Start::Fresh, at(100), 1, &[(0, 16383)]);
        l1.take(&heartbeat(100, 0), Some(ms(1000))).unwrap();
        l1
    }

    pub fn begin(l1: &L1, start: Start, position: Position, epoch: u64, slots: &[(u16, u16)]) {
        l1.subscribed(&Subscribed { start, position, epoch, slots: slots.to_vec() });
    }

    pub fn fill(l1: &L1, key: &'static str, index: u64) -> bool {
        l1.fill(key.as_bytes(), value("v", at(index)))
    }

    pub fn hit(l1: &L1, key: &str) -> bool {
        matches!(l1.lookup(key.as_bytes(), ms(1000)), Lookup::Hit(_))
    }

    #[test]
    fn what_was_read_is_served_until_it_changes() {
        let l1 = cache();
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Miss);
        assert!(fill(&l1, "a", 100) && fill(&l1, "b", 100));
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Hit(Some(Bytes::from_static(b"v"))));
        l1.take(&named(100, 105, &[("a", 103)]), None).unwrap();
        assert!(!hit(&l1, "a") && hit(&l1, "b"));
        assert_eq!((l1.entries(), l1.cursors()), (1, vec![at(105)]));
    }

    #[test]
    fn a_value_behind_its_invalidation_is_not_taken() {
        let l1 = cache();
        l1.take(&named(100, 105, &[("a", 103)]), None).unwrap();
        assert!(!fill(&l1, "a", 102), "read before the change");
        assert!(fill(&l1, "a", 103), "read after it");
        assert!(!fill(&l1, "a", 99), "older than what is here");
        l1.take(&named(100, 105, &[("a", 103)]), None).unwrap();
        assert!(hit(&l1, "a"), "what comes twice drops nothing that is newer");
    }

    #[test]
    fn without_news_the_entry_is_kept_and_not_served() {
        let l1 = cache();
        fill(&l1, "a", 100);
        assert!(matches!(l1.lookup(b"a", ms(3000)), Lookup::Hit(_)));
        assert_eq!(l1.lookup(b"a", ms(3001)), Lookup::Unverified);
        l1.take(&heartbeat(100, 500), Some(ms(3000))).unwrap();
        assert!(matches!(l1.lookup(b"a", ms(4500)), Lookup::Hit(_)), "vouched for at 2.5 s");
        assert_eq!(l1.lookup(b"a", ms(4501)), Lookup::Unverified);
        l1.take(&heartbeat(100, 2000), Some(ms(3000))).unwrap();
        assert!(matches!(l1.lookup(b"a", ms(4500)), Lookup::Hit(_)), "older news take nothing back");
    }

    #[test]
    fn own_writes_are_read_at_once_and_their_echo_drops_nothing() {
        let l1 = cache();
        fill(&l1, "a", 100);
        l1.written(b"a", value("mine", at(104)));
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Hit(Some(Bytes::from_static(b"mine"))));
        l1.take(&named(100, 104, &[("a", 104)]), None).unwrap();
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Hit(Some(Bytes::from_static(b"mine"))));
        assert!(!fill(&l1, "a", 103), "a read that was under way");
        l1.take(&named(104, 109, &[("a", 106)]), None).unwrap();
        l1.written(b"a", value("late", at(105)));
        assert!(!hit(&l1, "a"), "another's write is known to be behind it");
    }

    #[test]
    fn own_writes_of_an_entry_that_changed_the_key_again_are_not_kept() {
        let l1 = cache();
        l1.written(b"a", value("mine", at(104)));
        l1.take(&named(100, 104, &[("a", 104), ("a", 104)]), None).unwrap();
        assert!(!hit(&l1, "a"));
        l1.written(b"a", value("mine", at(104)));
        assert!(!hit(&l1, "a"), "nor when the reply is late");
        assert!(fill(&l1, "a", 104), "a read at this index was behind all of it");
        l1.take(&named(100, 104, &[("a", 104), ("a", 104)]), None).unwrap();
        assert!(hit(&l1, "a"));
    }

    #[test]
    fn a_busy_neighbour_keeps_nothing_out() {
        let l1 = cache();
        l1.take(&named(100, 105, &[("{a}busy", 105), ("{a}busy", 105)]), None).unwrap();
        l1.written(b"{a}own", value("mine", at(104)));
        assert!(fill(&l1, "{a}read", 101) && hit(&l1, "{a}own") && !fill(&l1, "{a}busy", 104));
    }

    #[test]
    fn nothing_is_kept_of_an_unknown_history_or_outside_the_prefixes_or_beyond_its_time() {
        let l1 = cache();
        begin(&l1, Start::Fresh, Position { shard: 2, lineage: 0, index: 0 }, 2, &[(0, 16383)]);
        assert!(!l1.fill(b"a", value("v", Position { shard: 2, lineage: 0, index: 1 })));
        let limits = Limits { prefixes: vec![Bytes::from_static(b"user:")], ..cache().limits };
        let l1 = L1::new(limits);
        begin(&l1, Start::Fresh, at(100), 1, &[(0, 16383)]);
        assert!(!fill(&l1, "order:1", 100) && fill(&l1, "user:1", 100));
        let l1 = cache();
        l1.fill(b"a", Value { expires_at: Some(ms(1500)), ..value("v", at(100)) });
        assert!(matches!(l1.lookup(b"a", ms(1499)), Lookup::Hit(_)));
        assert_eq!(l1.lookup(b"a", ms(1500)), Lookup::Miss);
    }

    #[test]
    fn what_is_older_than_an_entry_that_is_gone_comes_too_late() {
        let l1 = cache();
        let until = |at_ms, index| Value { expires_at: Some(ms(at_ms)), ..value("v", at(index)) };
        l1.fill(b"a", until(900, 105));
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Miss);
        l1.written(b"a", value("mine", at(104)));
        assert!(!hit(&l1, "a") && !fill(&l1, "a", 104), "its time has come");
        assert!(fill(&l1, "a", 106));
        l1.forget(b"a");
        assert!(!fill(&l1, "a", 105), "forgotten");
        for n in 0..200 {
            l1.fill(format!("{{b}}{n}").as_bytes(), value("v", at(110)));
        }
        let is_taken = |n| l1.fill(format!("{{b}}{n}").as_bytes(), value("v", at(109)));
        assert!(l1.entries() < 200 && !(0..200).any(is_taken), "some had to go");
    }

    #[test]
    fn room_is_bounded_in_entries_and_bytes() {
        let l1 = cache();
        for n in 0..1000 {
            l1.fill(format!("{{tag}}{n}").as_bytes(), value("v", at(100)));
            assert!(l1.entries() <= 100);
        }
        for n in 0..1000 {
            let content = Some(Bytes::from(vec![0; 25_000]).into());
            l1.fill(format!("key:{n}").as_bytes(), Value { content, ..value("", at(100)) });
            assert!(l1.bytes() <= 1 << 20);
        }
        assert!(l1.entries() > 10);
        let nothing = L1::new(Limits { max_entries: 0, ..cache().limits });
        begin(&nothing, Start::Fresh, at(100), 1, &[(0, 16383)]);
        assert!(fill(&nothing, "a", 100) && nothing.entries() == 0);
        (0..1000).for_each(|n| l1.forget(format!("key:{n}").as_bytes()));
        (0..1000).for_each(|n| l1.forget(format!("{{tag}}{n}").as_bytes()));
        assert_eq!((l1.entries(), l1.bytes()), (0, 0));
    }
}
