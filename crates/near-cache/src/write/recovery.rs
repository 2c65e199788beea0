//! Auto-recovery: what could not be brought to the cluster, until it is. At most one *intent* a key, the last one.
//!
//! An intent knows where the stream of changes stood when it was meant. What the stream says of the key afterwards may have
//! happened before or after, and no clock is asked. So a value is written only if it is plain that nobody has changed the
//! key since, and otherwise the source decides:
//!
//! 1. A **removal** is done: it costs one load at most.
//! 2. A **value** is written if the key has not changed since, under the condition that this is still so when the write is
//!    applied. For that its version is asked for first, and the stream must have come as far as that answer.
//! 3. If the key has changed, or the log doesn't reach back so far, or the value's time is over, the key is removed: who
//!    wants it next has it loaded anew. But this process's own unanswered attempts may have arrived after all. If there are
//!    no more changes than those, and the key holds the value of one, they are taken for that. (What the stream has put
//!    together counts as one.)
//! 4. A value that was only **loaded** gives way to any change: who made that knows more.
//! 5. If the cluster **refuses** a write that has taken the place of another, the key is removed: the other was promised,
//!    and isn't the last value either.
//!
//! What is older than the longest age is given up. No I/O; times come from the caller.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use slotcast_wire::invalidation::Push;
use slotcast_wire::position::Position;

use crate::events::{End, Event, Events};
use crate::memory::content::Content;
use crate::memory::l1::{Found, L1, Value};

/// How much is remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Keys; beyond it the oldest intents go. 0: nothing is remembered. 10,000.
    pub max_intents: usize,
    /// Bytes of their values, likewise. 64 MiB.
    pub max_bytes: usize,
    /// An intent that is older is given up. 10 min, as far back as nodes remember changes by default.
    pub max_age: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { max_intents: 10_000, max_bytes: 64 << 20, max_age: Duration::from_secs(600) }
    }
}

/// Of changes that nobody can count.
pub const UNKNOWN: u32 = u32::MAX;
/// Unanswered values of a key that are remembered; if an older one arrives, it looks like another's write.
const MAX_EARLIER: usize = 8;

/// What somebody wants a key to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// None: it is to be removed.
    pub content: Option<Content>,
    /// When it would expire.
    pub expires_at: Duration,
    /// So often the key has changed since, as far as is known: see the third rule. [`UNKNOWN`]: nobody can tell.
    pub changes: u32,
    is_loaded: bool,
    /// When its load began, once a loaded value has to wait.
    loaded_since: Option<Duration>,
    /// It has taken the place of another one: see the fifth rule.
    is_heir: bool,
    /// Another write of the key has an unknown outcome.
    is_doubted: bool,
    /// The number of an earlier write that was deferred, while the cluster may have an older value than that.
    deferred: Option<u64>,
    /// It competes by its time, `since`, under newest wins.
    pub(crate) is_timed: bool,
    /// An attempt may have reached the cluster.
    pub(crate) may_arrive: bool,
    /// Digests of the values that it has taken the place of, and that may have reached the cluster.
    earlier: Vec<u64>,
    /// The digest of the value that a write-through sends on its behalf.
    through: Option<u64>,
    known: Position,
    pub(crate) since: Duration,
    number: u64,
    stage: Stage,
}

/// How far an intent has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It is tried for the first time.
    First,
    /// That has failed. From now on it is what this process reads.
    Waits,
    /// It is tried again.
    Again,
}

impl Intent {
    /// A write that it has taken the place of has been tried.
    fn note_earlier(&mut self, number: u64, attempt: Attempt) {
        match attempt {
            Attempt::Failed if !self.is_loaded => self.deferred = self.deferred.max(Some(number)),
            Attempt::Written => self.deferred = self.deferred.filter(|deferred| *deferred > number),
            _ => {}
        }
    }

    fn bytes(&self) -> usize {
        self.content.as_ref().map_or(0, |content| content.bytes().len())
    }

    /// Whether all changes of the key may be this process's own attempts.
    pub(crate) fn may_be_echoes(&self) -> bool {
        self.changes as usize <= (self.earlier.len() + usize::from(self.may_arrive)).max(1)
    }

    /// Whether this is a value that it has taken the place of.
    pub(crate) fn has_replaced(&self, value: &[u8]) -> bool {
        self.earlier.contains(&digest(value))
    }

    /// This value is sent on its behalf.
    pub(crate) fn note_sent(&mut self, value: &[u8]) {
        self.through = Some(digest(value));
        self.earlier.extend(self.through);
    }

