//! A stream's group of consumers: which entry was handed out last, and which were handed to whom and not acknowledged.
//!
//! The stream itself isn't known here: entries are ids.

use std::sync::Arc;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::containers::paged::Paged;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The entry that was handed out last.
    pub last: StreamId,
    /// How many were handed out; none: that can't be told.
    pub read: Option<u64>,
    pending: Paged<StreamId, Pending>,
    consumers: Paged<Arc<[u8]>, Consumer>,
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
    /// When it last got an entry.
    pub active: Activity,
    pending: Paged<StreamId, ()>,
}

/// When a consumer last read or claimed an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// Not recorded: by versions before 5, and in RDB files.
    #[default]
    Unknown,
    /// It never has.
    Never,
    /// Then.
    At(Millis),
}

/// What a pending entry costs in both maps, and a consumer.
const PENDING_COST: usize = size_of::<(StreamId, Pending)>() + size_of::<StreamId>() + 16;
const CONSUMER_COST: usize = size_of::<(Arc<[u8]>, Consumer)>() + 24;

impl Consumer {
    /// How many entries it has to acknowledge.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether it has acknowledged all.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The entries it has to acknowledge, from an id on.
    pub fn pending(&self, from: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(from).map(|(id, ())| *id)
    }

    /// When it last got an entry. If that is unknown it is when it was heard of, as in Redis after it has loaded an older file.
    pub fn active_at(&self) -> Option<Millis> {
        match self.active {
            Activity::Unknown => Some(self.seen),
            Activity::Never => None,
            Activity::At(at) => Some(at),
        }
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
        for consumer in self.consumers.values_mut() {
            consumer.seen = shifted(consumer.seen);
            if let Activity::At(at) = &mut consumer.active {
                *at = shifted(*at);
            }
        }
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

    /// How many consumers it has.
    pub fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    /// Its consumers, by name.
    pub fn consumers(&self) -> impl Iterator<Item = (&[u8], &Consumer)> {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    /// One of them.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.find(name).map(|(_, consumer)| consumer)
    }

    /// Notes that a consumer was heard of, and takes it in if it is new; whether it is.
    pub fn join(&mut self, name: &[u8], now: Millis) -> bool {
        if let Some((_, consumer)) = self.consumers.find_mut(name) {
            consumer.seen = now;
            return false;
        }
        self.names += name.len();
        self.consumers.insert(name.into(), Consumer { seen: now, ..Consumer::default() });
        true
    }

    /// Records when a consumer last got an entry.
    pub fn set_active(&mut self, name: &[u8], active: Activity) {
        if let Some((_, consumer)) = self.consumers.find_mut(name) {
            consumer.active = active;
        }
    }

    /// Removes a consumer and what it has not acknowledged; how much that was.
    pub fn leave(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.consumers.remove(name)?;
        self.names -= name.len();
        consumer.pending.iter().for_each(|(id, ())| drop(self.pending.remove(id)));
        Some(consumer.len())
    }

    /// How many entries are pending.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// What is pending from one id to another, both included.
    pub fn pending(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = (StreamId, &Pending)> {
        self.pending
            .iter_from(start)
            .map(|(id, pending)| (*id, pending))
            .take_while(move |(id, _)| *id <= end)
    }

    /// The same of one consumer.
    pub fn pending_with(
        &self,
        name: &[u8],
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = (StreamId, &Pending)> {
        let ids = self.consumer(name).into_iter().flat_map(move |consumer| consumer.pending(start));
        ids.take_while(move |id| *id <= end).filter_map(|id| Some((id, self.pending_at(id)?)))
    }

    /// The first and the last id that are pending.
    pub fn pending_ends(&self) -> Option<(StreamId, StreamId)> {
        Some((self.pending.iter().next()?.0, self.pending.iter().next_back()?.0))
    }

    /// One pending entry.
    pub fn pending_at(&self, id: StreamId) -> Option<&Pending> {
        self.pending.find(&id).map(|(_, pending)| pending)
    }

    /// Makes an entry pending with one of the consumers, whoever had it.
    pub fn assign(&mut self, id: StreamId, to: &[u8], delivered: Millis, times: u64) {
        self.release(id);
        let Some((owner, consumer)) = self.consumers.find_mut(to) else { return };
        consumer.pending.insert(id, ());
        self.pending.insert(id, Pending { owner: owner.clone(), delivered, times });
    }

    /// An entry is acknowledged, or gone; whether it was pending.
    pub fn release(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some((_, consumer)) = self.consumers.find_mut(&*pending.owner) {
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
