//! What a stream remembers of idempotent producers (`XADD … IDMP`): which entry each of their recent messages became.
//!
//! A producer names a message by an *iid*. An iid expires by the time in its entry's id, as in Redis. It is absent for every
//! command from then on, and later writes to the stream free its memory.

use std::ops::RangeInclusive;
use std::sync::Arc;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::containers::paged::Paged;

/// What `IDMP-DURATION` may be, in seconds.
pub const DURATIONS: RangeInclusive<u64> = 1..=86_400;
/// What `IDMP-MAXSIZE` may be.
pub const SIZES: RangeInclusive<u64> = 1..=10_000;
/// Expired iids that one write frees. The others wait for the next write.
const FREED_AT_ONCE: usize = 256;
/// Bytes of an iid beside its text: its allocation, and its place in two maps whose pages are partly full.
const IID_COST: usize = 112;
/// Bytes of a producer beside its name: the same, and the first pages of its own maps.
const PRODUCER_COST: usize = 336;

/// How long iids are remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Retention {
    /// In seconds.
    pub duration: u64,
    /// The iids of each producer; a further one replaces the oldest.
    pub size: u64,
}

impl Default for Retention {
    /// Redis's defaults. Logs depend on them.
    fn default() -> Self {
        Self { duration: 100, size: 100 }
    }
}

impl Retention {
    /// `None` if either number is out of range.
    pub fn new(duration: u64, size: u64) -> Option<Self> {
        (DURATIONS.contains(&duration) && SIZES.contains(&size)).then_some(Self { duration, size })
    }

    /// Whether the iid of this entry is forgotten.
    pub fn has_expired(self, entry: StreamId, now: Millis) -> bool {
        entry.ms.saturating_add(self.duration * 1000) <= now
    }
}

type Name = Arc<[u8]>;

/// One producer's iids; it has at least one.
#[derive(Clone, Debug, Default)]
pub struct Producer {
    entries: Paged<Name, StreamId>,
    by_age: Paged<(StreamId, Name), ()>,
}

impl Producer {
    /// Its iids with their entries, the oldest first.
    pub fn iids(&self) -> impl Iterator<Item = (&[u8], StreamId)> {
        self.by_age.iter().map(|((entry, iid), ())| (&**iid, *entry))
    }

    fn oldest(&self) -> Option<(StreamId, Name)> {
        self.by_age.iter().next().map(|(oldest, ())| oldest.clone())
    }
}

/// A message that a stream remembers.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// Who sent it.
    pub producer: &'a [u8],
    /// What the producer calls it.
    pub iid: &'a [u8],
    /// The entry that it became, which may have been removed since.
    pub entry: StreamId,
}

/// The producers of one stream.
#[derive(Clone, Debug, Default)]
pub struct Producers {
    /// How many iids were ever recorded.
    pub added: u64,
    /// How many duplicates were ever turned away.
    pub duplicates: u64,
    retention: Retention,
    by_name: Paged<Name, Producer>,
    /// Each producer under the entry of its oldest iid.
    by_age: Paged<(StreamId, Name), ()>,
    stored: usize,
    text_bytes: usize,
}

impl Producers {
    /// With no iids yet.
    pub fn new(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }

    /// The same counters under a retention, without any iid.
    pub fn emptied(&self, retention: Retention) -> Self {
        Self { added: self.added, duplicates: self.duplicates, ..Self::new(retention) }
    }

