//! Which slots a shard serves, as its own log says: the topology follows.
//!
//! Slots go from a shard, the *giver*, to another, the *taker*, in transfers. The taker stages their keys where they will
//! be served, and refuses what is for them until it has all; the giver *freezes* them, and from then on refuses what is for
//! them. So at no time both serve a slot, whatever anybody's topology says. Whether a transfer succeeds is decided once, by
//! the first entry in the taker's log that says so; the giver then drops the slots, or thaws them.
//!
//! The state is the same on every copy at the same log index. Only whether a slot is refused is asked by other threads than
//! the one that applies; they ask *after* they have read, since a slot that is not refused then had not gone before.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_u32, read_u32, take};
use slotcast_base::id::TransferId;
use slotcast_keyspace::locked::Needs;
use slotcast_tracking::slots::Slots;
use slotcast_wire::slot::SLOTS;

/// In a snapshot, added to the number of pieces taken: see [`Ownership::is_incomplete`].
const INCOMPLETE: u32 = 1 << 31;

/// How far a log has come: the last transfer decided, and the open one with its pieces. It never goes down.
pub type Progress = (TransferId, Option<(TransferId, Option<u32>)>);

/// See the module's documentation.
pub struct Ownership {
    /// Slots that have gone, are about to go, or are not wholly here yet.
    refused: Box<[AtomicU64]>,
    /// Whether there ever was one: asked by every request.
    refuses: AtomicBool,
    state: Mutex<State>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    open: Option<Transfer>,
    /// The newest transfer that is decided here, either way. Whatever comes of it or of an older one later does nothing.
    decided: TransferId,
    /// The last one by which slots went over; what is refused later doesn't change that they have.
    over: Option<Over>,
}

impl State {
    /// Slots have gone over by a transfer.
    fn go_over(&mut self, id: TransferId, slots: &Slots) {
        let mut slots = slots.clone();
        if let Some(earlier) = self.over.take().filter(|over| over.id.migration == id.migration) {
            earlier.slots.iter().for_each(|slot| slots.insert(slot));
        }
        (self.decided, self.over) = (id, Some(Over { id, slots }));
    }
}

/// One that is not decided here.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Transfer {
    id: TransferId,
    slots: Slots,
    /// The taker: how many pieces it has taken. `None`: the giver, which has frozen the slots.
    taken: Option<u32>,
    is_incomplete: bool,
}

/// One by which slots went over.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Over {
    id: TransferId,
    /// All that have gone over so far by its migration.
    slots: Slots,
}

/// How a transfer stands in a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferState {
    /// The log says nothing of it.
    Unheard,
    /// The taker has so many pieces; the giver has frozen the slots.
    Open(u32),
    /// It is over; whether the slots went over.
    Ended(bool),
}

impl Default for Ownership {
    fn default() -> Self {
        let refused = (0..SLOTS / 64).map(|_| AtomicU64::new(0)).collect();
        Self { refused, refuses: AtomicBool::new(false), state: Mutex::default() }
    }
}

impl Ownership {
    /// Whether a slot is served, if it is this shard's at all.
    #[inline]
    pub fn serves(&self, slot: u16) -> bool {
        !self.is_partial() || !self.is_refused(slot)
    }

    /// Whether any slot may be refused.
    #[inline]
    pub fn is_partial(&self) -> bool {
        self.refuses.load(Ordering::SeqCst)
    }

    fn is_refused(&self, slot: u16) -> bool {
        let word = self.refused.get(usize::from(slot) / 64);
        word.is_some_and(|word| word.load(Ordering::SeqCst) >> (slot % 64) & 1 == 1)
    }

    /// The slots that have gone, are about to go, or are not wholly here yet.
    pub fn refused(&self) -> Slots {
        (0..SLOTS as u16).filter(|slot| self.is_refused(*slot)).collect()
    }

    /// Of what a request needs, a slot that is refused.
    #[inline]
    pub fn missing(&self, needs: &Needs) -> Option<u16> {
        if !self.is_partial() {
            return None;
        }
        match needs {
            Needs::Slot(slot) => Some(*slot).filter(|slot| self.is_refused(*slot)),
            Needs::Slots(slots) | Needs::AtLeast(slots) => {
                slots.iter().copied().find(|slot| self.is_refused(*slot))
            }
            Needs::Nothing | Needs::Everything => None,
        }
    }

