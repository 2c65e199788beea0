//! Putting a shard's time right when a majority's clocks say that it is wrong, and a jump will not do ([`Shift`]).
//!
//! The decision is the leader's (or the single node's). The shift is a write like any other, so every replica moves the same
//! deadlines at the same place in the log.

use std::sync::Arc;

use slotcast_base::log_clock::{LogTime, Setback, Shift};
use slotcast_base::version;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::unit::{commit, note};
use slotcast_keyspace::locked::{Locked, Needs};

use crate::Shard;
use crate::log::proposal::put_shift;

impl Shard {
    /// On a leader: the shift that is due. No slots may come or go before it: their deadlines are of another time.
    pub fn due_shift(&self) -> Option<Shift> {
        self.proposer().filter(|proposer| proposer.version() >= version::CLOCK_SHIFTS)?;
        self.stamp.clock.wanted_shift()
    }

    /// On a leader, a few times a second: has the time shifted if it must be.
    pub fn propose_shift(&self) {
        if let Some((proposer, shift)) = self.proposer().zip(self.due_shift()) {
            let mut unit = Vec::new();
            put_shift(shift, &mut unit);
            proposer.submit_upkeep(unit);
        }
    }

    /// The same on a single node, where the machine's clock is the majority.
    pub fn follow_machine(self: &Arc<Self>) {
        let clock = &self.stamp.clock;
        clock.agree(clock.own());
        if let Some((time, shift)) = clock.now().zip(clock.wanted_shift()) {
            // This is the thread that keeps the house. It looks again in a moment.
            self.shift_if_locked(time, shift, false);
        }
    }

    /// Shifts the log's time, which is `time`, and all deadlines; whether it has.
    pub(crate) fn shift(self: &Arc<Self>, time: LogTime, shift: Shift) -> bool {
        self.shift_if_locked(time, shift, true)
    }

    fn shift_if_locked(self: &Arc<Self>, time: LogTime, shift: Shift, may_wait: bool) -> bool {
        // Frozen slots may be the target's already. It is proposed again when that is settled.
        // The same goes for held parts, which have times of their own.
        let may_shift = self.ownership.giving().is_none() && !self.holds.is_any();
        let Some(shifted) = time.shifted(shift).filter(|_| may_shift) else {
            return false;
        };
        // What is staged has the source's times.
        self.ownership.taking().into_iter().for_each(|id| self.refuse_transfer(id));
        let needs = if may_wait { Needs::Everything } else { Needs::Nothing };
        let lock = |keyspace| {
            let mut locked = Locked::new(keyspace, &needs, time.millis(), 0, &Nobody);
            (may_wait || locked.hold_all_unless_busy()).then_some(locked)
        };
        let held: Option<Vec<Locked<'_>>> =
            self.keyspace.databases().map(|keyspace| lock(&**keyspace)).collect();
        let Some(mut held) = held else { return false };
        // Imported deadlines are times of the source's clock, which has not moved.
        if self.keyspace.import.is_active() {
            self.stamp.restart(shifted, Setback::default());
            return true;
        }
        if self.keyspace.journal.is_on() {
            // A long script's writes so far would be replayed behind the shift. It is made when that has ended.
            if held.iter().any(|locked| locked.keyspace().reserved.is_any()) {
                return false;
            }
            note(&Entry::Shift { now: time.millis(), by: shift.by });
            commit(&self.keyspace.journal);
        }
        held.iter_mut().for_each(|locked| locked.shift_times(shift.by));
        self.stamp.restart(shifted, Setback { by: shift.by.min(0).unsigned_abs(), to: shifted.millis() });
        drop(held);
        let seconds = shift.by / 1000;
        tracing::warn!(
            "{}: its time moves by {seconds} s to that of the clocks; keys keep their times to live",
            self.id
        );
        true
    }
}