    /// What an intent that takes its place must reckon with. No removal: it can't be told from another's.
    fn unanswered(mut self) -> Vec<u64> {
        let own = self.content.filter(|_| self.may_arrive);
        self.earlier.extend(own.map(|content| digest(content.bytes())));
        self.earlier.split_off(self.earlier.len().saturating_sub(MAX_EARLIER))
    }
}

/// Unanswered writes of a key that are no intents, and came after its intent if it has one.
#[derive(Debug, Default)]
struct Sets {
    digests: Vec<u64>,
    /// None of them can be a change up to this index.
    after: u64,
    /// The shard and the lineage of that index. Another shard may have a key of the same name in a numbered database.
    log: (u32, u64),
}

pub(crate) fn digest(value: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// What has become of an attempt to write an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The cluster has it.
    Written,
    /// It hasn't, or nobody knows: later.
    Failed,
    /// The key has changed.
    Overtaken,
    /// The cluster doesn't want it.
    Refused,
}

/// What has become of intents that had to wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// Written.
    pub recovered: u64,
    /// The key had changed, so that it was removed, or left as it is.
    pub overtaken: u64,
    /// Too old, refused, or there was no room.
    pub dropped: u64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Recovery {
    bounds: Bounds,
    intents: HashMap<Bytes, Intent, foldhash::fast::RandomState>,
    /// Values of `set` that are under way or were never answered, of as many keys as there may be intents.
    sets: HashMap<Bytes, Sets, foldhash::fast::RandomState>,
    /// The intents' keys, by number.
    order: BTreeMap<u64, Bytes>,
    /// Of their values.
    bytes: usize,
    last: u64,
    /// What has become of those that aren't here any more.
    pub ends: Ends,
    /// Where that is told.
    pub events: Events,
}

impl Recovery {
    /// Of nothing yet.
    pub fn new(bounds: Bounds) -> Self {
        Self { bounds, ..Self::default() }
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.intents.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.intents.is_empty()
    }

    /// Takes note of what a key is to be, before anybody tries to write it: so no change is missed that comes after. Gives
    /// the intent's number; none: it can't be remembered. A value that was loaded is as of when the load began: if its
    /// key has changed since, it isn't remembered. Nor is a key that the stream doesn't tell of.
    pub fn intend(
        &mut self,
        l1: &L1,
        key: &Bytes,
        content: Option<Content>,
        (expires_at, loaded_at): (Duration, Option<Position>),
        now: Duration,
    ) -> Option<u64> {
        // A moving slot has no owner for a moment; an earlier intent must still be replaced.
        let here = l1.position_of(key).or_else(|| Some(self.intents.get(key)?.known));
        let here = here.filter(|_| self.bounds.max_intents > 0 && l1.covers(key))?;
        // What this process has written or read before is older, also where the stream has yet to tell of it.
        let known = loaded_at.unwrap_or(Position { index: here.index.max(l1.changed(key)), ..here });
        let is_too_large =
            content.as_ref().is_some_and(|content| content.bytes().len() > self.bounds.max_bytes);
        let is_known = l1.is_told_since(key, known) && l1.changed_key(key) <= known.index;
        if loaded_at.is_some() && (is_too_large || !is_known) {
            return None;
        }
        // A key whose value there is no room for is to be removed instead: what waited for it until now is older.
        let content = content.filter(|_| !is_too_large);
        let replaced = self.remove(key);
        let is_heir = replaced.is_some();
        let deferred = replaced.as_ref().and_then(|replaced| match replaced.stage {
            Stage::First => replaced.deferred,
            Stage::Waits | Stage::Again => Some(replaced.number),
        });
        let mut earlier = replaced.map(Intent::unanswered).unwrap_or_default();
        earlier.extend(self.sets.remove(key).unwrap_or_default().digests);
        let intent = Intent {
            content,
            expires_at,
            changes: 0,
            is_loaded: loaded_at.is_some(),
            loaded_since: None,
            is_heir,
            is_doubted: false,
            deferred,
            is_timed: false,
            may_arrive: true,
            earlier,
            through: None,
            known,
            since: now,
            number: 0,
            stage: Stage::First,
        };
        let room = self.bounds.max_bytes - intent.bytes();
        while (self.len() >= self.bounds.max_intents || self.bytes > room)
            && let Some((_, oldest)) = self.order.first_key_value()
        {
            self.give_up(l1, &oldest.clone());
        }
        Some(self.insert(key, intent))
    }