    fn refuse_slots(&self, slots: impl Iterator<Item = u16>, refused: bool) {
        for slot in slots {
            let Some(word) = self.refused.get(usize::from(slot) / 64) else { continue };
            match refused {
                true => word.fetch_or(1 << (slot % 64), Ordering::SeqCst),
                false => word.fetch_and(!(1 << (slot % 64)), Ordering::SeqCst),
            };
        }
        if refused {
            self.refuses.store(true, Ordering::SeqCst);
        }
    }

    /// How a transfer stands.
    pub fn standing(&self, id: TransferId) -> TransferState {
        let state = self.state.lock();
        match &state.open {
            _ if state.over.as_ref().is_some_and(|over| over.id == id) => TransferState::Ended(true),
            _ if state.decided >= id => TransferState::Ended(false),
            Some(open) if open.id == id => TransferState::Open(open.taken.unwrap_or_default()),
            Some(open) if open.id > id => TransferState::Ended(false),
            _ => TransferState::Unheard,
        }
    }

    /// The transfer for which slots are frozen.
    pub fn giving(&self) -> Option<TransferId> {
        let state = self.state.lock();
        state.open.as_ref().filter(|open| open.taken.is_none()).map(|open| open.id)
    }

    /// The slots that went over by a migration so far, and the last transfer by which some did.
    pub fn went_over(&self, migration: u64) -> Option<(TransferId, Slots)> {
        let state = self.state.lock();
        let over = state.over.as_ref().filter(|over| over.id.migration == migration)?;
        Some((over.id, over.slots.clone()))
    }

    /// Whether a slot has just come, which the topology may not say yet.
    pub fn has_got(&self, slot: u16) -> bool {
        let state = self.state.lock();
        state.over.as_ref().is_some_and(|over| over.slots.contains(slot)) && self.serves(slot)
    }

    /// Giver: the slots that a transfer has frozen, while it is open.
    pub fn frozen_by(&self, id: TransferId) -> Slots {
        let state = self.state.lock();
        let open = state.open.as_ref().filter(|open| open.id == id && open.taken.is_none());
        open.map(|open| open.slots.clone()).unwrap_or_default()
    }

    /// Whether this copy knows how a transfer has ended.
    pub fn has_come_to(&self, id: TransferId) -> bool {
        self.state.lock().decided >= id
    }

    /// Giver: refuses these slots from now on; whether it does. The second are slots whose keys are to be removed: an
    /// earlier transfer had staged them.
    pub fn freeze(&self, id: TransferId, slots: &Slots) -> (bool, Slots) {
        let mut state = self.state.lock();
        let is_giving = state.open.as_ref().is_some_and(|open| open.taken.is_none() || open.id >= id);
        if state.decided >= id || is_giving || slots.is_empty() || slots.iter().any(|slot| !self.serves(slot))
        {
            return (false, Slots::default());
        }
        let staged = state.open.take().map(|open| open.slots).unwrap_or_default();
        state.open = Some(Transfer { id, slots: slots.clone(), taken: None, is_incomplete: false });
        self.refuse_slots(slots.iter(), true);
        (true, staged)
    }

    /// Giver: the taker won't have the slots. What comes of this transfer later does nothing.
    pub fn thaw(&self, id: TransferId) {
        let mut state = self.state.lock();
        // Frozen for another transfer: that is to be decided first.
        if state.decided >= id
            || state.open.as_ref().is_some_and(|open| open.taken.is_none() && open.id != id)
        {
            return;
        }
        if let Some(open) = state.open.take_if(|open| open.id == id) {
            self.refuse_slots(open.slots.iter(), false);
        }
        state.decided = id;
    }

    /// Giver: the taker has the slots.
    pub fn release(&self, id: TransferId) {
        let mut state = self.state.lock();
        if let Some(open) = state.open.take_if(|open| open.id == id && open.taken.is_none()) {
            state.go_over(id, &open.slots);
        }
    }

    /// Taker: whether a piece is the next one of its transfer; then it counts as taken. With it come slots whose keys are
    /// to be removed: an earlier transfer had staged them.
    pub fn join(&self, id: TransferId, number: u32) -> Option<Slots> {
        let mut state = self.state.lock();
        if state.decided >= id {
            return None;
        }
        match &mut state.open {
            Some(open) if open.id == id => {
                let taken = open.taken.as_mut().filter(|taken| **taken == number)?;
                *taken += 1;
                Some(Slots::default())
            }
            Some(open) if open.taken.is_none() || open.id > id || number > 0 => None,
            None if number > 0 => None,
            open => {
                let next = Transfer { id, slots: Slots::default(), taken: Some(1), is_incomplete: false };
                Some(open.replace(next).map(|earlier| earlier.slots).unwrap_or_default())
            }
        }
    }

