//! What happens to a cache, told to whoever listens: what has changed, from where on that is known, what doesn't answer,
//! what was loaded, what has become of writes that had to wait.
//!
//! Nobody waits for a listener. Who is too slow is told how much was left out. Hits tell nothing; where something is told
//! and nobody listens, it isn't even put together.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use slotcast_wire::invalidation::{Push, Reason};
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::error::Error;
use crate::failure::Reporter;
use crate::memory::l1::L1;
use crate::memory::told::{Subscribed, ranges};

/// So many events may wait for a listener; then the oldest go, and it is told how many.
const MAX_WAITING: usize = 1024;
/// Keys that one event names; where more have changed at once, it names their slots.
const MAX_NAMED: usize = 1_000;

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A shard's changes are told from a position on. `Fresh`: for the first time, so whoever keeps something of its slots
    /// elsewhere builds that from the source. `Resumed`: nothing was missed. `Flush`: the log doesn't reach back to where the
    /// cache stood. A `Dropped` before it names the slots that may have gone to another shard since.
    Subscribed(Subscribed),
    /// These keys have changed. All there was of the shard's changes up to `to` has been told.
    Changed {
        /// Their names.
        keys: Arc<[Bytes]>,
        /// Where the cache stands now.
        to: Position,
    },
    /// Each key of these slots may have changed.
    Dropped {
        /// First and last.
        slots: Vec<(u16, u16)>,
        /// Why.
        reason: Reason,
        /// Where the cache stands now.
        to: Position,
    },
    /// A shard (none: one that isn't known) has failed to answer, and is now asked by one request at a time; or it answers
    /// again.
    Breaker {
        /// Which.
        shard: Option<u32>,
        /// It doesn't answer.
        is_open: bool,
    },
    /// A loader of this process has ended, also one that nobody waited for. What it brought is kept by now, if it may be.
    Loaded {
        /// What it was asked for.
        key: Bytes,
        /// It was to renew a value that was due or past its time.
        is_refresh: bool,
        /// Why it has brought nothing. Of a load behind a value that is still served, nobody else is told.
        error: Option<Error>,
    },
    /// What has become of a write that had to wait.
    Ended {
        /// What was written.
        key: Bytes,
        /// What has become of it.
        end: End,
    },
    /// So many events were left out: the listener was too slow. Any key may have changed.
    Missed(u64),
}

/// See [`Event::Ended`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The cluster has it.
    Recovered,
    /// The key had changed, so that it was removed, or left as it is.
    Overtaken,
    /// It was too old or refused, there was no room, or the cache was closed.
    Dropped,
}

/// Is shown each event as it happens, so it misses none. It must not wait.
pub(crate) trait Observer: std::fmt::Debug + Send + Sync {
    fn observe(&self, event: &Event);
}

/// Where events are told. Clones have the same listeners.
#[derive(Clone, Debug)]
pub struct Events {
    sender: broadcast::Sender<Event>,
    observer: Option<Arc<dyn Observer>>,
    pub(crate) reporter: Reporter,
}

impl Default for Events {
    fn default() -> Self {
        Events { sender: broadcast::Sender::new(MAX_WAITING), observer: None, reporter: Reporter::default() }
    }
}

impl Events {
    pub(crate) fn observed_by(self, observer: Arc<dyn Observer>) -> Events {
        Events { observer: Some(observer), ..self }
    }

    /// Hears all that is told from now on.
    pub fn listen(&self) -> Listener {
        Listener(self.sender.subscribe())
    }

    /// Whether anybody does.
    pub fn is_heard(&self) -> bool {
        self.observer.is_some() || self.sender.receiver_count() > 0
    }

    /// Tells an event, if anybody listens.
    pub fn tell(&self, event: impl FnOnce() -> Event) {
        if self.is_heard() {
            let event = event();
            self.observer.iter().for_each(|observer| observer.observe(&event));
            let _ = self.sender.send(event); // there may be no listener
        }
    }

    /// What a push says, if anybody listens; to be asked before the cache takes it in.
    pub fn of(&self, l1: &L1, push: &Push) -> Option<Event> {
        match push {
            _ if !self.is_heard() => None,
            Push::Heartbeat(_) => None,
            Push::Keys { to, keys, .. } if keys.len() > MAX_NAMED => {
                let slots: BTreeSet<u16> = keys.iter().map(|(key, _)| slot_of(key)).collect();
                Some(Event::Dropped { slots: ranges(slots), reason: Reason::TooMany, to: *to })
            }
            Push::Keys { to, keys, .. } => {
                let keys = keys.iter().map(|(key, _)| Bytes::copy_from_slice(key)).collect();
                Some(Event::Changed { keys, to: *to })
            }
            Push::Slots { to, slots, reason, .. } => {
                let (slots, to) = match reason {
                    // More of the same interval is to come.
                    Reason::TooMany => (slots.clone(), l1.cursor(to.shard)?),
                    // Of those that the shard has had before, all is known.
                    Reason::Moved => (l1.not_of(to.shard, slots), l1.cursor(to.shard)?),
                    // A slot that has left meanwhile may have changed before it did.
                    _ => (l1.with_those_of(to.shard, slots), *to),
                };
                (!slots.is_empty()).then_some(Event::Dropped { slots, reason: *reason, to })
            }
        }
    }
}

