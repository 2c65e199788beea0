//! What a stream of invalidations says, and what [`L1`] does about it: rules 3 and 4, and where the stream stands.
//!
//! Of each shard one stream is listened to at a time ([`crate::follow`]), and one task calls this for all of them; readers
//! and writers go on meanwhile. When a shard goes over to another stream, what that one says may lie behind what the old
//! one has said by then: numbers of one history only ever rise.

use std::sync::atomic::Ordering;
use std::time::Duration;

use slotcast_wire::invalidation::{Push, Reason};
use slotcast_wire::position::Position;
use slotcast_wire::slot::SLOTS;

use crate::memory::l1::{L1, Rule, STRIPES, micros};
use crate::memory::stripe::{Entry, Slot};

/// How a shard's part of a subscription begins (the reply to INVALIDATIONS SUBSCRIBE).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribed {
    /// See [`Start`].
    pub start: Start,
    /// Where it begins.
    pub position: Position,
    /// The topology's version that `slots` is of.
    pub epoch: u64,
    /// The shard's slots: first and last.
    pub slots: Vec<(u16, u16)>,
}

/// See [`Subscribed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Now: no position was given.
    Fresh,
    /// From the position given on, at once or when the copy has come so far.
    Resumed,
    /// Now: the position given cannot be resumed from.
    Flush,
}

/// The stream has left something out: subscribe again from [`L1::cursors`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap;

impl L1 {
    /// Before anything is told: the streams are to go on from these positions.
    pub fn resume(&self, since: &[Position]) {
        since.iter().for_each(|position| self.restart(*position));
    }

    /// A shard's part of the stream begins. Gives how that is taken: what was to be resumed may be another history by now.
    pub fn subscribed(&self, begun: &Subscribed) -> Start {
        let to = begun.position;
        let resumed = begun.start == Start::Resumed && self.lineage(to.shard) == Some(to.lineage);
        self.own(begun.epoch, &begun.slots, to, !resumed);
        if !resumed {
            self.restart(to);
        }
        if begun.start == Start::Resumed && !resumed { Start::Flush } else { begun.start }
    }

    /// Of these slots, those that aren't known to be the shard's.
    pub fn not_of(&self, shard: u32, slots: &[(u16, u16)]) -> Vec<(u16, u16)> {
        let mut others = Vec::new();
        each_slot(slots, |slot| {
            if self.stripe(slot).lock().slots[slot as usize / STRIPES].owner != Some(shard) {
                others.push(slot);
            }
        });
        ranges(others)
    }

    /// Whether every slot's shard is known.
    pub(crate) fn knows_all_owners(&self) -> bool {
        self.stripes().all(|stripe| stripe.lock().slots.iter().all(|slot| slot.owner.is_some()))
    }

    /// These slots, and those that are known to be the shard's.
    pub(crate) fn with_those_of(&self, shard: u32, slots: &[(u16, u16)]) -> Vec<(u16, u16)> {
        let mut listed = [false; SLOTS];
        each_slot(slots, |slot| listed[slot as usize] = true);
        let is_owned =
            |slot: u16| self.stripe(slot).lock().slots[slot as usize / STRIPES].owner == Some(shard);
        ranges((0..SLOTS as u16).filter(|slot| listed[*slot as usize] || is_owned(*slot)))
    }

    /// The shard's log has gone back, so its indexes no longer say which of two things is newer. The cache drops the shard's
    /// entries and takes a lineage that no replica has: then the next subscription is a flush, as after any other loss of history.
    pub(crate) fn disown(&self, at: Position) {
        // Not the next number, which the server takes after a power loss.
        let lineage = (i64::MAX as u64).saturating_sub(at.lineage).max(1);
        self.restart(Position { lineage, ..at });
        for stripe in self.stripes() {
            let mut stripe = stripe.lock();
            for key in stripe.keys_of(at.shard) {
                let removed = stripe.remove(&key);
                self.account(None, removed);
            }
        }
    }