    /// Taker: a slot is about to be staged; false: it has come already, by the same migration, and is served here. Only a
    /// giver that doesn't know what it has given would bring it again.
    pub fn stage(&self, slot: u16) -> bool {
        let State { open, over, .. } = &mut *self.state.lock();
        let Some(open) = open else { return false };
        let is_here = |over: &Over| over.id.migration == open.id.migration && over.slots.contains(slot);
        if over.as_ref().is_some_and(is_here) {
            return false;
        }
        open.slots.insert(slot);
        self.refuse_slots(std::iter::once(slot), true);
        true
    }

    /// Taker: whether a slot is staged.
    pub fn is_staged(&self, slot: u16) -> bool {
        self.state.lock().open.as_ref().is_some_and(|open| open.taken.is_some() && open.slots.contains(slot))
    }

    /// Taker: it has all of this transfer, and serves its slots from now on.
    pub fn adopt(&self, id: TransferId) -> Slots {
        let mut state = self.state.lock();
        let Some(open) = state.open.take_if(|open| open.id == id && open.taken.is_some()) else {
            return Slots::default();
        };
        self.refuse_slots(open.slots.iter(), false);
        state.go_over(id, &open.slots);
        open.slots
    }

    /// Taker: it won't have the slots, whatever comes of this transfer later. Those whose keys are to be removed.
    pub fn refuse(&self, id: TransferId) -> Slots {
        let mut state = self.state.lock();
        if state.decided >= id || state.open.as_ref().is_some_and(|open| open.taken.is_none() || open.id > id)
        {
            return Slots::default();
        }
        state.decided = id;
        state.open.take().map(|open| open.slots).unwrap_or_default()
    }

    /// Taker: the transfer under way.
    pub fn taking(&self) -> Option<TransferId> {
        let state = self.state.lock();
        state.open.as_ref().filter(|open| open.taken.is_some()).map(|open| open.id)
    }

    /// How far the log has come.
    pub fn progress(&self) -> Progress {
        let state = self.state.lock();
        let open = state.open.as_ref().filter(|open| open.id > state.decided);
        (state.decided, open.map(|open| (open.id, open.taken)))
    }

    /// The newest transfer that the log knows of.
    pub fn newest(&self) -> TransferId {
        let (decided, open) = self.progress();
        open.map_or(decided, |(id, _)| id)
    }

    /// The slots that are frozen or staged.
    pub fn in_transit(&self) -> Slots {
        self.state.lock().open.as_ref().map(|open| open.slots.clone()).unwrap_or_default()
    }

    /// Taker: whether an entry with pieces of the open transfer was lost. Later pieces may not fit then, which is no reason to refuse.
    pub fn is_incomplete(&self) -> bool {
        self.state.lock().open.as_ref().is_some_and(|open| open.is_incomplete)
    }

    /// See [`Ownership::is_incomplete`].
    pub fn note_loss(&self) {
        self.state.lock().open.iter_mut().for_each(|open| open.is_incomplete = open.taken.is_some());
    }

    /// That of a shard which has just these slots behind a transfer.
    pub fn settled(id: TransferId, slots: &Slots) -> Ownership {
        let ownership = Ownership::default();
        ownership.state.lock().decided = id;
        ownership.refuse_slots(Slots::all().without(slots).iter(), true);
        ownership
    }

    /// Whether there is nothing to tell in a snapshot.
    pub fn is_whole(&self) -> bool {
        !self.is_partial() && *self.state.lock() == State::default()
    }

    /// Appends what [`Ownership::restore`] reads.
    pub fn put(&self, out: &mut Vec<u8>) {
        let state = self.state.lock();
        put_slots(out, &self.refused());
        put_id(out, state.decided);
        let open = state.open.as_ref();
        let flag = if open.is_some_and(|open| open.is_incomplete) { INCOMPLETE } else { 0 };
        let open = open.map(|open| (open.id, open.taken.map_or(0, |taken| (taken + 1) | flag), &open.slots));
        let over = state.over.as_ref().map(|over| (over.id, 0, &over.slots));
        for transfer in [open, over] {
            out.push(transfer.is_some() as u8);
            if let Some((id, taken, slots)) = transfer {
                put_id(out, id);
                put_u32(out, taken);
                put_slots(out, slots);
            }
        }
    }

