//! A stream's group of consumers: which entry was handed out last, and which were handed to whom and not acknowledged.
//!
//! The stream itself isn't known here: entries are ids.

use std::sync::Arc;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::containers::paged::Paged;

/// The owner that replies name for a nacked entry, and the consumer that holds it on a server without XNACK.
pub const PLACEHOLDER: &[u8] = b"";

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The entry that was handed out last.
    pub last: StreamId,
    /// How many were handed out; none: that can't be told.
    pub read: Option<u64>,
    pending: Paged<StreamId, Pending>,
    /// The pending entries that have an owner, by their last delivery. Replicas differ in which removed entries they have left out.
    by_delivery: Paged<(Millis, StreamId), ()>,
    /// The others, in the order in which XNACK gave them back. Only that order is replicated, not the ranks.
    nacked: Paged<u64, StreamId>,
    ranks: Paged<StreamId, u64>,
    consumers: Paged<Arc<[u8]>, Consumer>,
    names: usize,
}

/// An entry that was handed out and not acknowledged.
#[derive(Clone, Debug)]
pub struct Pending {
    /// To whom. `None`: it is *nacked*, given back for anybody to claim.
    pub owner: Option<Arc<[u8]>>,
    /// When, the last time; 0 if it is nacked.
    pub delivered: Millis,
    /// How often.
    pub times: u64,
}

impl Pending {
    /// Its owner as replies name it.
    pub fn owner_name(&self) -> &[u8] {
        self.owner.as_deref().unwrap_or(PLACEHOLDER)
    }

    /// Whether it passes a least idle time, as a nacked entry always does.
    pub fn has_idled(&self, least: Millis, now: Millis) -> bool {
        self.owner.is_none() || now.saturating_sub(self.delivered) >= least
    }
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

/// What a pending entry costs in its three maps, and a consumer.
const PENDING_COST: usize =
    size_of::<(StreamId, Pending)>() + size_of::<StreamId>() + size_of::<(Millis, StreamId)>() + 16;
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
        for pending in self.pending.values_mut().filter(|pending| pending.owner.is_some()) {
            pending.delivered = shifted(pending.delivered);
        }
        for ((delivered, id), ()) in std::mem::take(&mut self.by_delivery).iter() {
            self.by_delivery.insert((shifted(*delivered), *id), ());
        }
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
        for (id, ()) in consumer.pending.iter() {
            self.release(*id);
        }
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
        self.pending.insert(id, Pending { owner: Some(owner.clone()), delivered, times });
        self.by_delivery.insert((delivered, id), ());
    }

    /// Makes an entry pending with nobody, behind those that are nacked already.
    pub fn nack(&mut self, id: StreamId, times: u64) {
        self.release(id);
        let rank = self.nacked.iter().next_back().map_or(0, |(last, _)| last + 1);
        self.nacked.insert(rank, id);
        self.ranks.insert(id, rank);
        self.pending.insert(id, Pending { owner: None, delivered: 0, times });
    }

    /// How many entries are nacked.
    pub fn nacked_len(&self) -> usize {
        self.nacked.len()
    }

    /// The nacked entries in their order.
    pub fn nacked(&self) -> impl Iterator<Item = (StreamId, &Pending)> {
        self.nacked.iter().filter_map(|(_, id)| Some((*id, self.pending_at(*id)?)))
    }

    /// The pending entries with their last deliveries: the nacked ones, then the others from the longest idle on.
    pub fn by_idleness(&self) -> impl Iterator<Item = (Millis, StreamId)> {
        let nacked = self.nacked.iter().map(|(_, id)| (0, *id));
        nacked.chain(self.by_delivery())
    }

    /// The same without the nacked ones.
    pub(super) fn by_delivery(&self) -> impl Iterator<Item = (Millis, StreamId)> {
        self.by_delivery.iter().map(|(delivery, ())| *delivery)
    }

    /// Leaves an entry that has an owner out of [`Group::by_idleness`]. It stays pending.
    pub(super) fn skip(&mut self, delivered: Millis, id: StreamId) {
        self.by_delivery.remove(&(delivered, id));
    }

    /// Undoes [`Group::skip`] for the entries from an id on.
    pub(super) fn unskip_from(&mut self, first: StreamId) {
        for (id, pending) in self.pending.iter_from(first).filter(|(_, pending)| pending.owner.is_some()) {
            self.by_delivery.insert((pending.delivered, *id), ());
        }
    }

    /// The group as a server without XNACK can hold it, with its nacked entries given to [`PLACEHOLDER`].
    pub fn with_placeholder(&self) -> Self {
        let mut group = self.clone();
        if self.nacked_len() > 0 && self.consumer(PLACEHOLDER).is_none() {
            group.join(PLACEHOLDER, 0);
        }
        for (id, pending) in self.nacked() {
            group.assign(id, PLACEHOLDER, 0, pending.times);
        }
        group
    }

    /// An entry is acknowledged, or gone; whether it was pending.
    pub fn release(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        self.by_delivery.remove(&(pending.delivered, id));
        if let Some(rank) = self.ranks.remove(&id) {
            self.nacked.remove(&rank);
        }
        if let Some((_, consumer)) = pending.owner.and_then(|owner| self.consumers.find_mut(&owner)) {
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