    /// Rules 3 and 4. `asked_at`: some time before the server wrote this push, by the cache's own clock; what the push
    /// says about the past is counted from it. Of a heartbeat, what comes behind a gap isn't looked at.
    pub fn take(&self, push: &Push, asked_at: Option<Duration>) -> Result<(), Gap> {
        match push {
            Push::Keys { to, from, keys } => self.take_keys(*to, *from, keys),
            Push::Slots { to, slots, reason: Reason::TooMany, .. } => {
                each_slot(slots, |slot| self.raise(slot, *to));
                Ok(())
            }
            Push::Slots { to, epoch, slots, reason: Reason::Moved } => {
                self.own(*epoch, slots, *to, false);
                Ok(())
            }
            Push::Slots { to, epoch, slots, .. } => {
                self.own(*epoch, slots, *to, true);
                self.restart(*to);
                Ok(())
            }
            Push::Heartbeat(positions) => {
                positions.iter().try_for_each(|(position, age)| self.vouched(*position, *age, asked_at))
            }
        }
    }

    fn take_keys(&self, to: Position, from: u64, keys: &[(Vec<u8>, u64)]) -> Result<(), Gap> {
        let Some(shard) = self.shards.get(to.shard as usize) else { return Ok(()) };
        let cursor = shard.cursor.load(Ordering::Acquire);
        if self.lineage(to.shard) != Some(to.lineage) || (from > cursor && self.keeps(Rule::Gap)) {
            return Err(Gap);
        }
        let mut before = None;
        for named in keys {
            let again = before.replace(named) == Some(named);
            self.invalidate(to.shard, &named.0, named.1, again);
        }
        shard.cursor.store(cursor.max(to.index), Ordering::Release);
        Ok(())
    }