    /// What a snapshot says.
    pub fn read(from: &mut &[u8]) -> Result<Ownership, Malformed> {
        let ownership = Ownership::default();
        let (refused, decided) = (read_slots(from)?, read_id(from)?);
        let mut transfer = || match take(from)? {
            [0] => Ok(None),
            [1] => Ok(Some((read_id(from)?, read_u32(from)?, read_slots(from)?))),
            _ => Err(Malformed),
        };
        let open = transfer()?;
        let open = open.map(|(id, taken, slots)| Transfer {
            id,
            slots,
            taken: (taken & !INCOMPLETE).checked_sub(1),
            is_incomplete: taken & INCOMPLETE != 0,
        });
        let over = transfer()?.map(|(id, _, slots)| Over { id, slots });
        *ownership.state.lock() = State { open, decided, over };
        if !refused.is_empty() {
            ownership.refuse_slots(refused.iter(), true);
        }
        Ok(ownership)
    }

    /// Refuses what a snapshot refuses that is about to be installed: keys that have gone are not to be missed before
    /// [`Ownership::restore`] says why.
    pub fn prepare(&self, other: &Ownership) {
        if other.is_partial() {
            self.refuse_slots((0..SLOTS as u16).filter(|slot| other.is_refused(*slot)), true);
        }
    }