    /// An intent, unless another has taken its place.
    pub(crate) fn intent(&mut self, key: &Bytes, number: u64) -> Option<&mut Intent> {
        self.intents.get_mut(key).filter(|intent| intent.number == number)
    }

    /// A value with this digest is about to be sent, and will not be deferred.
    pub(crate) fn begin_set(&mut self, l1: &L1, key: &Bytes, digest: u64) {
        let Some(here) = l1.position_of(key).filter(|_| self.bounds.max_intents > 0 && l1.covers(key)) else {
            return;
        };
        if self.sets.len() >= self.bounds.max_intents {
            self.sets.clear(); // which costs removals at worst
        }
        let sets = self.sets.entry(key.clone()).or_default();
        sets.digests.truncate(MAX_EARLIER - 1);
        sets.digests.insert(0, digest);
        sets.after = here.index.max(l1.changed(key));
        sets.log = (here.shard, here.lineage);
    }

    /// Its outcome is known.
    pub(crate) fn end_set(&mut self, key: &[u8], digest: u64) {
        let Some(sets) = self.sets.get_mut(key) else { return };
        if let Some(at) = sets.digests.iter().position(|sent| *sent == digest) {
            sets.digests.remove(at);
        }
        if sets.digests.is_empty() {
            self.sets.remove(key);
        }
    }

    /// Whether an unanswered `set` of this value came after the key's intent.
    pub(crate) fn is_later_set(&self, key: &[u8], value: &[u8]) -> bool {
        self.sets.get(key).is_some_and(|sets| sets.digests.contains(&digest(value)))
    }

    /// The cluster has acknowledged a write of this process. A write whose caller still waits comes after it.
    pub(crate) fn acknowledged(&mut self, key: &[u8], value: Option<&Content>, at: Position) {
        let Some(intent) = self.intents.get_mut(key) else { return };
        let is_ahead = (at.shard, at.lineage) == (intent.known.shard, intent.known.lineage)
            && at.index >= intent.known.index;
        if is_ahead && intent.stage == Stage::First && !intent.is_loaded {
            (intent.known, intent.changes) = (at, 0);
            if let Some(value) = value.filter(|_| !intent.earlier.is_empty()) {
                let answered = digest(value.bytes());
                intent.earlier.retain(|sent| *sent != answered);
            }
        }
    }

    /// The shard's log has gone back: nobody can tell what has changed since its intents were made.
    pub(crate) fn disown(&mut self, shard: u32) {
        let theirs = self.intents.values_mut().filter(|intent| intent.known.shard == shard);
        theirs.for_each(|intent| intent.changes = UNKNOWN);
    }

    /// Behind the others: one that can't be written is in nobody's way.
    fn insert(&mut self, key: &Bytes, intent: Intent) -> u64 {
        self.last += 1;
        self.bytes += intent.bytes();
        self.order.insert(self.last, key.clone());
        self.intents.insert(key.clone(), Intent { number: self.last, ..intent });
        self.last
    }

    fn remove(&mut self, key: &Bytes) -> Option<Intent> {
        let intent = self.intents.remove(key)?;
        self.order.remove(&intent.number);
        self.bytes -= intent.bytes();
        Some(intent)
    }

    fn give_up(&mut self, l1: &L1, key: &Bytes) {
        if self.remove(key).is_some() {
            self.end(key, End::Dropped);
            // Others have never seen it.
            l1.forget(key);
        }
    }

    /// Whether a write of the application, as opposed to a loaded value, is remembered.
    pub(crate) fn has_writes(&self) -> bool {
        self.intents.values().any(|intent| !intent.is_loaded)
    }

    /// Whether a write that fails can be deferred.
    pub(crate) fn defers(&self) -> bool {
        self.bounds.max_intents > 0
    }

    /// Gives up what is deferred, and defers nothing from now on. Returns the keys of the application's writes among that.
    pub(crate) fn close(&mut self, l1: &L1) -> Vec<Bytes> {
        self.bounds.max_intents = 0;
        let mut lost = Vec::new();
        for key in self.order.clone().into_values() {
            let intent = &self.intents[&key];
            // A first attempt tells its own caller how it ends.
            if intent.stage == Stage::First && intent.deferred.is_none() {
                continue;
            }
            if !intent.is_loaded {
                lost.push(key.clone());
            }
            self.give_up(l1, &key);
        }
        lost
    }

