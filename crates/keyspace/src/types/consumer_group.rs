//! A stream's group of consumers: which entry was handed out last, and which were handed to whom and not acknowledged.
//!
//! The stream itself isn't known here: entries are ids.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The entry that was handed out last.
    pub last: StreamId,
    /// How many were handed out; none: that can't be told.
    pub read: Option<u64>,
    pending: BTreeMap<StreamId, Pending>,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    names: usize,
}

/// An entry that was handed out and not acknowledged.
#[derive(Clone, Debug)]
pub struct Pending {
    /// To whom.
    pub owner: Arc<[u8]>,
    /// When, the last time.
    pub delivered: Millis,
    /// How often.
    pub times: u64,
}

/// One of a group's consumers.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    /// When it was heard of last.
    pub seen: Millis,
    pending: BTreeSet<StreamId>,
}

/// What a pending entry costs in both trees, and a consumer.
const PENDING_COST: usize = size_of::<(StreamId, Pending)>() + size_of::<StreamId>() + 16;
const CONSUMER_COST: usize = size_of::<(Arc<[u8]>, Consumer)>() + 24;

impl Consumer {
    /// How many entries it has to acknowledge.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether it has acknowledged all.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The entries it has to acknowledge, from an id on.
    pub fn pending(&self, from: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.range(from..).copied()
    }
}

impl Group {
    /// A group whose first consumer gets what comes behind `last`.
    pub fn new(last: StreamId, read: Option<u64>) -> Self {
        Self { last, read, ..Self::default() }
    }

    /// Moves the times of deliveries and consumers, so that their idle times stay.
    pub(crate) fn shift_times(&mut self, shifted: &dyn Fn(Millis) -> Millis) {
        self.pending.values_mut().for_each(|pending| pending.delivered = shifted(pending.delivered));
        self.consumers.values_mut().for_each(|consumer| consumer.seen = shifted(consumer.seen));
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let consumers = self.consumers.len() * CONSUMER_COST + self.names;
        size_of::<Self>() + consumers + self.pending.len() * PENDING_COST
    }

    /// How many parts a snapshot writes of it: itself, its consumers, what is pending.
    pub fn parts(&self) -> usize {
        1 + self.consumers.len() + self.pending.len()
    }

    /// Its consumers, by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    /// One of them.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// Notes that a consumer was heard of, and takes it in if it is new; whether it is.
    pub fn join(&mut self, name: &[u8], now: Millis) -> bool {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.seen = now;
            return false;
        }
        self.names += name.len();
        self.consumers.insert(name.into(), Consumer { seen: now, ..Consumer::default() });
        true
    }

    /// Removes a consumer and what it has not acknowledged; how much that was.
    pub fn leave(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.consumers.remove(name)?;
        self.names -= name.len();
        consumer.pending.iter().for_each(|id| drop(self.pending.remove(id)));
        Some(consumer.len())
    }

    /// How many entries are pending.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// What is pending from one id to another, both included.
    pub fn pending(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending
            .range(start..=end.max(start))
            .map(|(id, pending)| (*id, pending))
            .filter(move |_| start <= end)
    }

    /// One pending entry.
    pub fn pending_at(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// Makes an entry pending with one of the consumers, whoever had it.
    pub fn assign(&mut self, id: StreamId, to: &[u8], delivered: Millis, times: u64) {
        self.release(id);
        let Some((owner, _)) = self.consumers.get_key_value(to) else { return };
        let owner = owner.clone();
        if let Some(consumer) = self.consumers.get_mut(to) {
            consumer.pending.insert(id);
        }
        self.pending.insert(id, Pending { owner, delivered, times });
    }

    /// An entry is acknowledged, or gone; whether it was pending.
    pub fn release(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some(consumer) = self.consumers.get_mut(&pending.owner) {
            consumer.pending.remove(&id);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_one_owner() {
        let id = |ms| StreamId { ms, seq: 0 };
        let mut group = Group::default();
        assert!(group.join(b"a", 1) && group.join(b"b", 1) && !group.join(b"a", 2));
        let empty = group.memory();
        group.assign(id(1), b"a", 5, 1);
        group.assign(id(2), b"a", 5, 1);
        group.assign(id(1), b"b", 6, 2);
        group.assign(id(3), b"nobody", 6, 2);
        let owned = |group: &Group, name: &[u8]| group.consumer(name).map(Consumer::len);
        assert_eq!((owned(&group, b"a"), owned(&group, b"b"), group.pending_len()), (Some(1), Some(1), 2));
        assert!(group.release(id(1)) && !group.release(id(1)));
        assert_eq!(group.leave(b"a"), Some(1));
        assert_eq!((group.pending_len(), group.leave(b"a")), (0, None));
        assert!(group.memory() < empty);
    }
}