    /// Takes the place of what was known.
    pub fn restore(&self, other: &Ownership) {
        let mut state = self.state.lock();
        *state = other.state.lock().clone();
        for (here, there) in self.refused.iter().zip(&other.refused) {
            here.store(there.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        self.refuses.store(other.is_partial(), Ordering::SeqCst);
    }
}

/// Appends a transfer's name.
pub fn put_id(out: &mut Vec<u8>, id: TransferId) {
    [id.migration, id.term, id.turn].iter().for_each(|part| out.extend_from_slice(&part.to_le_bytes()));
}

/// Takes it.
pub fn read_id(from: &mut &[u8]) -> Result<TransferId, Malformed> {
    let mut next = || take(from).map(u64::from_le_bytes);
    Ok(TransferId { migration: next()?, term: next()?, turn: next()? })
}

/// Appends slots, as ranges.
pub fn put_slots(out: &mut Vec<u8>, slots: &Slots) {
    let ranges = slots.ranges();
    put_u32(out, ranges.len() as u32);
    for slot in ranges.iter().flat_map(|(first, last)| [first, last]) {
        out.extend_from_slice(&slot.to_le_bytes());
    }
}

/// Takes them.
pub fn read_slots(from: &mut &[u8]) -> Result<Slots, Malformed> {
    let mut slots = Slots::default();
    for _ in 0..read_u32(from)? {
        let (first, last) = (u16::from_le_bytes(take(from)?), u16::from_le_bytes(take(from)?));
        (first..=last).for_each(|slot| slots.insert(slot));
    }
    Ok(slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(migration: u64, turn: u64) -> TransferId {
        TransferId { migration, term: 1, turn }
    }

    fn slots(of: &[u16]) -> Slots {
        of.iter().copied().collect()
    }

    /// A taker that has staged a slot.
    fn staged(slot: u16, id: TransferId) -> Ownership {
        let taker = Ownership::default();
        assert_eq!(taker.join(id, 0), Some(Slots::default()));
        taker.stage(slot);
        taker
    }

    #[test]
    fn a_slot_is_served_by_one_of_the_two_or_none() {
        let (giver, taker, id) = (Ownership::default(), staged(7, id(1, 1)), id(1, 1));
        let served = || (giver.serves(7), taker.serves(7));
        assert_eq!(served(), (true, false));
        assert!(giver.freeze(id, &slots(&[7])).0);
        assert_eq!((served(), giver.serves(8), giver.giving()), ((false, false), true, Some(id)));
        assert_eq!(taker.join(id, 1), Some(Slots::default()));
        assert_eq!(taker.adopt(id), slots(&[7]));
        assert_eq!((served(), taker.has_got(7)), ((false, true), true));
        giver.release(id);
        giver.release(id);
        assert_eq!(served(), (false, true));
        assert_eq!(giver.went_over(1), Some((id, slots(&[7]))));
        assert_eq!(
            (giver.standing(id), taker.standing(id)),
            (TransferState::Ended(true), TransferState::Ended(true))
        );
    }

    #[test]
    fn what_the_taker_decides_first_stays_so() {
        let taker = staged(7, id(1, 1));
        assert_eq!(taker.refuse(id(1, 1)), slots(&[7]));
        assert_eq!((taker.adopt(id(1, 1)), taker.join(id(1, 1), 0)), (Slots::default(), None));
        assert_eq!(taker.standing(id(1, 1)), TransferState::Ended(false));
        let taker = staged(7, id(1, 2));
        taker.adopt(id(1, 2));
        assert_eq!(taker.refuse(id(1, 2)), Slots::default());
        assert_eq!((taker.standing(id(1, 2)), taker.serves(7)), (TransferState::Ended(true), true));
        assert_eq!(taker.standing(id(1, 1)), TransferState::Ended(false), "it was overtaken");
        taker.refuse(TransferId::end_of(1));
        assert_eq!(taker.standing(id(1, 2)), TransferState::Ended(true), "nothing undoes it");
    }

    #[test]
    fn what_has_come_is_not_brought_again() {
        let taker = staged(7, id(1, 1));
        taker.adopt(id(1, 1));
        taker.join(id(1, 2), 0);
        assert!(taker.stage(8) && !taker.stage(7));
        assert_eq!((taker.serves(7), taker.refuse(id(1, 2))), (true, slots(&[8])));
        taker.join(id(1, 3), 0);
        taker.stage(9);
        taker.adopt(id(1, 3));
        assert_eq!(taker.went_over(1), Some((id(1, 3), slots(&[7, 9]))));
        taker.join(id(2, 1), 0);
        assert!(taker.stage(7), "it may have gone meanwhile");
    }

    #[test]
    fn a_piece_counts_once_and_in_its_turn() {
        let taker = staged(7, id(1, 2));
        assert_eq!([taker.join(id(1, 2), 0), taker.join(id(1, 2), 2)], [None, None]);
        assert_eq!(taker.join(id(1, 1), 0), None, "of an earlier attempt");
        assert_eq!(taker.standing(id(1, 2)), TransferState::Open(1));
        assert_eq!(taker.join(id(1, 3), 1), None, "of a later one, without its beginning");
        assert_eq!(taker.join(id(1, 3), 0), Some(slots(&[7])), "which begins anew");
        assert!(!taker.serves(7) && !taker.is_staged(7));
    }

    #[test]
    fn a_freeze_that_comes_late_does_nothing() {
        let giver = Ownership::default();
        giver.thaw(id(1, 1));
        assert!(!giver.freeze(id(1, 1), &slots(&[7])).0);
        assert!(giver.freeze(id(1, 2), &slots(&[7])).0);
        giver.thaw(TransferId::end_of(1));
        assert_eq!(giver.giving(), Some(id(1, 2)), "nobody has said yet what became of it");
        giver.thaw(id(1, 2));
        assert!(giver.serves(7));
        giver.thaw(TransferId::end_of(1));
        assert!(!giver.freeze(id(1, 3), &slots(&[7])).0);
        assert!(giver.freeze(id(2, 1), &slots(&[7])).0);
    }

    #[test]
    fn a_snapshot_says_all_of_it() {
        let frozen = Ownership::default();
        frozen.freeze(id(3, 1), &slots(&[1, 2, 9]));
        let gone = Ownership::default();
        gone.freeze(id(3, 1), &slots(&[1, 2, 9]));
        gone.release(id(3, 1));
        let refused = Ownership::default();
        refused.refuse(id(4, 4));
        for ownership in [Ownership::default(), staged(7, id(1, 2)), frozen, gone, refused] {
            let mut bytes = Vec::new();
            ownership.put(&mut bytes);
            let (mut from, copy) = (&bytes[..], staged(5, id(9, 9)));
            copy.restore(&Ownership::read(&mut from).unwrap());
            assert!(from.is_empty());
            assert_eq!(*copy.state.lock(), *ownership.state.lock());
            assert!((0..SLOTS as u16).all(|slot| copy.serves(slot) == ownership.serves(slot)));
            assert_eq!(copy.is_whole(), ownership.is_whole());
            assert!((0..bytes.len()).all(|end| Ownership::read(&mut &bytes[..end]).is_err()));
        }
    }
}
