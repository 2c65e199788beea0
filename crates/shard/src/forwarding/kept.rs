//! The replies to write batches whose senders have no replica.
//!
//! The leader that proposed a batch keeps its outcome until it has sent it, however many wait: a connection has one batch open at a
//! time, as at a node with a replica. What it has sent, and the *spare* outcomes with which a follower could answer a repeat after a
//! failover, share a limit. All go as soon as a later tag shows that their sender has them.

use std::collections::BTreeMap;

use bytes::Bytes;
use slotcast_base::time::Millis;

use crate::forwarding::tag::Tag;

/// Of the log's time, since an outcome was made or last asked for. Its sender has died by then.
const KEPT_FOR: Millis = 30_000;
/// Of the outcomes that are sent or spare. Beyond it the oldest go, and a repeat of one of those ends as uncertain.
const MAX_BYTES: usize = 128 << 20;
/// Of one spare outcome. A follower stops executing the batch's reads there, and keeps nothing of it.
pub const MAX_SPARE: usize = 32 << 20;
/// What one takes beside its bytes.
const OVERHEAD: usize = 192;

/// A tag's life and number.
type Id = (u64, u64);

/// See the module's documentation.
#[derive(Default)]
pub struct Kept {
    outcomes: BTreeMap<Id, Held>,
    /// Those that may go for lack of room, the oldest first, and their bytes.
    expendable: BTreeMap<u64, Id>,
    bytes: usize,
}

struct Held {
    outcome: Bytes,
    since: Millis,
    /// Its key in [`Kept::expendable`].
    place: Option<u64>,
}

impl Kept {
    /// Keeps the bytes of a tag's outcome until it is [sent](Kept::note_sent).
    pub fn keep(&mut self, id: Id, outcome: Vec<u8>, now: Millis) {
        self.remove(id);
        self.outcomes.insert(id, Held { outcome: outcome.into(), since: now, place: None });
    }

    /// An outcome is on its way, or is not this node's to send. It stays for a repeat while there is room.
    pub fn note_sent(&mut self, id: Id) {
        let Some(held) = self.outcomes.get_mut(&id).filter(|held| held.place.is_none()) else { return };
        let place = self.expendable.last_key_value().map_or(0, |(last, _)| last + 1);
        held.place = Some(place);
        self.bytes += held.outcome.len() + OVERHEAD;
        self.expendable.insert(place, id);
        while self.bytes > MAX_BYTES
            && let Some((_, oldest)) = self.expendable.first_key_value().filter(|(_, oldest)| **oldest != id)
        {
            self.remove(*oldest);
        }
    }

    /// Lets those go that a tag's sender no longer waits for.
    pub fn release(&mut self, tag: &Tag) {
        while let Some((id, _)) = self.outcomes.range((tag.life, 0)..(tag.life, tag.floor)).next() {
            self.remove(*id);
        }
    }

    /// Lets those go that are too old.
    pub fn forget(&mut self, now: Millis) {
        let old = self.outcomes.iter().filter(|(_, held)| held.since.abs_diff(now) > KEPT_FOR);
        Vec::from_iter(old.map(|(id, _)| *id)).into_iter().for_each(|id| self.remove(id));
    }

    /// A tag's outcome.
    pub fn find(&self, id: Id) -> Option<Bytes> {
        self.outcomes.get(&id).map(|held| held.outcome.clone())
    }

    /// The same for a sender that fetches it in parts, and may take its time.
    pub fn fetch(&mut self, id: Id, now: Millis) -> Option<Bytes> {
        self.outcomes.get_mut(&id)?.since = now;
        self.find(id)
    }

    /// Lets an outcome go.
    pub fn remove(&mut self, id: Id) {
        if let Some(Held { outcome, place: Some(place), .. }) = self.outcomes.remove(&id) {
            self.expendable.remove(&place);
            self.bytes -= outcome.len() + OVERHEAD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(kept: &Kept) -> Vec<u64> {
        Vec::from_iter((0..5).filter(|number| kept.find((1, *number)).is_some()))
    }

    #[test]
    fn only_what_was_sent_goes_for_lack_of_room() {
        let mut kept = Kept::default();
        (0..4).for_each(|number| kept.keep((1, number), vec![0; MAX_BYTES / 2 - OVERHEAD], 0));
        assert_eq!(there(&kept), [0, 1, 2, 3]);
        [2, 1, 2, 3].into_iter().for_each(|number| kept.note_sent((1, number)));
        assert_eq!(there(&kept), [0, 1, 3]);
    }

    #[test]
    fn outcomes_go_when_their_sender_has_them_or_has_been_silent() {
        let mut kept = Kept::default();
        (0..4).for_each(|number| kept.keep((1, number), vec![0], 0));
        kept.note_sent((1, 0));
        let tag = |life| Tag {
            life,
            number: 4,
            floor: 2,
            units: 1,
            kept: None,
            is_stamped: false,
            is_tracked: false,
        };
        kept.release(&tag(2));
        assert_eq!(there(&kept), [0, 1, 2, 3]);
        kept.release(&tag(1));
        assert_eq!((there(&kept), kept.bytes), (vec![2, 3], 0));
        assert!(kept.fetch((1, 3), 1).is_some());
        kept.forget(KEPT_FOR + 1);
        assert_eq!(there(&kept), [3]);
    }
}