    /// Rule 3. `again`: one log entry has changed it more than once.
    fn invalidate(&self, shard: u32, key: &[u8], index: u64, again: bool) {
        let (stripe, place) = self.place(key);
        let mut stripe = stripe.lock();
        stripe.heard += 1;
        let slot = &mut stripe.slots[place];
        if slot.owner != Some(shard) {
            return;
        }
        stripe.note_change(place, key, index, again);
        let stale = |entry: &Entry| match again && entry.written && self.keeps(Rule::Contested) {
            true => entry.position.index <= index,
            false => entry.position.index < index,
        };
        if stripe.find(key).is_some_and(|entry| stale(entry)) && self.keeps(Rule::Entry) {
            let removed = stripe.remove(key);
            self.account(None, removed);
            self.counters.keys.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Rule 4, for a slot that stays where it is.
    fn raise(&self, slot: u16, to: Position) {
        let mut stripe = self.stripe(slot).lock();
        stripe.heard += 1;
        let slot = &mut stripe.slots[slot as usize / STRIPES];
        if slot.owner == Some(to.shard) && self.lineage(to.shard) == Some(to.lineage) {
            slot.floor = slot.floor.max(to.index);
            slot.changed = slot.changed.max(to.index);
            slot.contested = slot.contested.max(to.index);
            self.counters.slots.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// These slots, and no others, are `to`'s shard's, unless a newer topology said otherwise. All that was known of
    /// those that it has anew is forgotten, and with `floored` of those it had before.
    fn own(&self, epoch: u64, slots: &[(u16, u16)], to: Position, floored: bool) {
        // Of the same history; the numbers of another say nothing.
        let known = self.cursor(to.shard).filter(|cursor| cursor.lineage == to.lineage);
        let raised = |before: u64| if known.is_some() { before.max(to.index) } else { to.index };
        // What was said until now of slots that it has anew went unheard.
        let heard = known.map_or(to.index, |known| known.index.max(to.index));
        let anew = Slot { owner: Some(to.shard), epoch, floor: heard, changed: heard, contested: heard };
        // After a restore the topology's version has gone back too.
        let is_replaced = known.is_none() && self.lineage(to.shard).is_some();
        let mut listed = [false; SLOTS];
        each_slot(slots, |slot| listed[slot as usize] = true);
        for (number, stripe) in self.stripes().enumerate() {
            let (mut stripe, mut renumbered) = (stripe.lock(), Vec::new());
            for (place, slot) in stripe.slots.iter_mut().enumerate() {
                let owned = slot.owner == Some(to.shard);
                if owned && floored {
                    renumbered.extend(known.is_none().then_some(place));
                    slot.floor = raised(slot.floor);
                    slot.changed = raised(slot.changed);
                    slot.contested = raised(slot.contested);
                    self.counters.slots.fetch_add(1, Ordering::Relaxed);
                }
                if epoch < slot.epoch && !is_replaced {
                    continue;
                }
                match (listed[place * STRIPES + number], owned) {
                    (true, true) => slot.epoch = epoch,
                    (true, false) => {
                        *slot = anew;
                        renumbered.push(place);
                    }
                    (false, true) => *slot = Slot { epoch, ..Slot::default() },
                    (false, false) if is_replaced => slot.epoch = slot.epoch.min(epoch),
                    (false, false) => {}
                }
            }
            stripe.recent.reset(&renumbered);
        }
    }

    /// The shard's stream goes on from here, come what may. After [`L1::own`], so that whoever sees the new lineage
    /// sees its slots' floors.
    fn restart(&self, to: Position) {
        let Some(shard) = self.shards.get(to.shard as usize) else { return };
        if shard.lineage.load(Ordering::Acquire) == to.lineage {
            shard.cursor.fetch_max(to.index, Ordering::AcqRel);
            return;
        }
        shard.verified_at.store(0, Ordering::Release);
        shard.cursor.store(to.index, Ordering::Release);
        shard.lineage.store(to.lineage, Ordering::Release);
    }

    /// A quorum stood behind everything up to `to`, `age_ms` before the push was written. See [`L1::take`].
    pub fn vouched(&self, to: Position, age_ms: u64, asked_at: Option<Duration>) -> Result<(), Gap> {
        let Some(shard) = self.shards.get(to.shard as usize) else { return Ok(()) };
        if self.lineage(to.shard) != Some(to.lineage) {
            return Ok(());
        }
        if to.index > shard.cursor.load(Ordering::Acquire) && self.keeps(Rule::Gap) {
            return Err(Gap);
        }
        if let Some(at) = asked_at.and_then(|at| at.checked_sub(Duration::from_millis(age_ms))) {
            shard.verified_at.fetch_max(micros(at) + 1, Ordering::AcqRel);
        }
        Ok(())
    }
}

/// The first and last of those that follow each other.
pub(crate) fn ranges(slots: impl IntoIterator<Item = u16>) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

fn each_slot(ranges: &[(u16, u16)], each: impl FnMut(u16)) {
    let slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
    slots.filter(|slot| (*slot as usize) < SLOTS).for_each(each);
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::memory::l1::Lookup;
    use crate::memory::l1::tests::{SHARD, at, begin, cache, fill, heartbeat, hit, ms, named, value};

    fn slots(to: Position, epoch: u64, slots: &[(u16, u16)], reason: Reason) -> Push {
        Push::Slots { to, epoch, slots: slots.to_vec(), reason }
    }

    #[test]
    fn of_slots_that_move_only_their_entries_go_and_the_next_owner_fills_them() {
        let l1 = cache();
        assert!(fill(&l1, "a", 100) && fill(&l1, "b", 100));
        let (moved, there) = (slot_of(b"a"), |index| Position { shard: 2, lineage: 5, index });
        l1.take(&slots(at(101), 1, &[(moved, moved)], Reason::TooMany), None).unwrap();
        assert!(!hit(&l1, "a") && hit(&l1, "b"), "the giver has frozen it");
        begin(&l1, Start::Fresh, there(50), 1, &[]);
        l1.take(&heartbeat(100, 0), Some(ms(1000))).unwrap();
        l1.take(&Push::Heartbeat(vec![(there(50), 0)]), Some(ms(1000))).unwrap();
        let fill_there = |index| l1.fill(b"a", value("v", there(index)));
        assert!(!fill_there(60), "it isn't known to be there");
        l1.take(&slots(there(50), 2, &[(moved, moved)], Reason::Moved), None).unwrap();
        assert!(!fill_there(49) && fill_there(60) && hit(&l1, "a") && hit(&l1, "b"));
        l1.take(&slots(at(101), 1, &[(0, 16383)], Reason::Moved), None).unwrap();
        assert!(hit(&l1, "a"), "who lags behind takes nothing back");
    }

    #[test]
    fn a_gap_is_noticed() {
        let l1 = cache();
        assert_eq!(l1.take(&named(101, 105, &[]), None), Err(Gap));
        assert_eq!(l1.take(&heartbeat(101, 0), Some(ms(5000))), Err(Gap));
        let other = Push::Keys { to: Position { lineage: 8, ..at(105) }, from: 100, keys: Vec::new() };
        assert_eq!(l1.take(&other, None), Err(Gap));
        assert_eq!((l1.cursors(), l1.verified_at(SHARD)), (vec![at(100)], Some(ms(1000))));
    }

    #[test]
    fn slots_go_as_a_whole_and_only_those() {
        let l1 = cache();
        let slot = slot_of(b"a");
        assert!(fill(&l1, "a", 100) && fill(&l1, "b", 100));
        l1.take(&slots(at(105), 1, &[(slot, slot)], Reason::TooMany), None).unwrap();
        assert!(!hit(&l1, "a") && hit(&l1, "b"));
        assert_eq!(l1.cursors(), [at(100)], "the interval is still open");
        l1.take(&slots(at(110), 1, &[(0, 16383)], Reason::Window), None).unwrap();
        assert!(!hit(&l1, "b") && !fill(&l1, "b", 109) && fill(&l1, "b", 110));
        assert_eq!(l1.cursors(), [at(110)]);
    }

    #[test]
    fn another_history_ends_all_entries_of_the_old_one_whatever_their_numbers() {
        let l1 = cache();
        fill(&l1, "a", 100);
        let to = Position { lineage: 8, ..at(50) };
        l1.take(&slots(to, 1, &[(0, 16383)], Reason::Lineage), None).unwrap();
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Miss);
        assert!(!fill(&l1, "a", 100), "a read of the old history");
        assert!(l1.fill(b"a", value("new", Position { index: 51, ..to })));
        assert_eq!(l1.lookup(b"a", ms(1000)), Lookup::Unverified, "nobody has vouched for the new one");
    }

    #[test]
    fn a_slot_belongs_to_whom_the_newest_topology_gives_it() {
        let l1 = cache();
        fill(&l1, "a", 100);
        let (slot, other) = (slot_of(b"a"), Position { shard: 2, lineage: 9, index: 5 });
        begin(&l1, Start::Fresh, other, 3, &[(slot, slot)]);
        assert!(!hit(&l1, "a") && !fill(&l1, "a", 200), "it was another shard's");
        assert!(l1.fill(b"a", value("there", Position { index: 6, ..other })));
        begin(&l1, Start::Resumed, at(100), 2, &[(0, 16383)]);
        assert!(!fill(&l1, "a", 300), "an older topology says nothing new");
        begin(&l1, Start::Resumed, at(100), 4, &[(0, 16383)]);
        assert!(!fill(&l1, "a", 99) && fill(&l1, "a", 100));
        begin(&l1, Start::Resumed, other, 5, &[]);
        assert!(hit(&l1, "a"));
    }

    #[test]
    fn to_resume_keeps_all_and_a_flush_nothing_of_the_shard() {
        let l1 = cache();
        fill(&l1, "a", 100);
        begin(&l1, Start::Resumed, at(100), 1, &[(0, 16383)]);
        assert!(hit(&l1, "a"));
        begin(&l1, Start::Flush, at(140), 0, &[(0, 16383)]);
        assert!(!hit(&l1, "a"), "by an older topology too");
        assert_eq!(l1.cursors(), [at(140)]);
    }
}