    /// To be called with each push that the cache has taken in, before an intent is made or judged.
    pub fn heard(&mut self, push: &Push) {
        let Push::Keys { to, keys, .. } = push else { return };
        if self.is_empty() && self.sets.is_empty() {
            return;
        }
        for (key, index) in keys {
            let Some(intent) = self.intents.get_mut(&key[..]) else {
                // It has arrived, or is fenced for good.
                let log = (to.shard, to.lineage);
                if self.sets.get(&key[..]).is_some_and(|sets| sets.log == log && sets.after < *index) {
                    self.sets.remove(&key[..]);
                }
                continue;
            };
            let known = &mut intent.known;
            if (known.shard, known.lineage) != (to.shard, to.lineage) || known.index >= *index {
                continue;
            }
            known.index = *index;
            intent.changes = intent.changes.saturating_add(1);
            if intent.is_loaded {
                let (key, waits) = (Bytes::copy_from_slice(key), intent.stage == Stage::Waits);
                self.remove(&key);
                // Of one that is being written it may be the echo: the answer will tell.
                if waits {
                    self.end(&key, End::Overtaken);
                }
            }
        }
    }

    /// Those to be tried now, the oldest first: of shards that are worth asking. Each with its number.
    pub fn due(
        &mut self,
        l1: &L1,
        now: Duration,
        most: usize,
        admits: impl Fn(u32) -> bool,
    ) -> Vec<(Bytes, u64)> {
        let is_over = |intent: &Intent| {
            now.saturating_sub(intent.since) > self.bounds.max_age
                || intent.is_loaded && now >= intent.expires_at
        };
        let over: Vec<Bytes> =
            self.intents.iter().filter(|(_, intent)| is_over(intent)).map(|(key, _)| key.clone()).collect();
        over.iter().for_each(|key| self.give_up(l1, key));
        let waits = |(_, key): &(&u64, &Bytes)| {
            self.intents
                .get(*key)
                .is_some_and(|intent| intent.stage == Stage::Waits && admits(intent.known.shard))
        };
        let due: Vec<_> =
            self.order.iter().filter(waits).take(most).map(|(number, key)| (key.clone(), *number)).collect();
        for (key, _) in &due {
            self.intents.entry(key.clone()).and_modify(|intent| intent.stage = Stage::Again);
        }
        due
    }

    /// What to do, now that the key's version as of `at` is known; none: nothing, or not yet.
    pub fn judge(&self, l1: &L1, key: &Bytes, number: u64, at: Position, now: Duration) -> Option<Intent> {
        let mut intent = self.intents.get(key).filter(|intent| intent.number == number)?.clone();
        if !intent.may_be_echoes() || (intent.content.is_none() && !intent.is_timed) {
            return Some(intent);
        }
        let here = l1.position_of(key)?;
        let has_come = (here.shard, here.lineage) == (at.shard, at.lineage) && here.index >= at.index;
        if now >= intent.expires_at || !l1.is_told_since(key, intent.known) {
            intent.changes = UNKNOWN;
        }
        has_come.then_some(intent)
    }

    /// It has been tried, for the first time or `again`. What has to wait is what this process reads meanwhile.
    pub fn tried(&mut self, l1: &L1, key: &Bytes, number: u64, attempt: Attempt, again: bool) {
        if let Some(heir) = self.intents.get_mut(key).filter(|heir| heir.number > number) {
            heir.note_earlier(number, attempt);
        }
        // If it isn't here another change was heard of, or the echo of this one.
        let intent = self.intents.get(key).filter(|intent| intent.number == number).cloned();
        let has_to_wait = |intent: &Intent| match attempt {
            Attempt::Failed => true,
            Attempt::Refused => intent.is_heir && !again,
            _ => false,
        };
        if let Some(mut intent) = intent.clone().filter(has_to_wait) {
            if !self.defers() {
                return self.give_up(l1, key);
            }
            self.remove(key);
            if attempt == Attempt::Refused {
                intent.content = None;
            }
            intent.stage = Stage::Waits;
            l1.forget(key);
            // Once somebody else has changed the key, nobody knows whether this is newer.
            if intent.changes == 0 {
                let (content, expires_at) = (intent.content.clone(), Some(intent.expires_at));
                let (stamp, taken_at) = (intent.known, intent.since);
                l1.fill(key, Value { content, stamp, expires_at, taken_at });
            }
            self.insert(key, intent);
            return;
        }
        if intent.is_some() {
            self.remove(key);
            if attempt != Attempt::Written {
                l1.forget(key);
            }
        }
        if again {
            self.end(
                key,
                match attempt {
                    Attempt::Written => End::Recovered,
                    Attempt::Failed | Attempt::Overtaken => End::Overtaken,
                    Attempt::Refused => End::Dropped,
                },
            );
        }
    }