/// Somebody who listens.
#[derive(Debug)]
pub struct Listener(broadcast::Receiver<Event>);

impl Listener {
    /// What happens next; none: the cache is gone.
    pub async fn next(&mut self) -> Option<Event> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(missed)) => Some(Event::Missed(missed)),
            Err(RecvError::Closed) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::memory::l1::Limits;
    use crate::memory::told::Start;

    fn at(shard: u32, index: u64) -> Position {
        Position { shard, lineage: 7, index }
    }

    /// Two shards, each with half of the slots.
    fn l1() -> L1 {
        let (max_staleness, prefixes) = (Duration::from_secs(2), Vec::new());
        let l1 = L1::new(Limits { max_entries: 9, max_bytes: 9, max_staleness, prefixes });
        for (shard, slots) in [(1, (0, 8191)), (2, (8192, 16383))] {
            let position = at(shard, 100);
            l1.subscribed(&Subscribed { start: Start::Fresh, position, epoch: 1, slots: vec![slots] });
        }
        l1
    }

    #[tokio::test]
    async fn who_listens_is_told_and_who_is_too_slow_how_much_was_left_out() {
        let (events, l1) = (Events::default(), l1());
        let keys = Push::Keys { to: at(1, 105), from: 100, keys: vec![(b"a".to_vec(), 103)] };
        assert_eq!(events.of(&l1, &keys), None, "nobody listens");
        let mut listener = events.listen();
        let changed = Event::Changed { keys: [Bytes::from_static(b"a")].into(), to: at(1, 105) };
        assert_eq!(events.of(&l1, &keys), Some(changed.clone()));
        events.tell(|| changed.clone());
        assert_eq!(listener.next().await, Some(changed));
        for n in 0..MAX_WAITING + 5 {
            events.tell(|| Event::Breaker { shard: Some(n as u32), is_open: true });
        }
        assert_eq!(listener.next().await, Some(Event::Missed(5)));
        assert_eq!(listener.next().await, Some(Event::Breaker { shard: Some(5), is_open: true }));
        drop(events);
        while listener.next().await.is_some() {}
    }

    #[test]
    fn of_many_keys_that_change_at_once_the_slots_are_told() {
        let (events, l1) = (Events::default(), l1());
        let _listener = events.listen();
        let keys: Vec<_> = (0..=MAX_NAMED).map(|n| (n.to_string().into_bytes(), 101)).collect();
        let told = events.of(&l1, &Push::Keys { to: at(1, 105), from: 100, keys: keys.clone() });
        let Some(Event::Dropped { slots, to, .. }) = told else { panic!("{told:?}") };
        let is_told = |slot: u16| slots.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        let changed: BTreeSet<u16> = keys.iter().map(|(key, _)| slot_of(key)).collect();
        assert!((0..16384).all(|slot| is_told(slot) == changed.contains(&slot)));
        assert_eq!(to, at(1, 105));
    }

    #[test]
    fn a_position_is_only_told_when_all_before_it_has_been() {
        let (events, l1) = (Events::default(), l1());
        let _listener = events.listen();
        let of = |slots: &[(u16, u16)], reason| {
            let slots = slots.to_vec();
            events.of(&l1, &Push::Slots { to: at(2, 110), epoch: 2, slots, reason })
        };
        let dropped = |slots: &[(u16, u16)], reason, index| {
            Some(Event::Dropped { slots: slots.to_vec(), reason, to: at(2, index) })
        };
        assert_eq!(of(&[(9000, 9001)], Reason::TooMany), dropped(&[(9000, 9001)], Reason::TooMany, 100));
        assert_eq!(of(&[(8192, 16383)], Reason::Window), dropped(&[(8192, 16383)], Reason::Window, 110));
        assert_eq!(of(&[(8000, 16383)], Reason::Moved), dropped(&[(8000, 8191)], Reason::Moved, 100));
        assert_eq!(of(&[(9000, 16383)], Reason::Moved), None, "nothing has come");
    }
}