    /// How long iids are remembered.
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.by_name.len() * PRODUCER_COST + self.stored * IID_COST + self.text_bytes
    }

    /// How many iids it holds, expired ones included.
    pub fn stored(&self) -> usize {
        self.stored
    }

    /// The producers, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Producer)> {
        self.by_name.iter().map(|(name, producer)| (&**name, producer))
    }

    /// All that it holds, expired messages included.
    pub fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        self.iter().flat_map(|(producer, state)| {
            state.iids().map(move |(iid, entry)| Message { producer, iid, entry })
        })
    }

    /// How many producers and how many iids have not expired.
    pub fn tracked(&self, now: Millis) -> (usize, usize) {
        let has_expired = |entry: &StreamId| self.retention.has_expired(*entry, now);
        let mut producers = self.by_name.len();
        let mut iids = self.stored;
        let affected = self.by_age.iter().take_while(|((oldest, _), ())| has_expired(oldest));
        for (_, producer) in affected.filter_map(|((_, name), ())| self.by_name.find(name)) {
            let expired = producer.iids().take_while(|(_, entry)| has_expired(entry)).count();
            producers -= usize::from(expired == producer.entries.len());
            iids -= expired;
        }
        (producers, iids)
    }

    /// The entry that a message became, if that is still remembered.
    pub fn find(&self, producer: &[u8], iid: &[u8], now: Millis) -> Option<StreamId> {
        let (_, producer) = self.by_name.find(producer)?;
        let (_, entry) = producer.entries.find(iid)?;
        (!self.retention.has_expired(*entry, now)).then_some(*entry)
    }

    /// Remembers a message and counts it.
    pub fn record(&mut self, message: Message<'_>) {
        self.added = self.added.saturating_add(1);
        self.insert(message);
    }

    /// Remembers a message in place of an earlier one with its iid, or else of the oldest if its producer has no room.
    pub(crate) fn insert(&mut self, message: Message<'_>) {
        let (name, mut producer) = self.take_out(message.producer);
        let iid = Name::from(message.iid);
        self.forget(&mut producer, iid.clone());
        if producer.entries.len() as u64 >= self.retention.size {
            self.forget_oldest(&mut producer);
        }
        self.stored += 1;
        self.text_bytes += iid.len();
        producer.entries.insert(iid.clone(), message.entry);
        producer.by_age.insert((message.entry, iid), ());
        self.put_back(name, producer);
    }

    /// Frees some of the expired iids, the oldest first.
    pub fn free_expired(&mut self, now: Millis) {
        for _ in 0..FREED_AT_ONCE {
            let oldest = self.by_age.iter().next();
            let expired = oldest.filter(|((entry, _), ())| self.retention.has_expired(*entry, now));
            let Some(((_, name), ())) = expired.cloned() else { return };
            let (name, mut producer) = self.take_out(&name);
            self.forget_oldest(&mut producer);
            self.put_back(name, producer);
        }
    }

    /// Takes a producer out to change it; an unknown one is empty.
    fn take_out(&mut self, name: &[u8]) -> (Name, Producer) {
        let Some((name, producer)) = self.by_name.find_mut(name) else {
            return (name.into(), Producer::default());
        };
        self.text_bytes -= name.len();
        if let Some((oldest, _)) = producer.oldest() {
            self.by_age.remove(&(oldest, name.clone()));
        }
        (name.clone(), std::mem::take(producer))
    }

    fn put_back(&mut self, name: Name, producer: Producer) {
        let Some((oldest, _)) = producer.oldest() else {
            self.by_name.remove(&name);
            return;
        };
        self.text_bytes += name.len();
        self.by_age.insert((oldest, name.clone()), ());
        self.by_name.insert(name, producer);
    }

    fn forget_oldest(&mut self, producer: &mut Producer) {
        if let Some((_, iid)) = producer.oldest() {
            self.forget(producer, iid);
        }
    }

    fn forget(&mut self, producer: &mut Producer, iid: Name) {
        if let Some(entry) = producer.entries.remove(&iid) {
            self.stored -= 1;
            self.text_bytes -= iid.len();
            producer.by_age.remove(&(entry, iid));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn freeing_changes_no_answer_and_gives_all_memory_back(
            steps in prop::collection::vec((0..3u8, 0..6u8, 1..400u64), 1..100),
        ) {
            let empty = Producers::new(Retention { duration: 1, size: 3 });
            let mut freed = empty.clone();
            let mut kept = empty.clone();
            let mut now = 0;
            for (producer, iid, pause) in steps {
                now += pause;
                let message = Message { producer: &[producer], iid: &[iid], entry: StreamId { ms: now, seq: 0 } };
                freed.free_expired(now);
                prop_assert_eq!(kept.tracked(now), (freed.iter().count(), freed.messages().count()));
                prop_assert_eq!(kept.find(&[producer], &[iid], now), freed.find(&[producer], &[iid], now));
                freed.record(message);
                kept.record(message);
                prop_assert!(kept.iter().all(|(_, producer)| producer.iids().count() <= 3));
            }
            prop_assert!(kept.memory() > empty.memory());
            kept.free_expired(now + 1000);
            prop_assert_eq!(kept.memory(), empty.memory());
        }
    }
}