    fn end(&mut self, key: &Bytes, end: End) {
        let count = match end {
            End::Recovered => &mut self.ends.recovered,
            End::Overtaken => &mut self.ends.overtaken,
            End::Dropped => &mut self.ends.dropped,
        };
        *count += 1;
        self.events.tell(|| Event::Ended { key: key.clone(), end });
    }

    /// What this process wanted a key to be before `since` is past: it has written something else.
    pub fn supersede(&mut self, key: &[u8], since: Duration) {
        if self.intents.get(key).is_some_and(|intent| intent.since <= since) {
            self.remove(&Bytes::copy_from_slice(key));
        }
    }

    /// What this process wants a key to be that the cluster hasn't taken yet, and whether somebody else has had a say since;
    /// none: nothing.
    pub fn waiting(&self, key: &[u8], now: Duration) -> Option<(Option<Content>, bool)> {
        let intent = self.intents.get(key)?;
        if intent.stage == Stage::First {
            // It may yet be refused, so the key reads as absent.
            return intent.deferred.map(|_| (None, true));
        }
        Some((intent.content.clone().filter(|_| now < intent.expires_at), intent.changes > 0))
    }

    /// The application's deferred write of a key as an entry, unless the stream would have invalidated one.
    pub(crate) fn find(&self, l1: &L1, key: &[u8], now: Duration) -> Option<Found> {
        let intent =
            self.intents.get(key).filter(|intent| intent.stage != Stage::First && !intent.is_loaded)?;
        let is_valid =
            intent.changes == 0 && !intent.is_doubted && now < intent.expires_at && self.is_told(l1, key);
        is_valid.then(|| Found {
            content: intent.content.clone(),
            expires_at: Some(intent.expires_at),
            taken_at: intent.since,
            spared_until: Duration::ZERO,
            verified_at: l1.verified_at(intent.known.shard),
        })
    }

    /// Whether the key's intent has counted every change: not so after its slot was moved or invalidated as a whole.
    pub(crate) fn is_told(&self, l1: &L1, key: &[u8]) -> bool {
        self.intents.get(key).is_some_and(|intent| l1.is_told_since(key, intent.known))
    }

    /// The key's intent no longer [stands in](Recovery::find) for its entry.
    pub(crate) fn doubt(&mut self, key: &[u8]) {
        if let Some(intent) = self.intents.get_mut(key) {
            intent.is_doubted = true;
        }
    }

    /// Whether this value must not be read, because it may be older than a deferred write of its key.
    pub(crate) fn hides(&self, key: &[u8], value: Option<&Content>) -> bool {
        self.intents.get(key).is_some_and(|intent| {
            (intent.stage != Stage::First || intent.deferred.is_some())
                && intent.content.as_ref().map(Content::bytes) != value.map(Content::bytes)
                && value.is_none_or(|value| intent.through != Some(digest(value.bytes())))
        })
    }

    /// When the application made the write that is deferred for this key.
    pub(crate) fn deferred_since(&self, key: &[u8]) -> Option<Duration> {
        let intent = self.intents.get(key)?;
        (intent.stage != Stage::First && !intent.is_loaded).then_some(intent.since)
    }

    /// When the load began whose value waits for this key.
    pub(crate) fn loaded_since(&self, key: &[u8]) -> Option<Duration> {
        self.intents.get(key)?.loaded_since
    }

    /// The value of a load that began `since` has to wait.
    pub(crate) fn note_load(&mut self, key: &[u8], since: Duration) {
        if let Some(intent) = self.intents.get_mut(key).filter(|intent| intent.is_loaded) {
            intent.loaded_since.get_or_insert(since);
        }
    }

    /// A load that began `since` has ended: an earlier one's value makes room.
    pub(crate) fn outdate_load(&mut self, l1: &L1, key: &Bytes, since: Duration) {
        if self.loaded_since(key).is_some_and(|earlier| earlier < since) {
            self.remove(key);
            l1.forget(key);
        }
    }

    /// Whether somebody has a newer value for a key than what is being loaded.
    pub fn holds(&self, key: &[u8]) -> bool {
        self.intents.contains_key(key)
    }
}
