//! Where a leader's writes wait for held slots, in their order.
//!
//! A plain write waits only for the holds that are there, since it keeps nobody waiting. A hold also waits for all that has come before
//! it and needs one of its slots. So a large transaction gets its slots among small ones, and cannot keep them from the writes that wait.
//!
//! Nothing but fairness rests on this: apply refuses what meets a hold all the same. It is told the time.
//!
//! A connection has one piece under way in each shard, and a repeat replaces the copy that waits, which bounds the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_command::needs::needs;
use slotcast_command::spec::Run;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::reserved::Reserved;
use slotcast_tracking::slots::Slots;
use slotcast_wire::request::Request;
use tokio::time::Instant;

use crate::asker::PieceReply;
use crate::forwarding::tag::Tag;
use crate::log::parts::PART_BYTES;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{Unit, Units, is_tagged_two_phase, put_tag};
use crate::log::request::parse_logged;
use crate::log::selection::{Selection, Sorted};
use crate::migration::departure::sweeps;
use crate::migration::transfer::{TransferStep, read_step};
use crate::two_phase::claim::Claims;
use crate::two_phase::holds::Holds;
use crate::two_phase::step::{TransactionId, TwoPhaseStep};

/// A piece waits for so long, which outlasts the holds of a dead coordinator. Then it goes on to be refused, while its sender still
/// waits for the log's answer.
const PATIENCE: Duration = Duration::from_millis(2_500);
/// A hold whose coordinator has not extended it for so long is refused. Those of a dead one would else each take their turn.
const SILENCE: Duration = Duration::from_millis(600);

/// What a piece needs.
#[derive(Default)]
struct Demand {
    slots: Vec<u16>,
    /// No slot may be held: it removes all keys, or moves all deadlines.
    needs_all: bool,
    /// The transaction of which it is a step. It passes that transaction's hold.
    id: Option<TransactionId>,
    /// Set for a hold: whether it may wait.
    holds: Option<bool>,
    /// It is an extension.
    extends: bool,
}

struct Waiter {
    piece: Piece,
    units: Vec<u8>,
    demand: Demand,
    since: Instant,
    /// When its sender has last shown that it lives.
    heard: Instant,
}

impl Waiter {
    /// Whether it keeps others from its slots when it has passed. A write in parts would else be overtaken by each next hold.
    fn claims(&self) -> bool {
        self.demand.holds.is_some() || self.units.len() > PART_BYTES
    }

    /// Whether a script has reserved one of its slots since it was admitted. That script relies on no write coming.
    fn meets_script(&self, reserved: &Reserved) -> bool {
        reserved.is_any()
            && (self.demand.needs_all || self.demand.slots.iter().any(|slot| reserved.has(*slot)))
    }

    /// Has it end without any effect. Only the log can refuse a forwarded piece, so that is cut down to its tag.
    fn refuse(self, pass: impl FnOnce(Piece, Vec<u8>)) {
        let mut piece = self.piece;
        let Some(&PieceStep::Tagged(tag)) = piece.steps.first() else {
            return piece.reply.send(PieceReply::NotLeader);
        };
        let bare = Tag { units: 0, ..tag };
        piece.steps = vec![PieceStep::Tagged(bare)];
        let mut units = Vec::new();
        put_tag(&bare, &mut units);
        pass(piece, units);
    }
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    /// The slots that they wait for; `None`: there is no waiter.
    awaited: Option<Slots>,
}

impl Queue {
    fn push(&mut self, waiter: Waiter) {
        let awaited = self.awaited.get_or_insert_default();
        if waiter.demand.needs_all {
            *awaited = Slots::all();
        }
        for slot in &waiter.demand.slots {
            awaited.insert(*slot);
        }
        self.waiters.push_back(waiter);
    }

    fn awaits(&self, slots: &[u16]) -> bool {
        self.awaited.as_ref().is_some_and(|awaited| slots.iter().any(|slot| awaited.contains(*slot)))
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Turnstile {
    claims: Arc<Claims>,
    waiting: AtomicUsize,
    queue: Mutex<Queue>,
}

impl Turnstile {
    /// Whether these units have to [enter](Turnstile::enter).
    #[inline]
    pub fn concerns(&self, holds: &Holds, units: &[u8]) -> bool {
        holds.is_any() || self.claims.is_any() || is_tagged_two_phase(units)
    }

    /// Whether a piece waits.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    /// Whether the batch of this tag waits.
    pub fn has(&self, tag: &Tag) -> bool {
        self.has_waiters()
            && self.queue.lock().waiters.iter().any(|waiter| id_of(&waiter.piece) == Some(tag.id()))
    }

    /// Whether a piece that begins no hold meets one.
    pub fn would_wait(&self, holds: &Holds, piece: &Piece, units: &[u8]) -> bool {
        !self.is_free(holds, &Demand::of(piece, units), &Queue::default())
    }

    /// Lets a piece `pass`, now or later.
    pub fn enter(
        &self,
        holds: &Holds,
        (piece, units): (Piece, Vec<u8>),
        now: Instant,
        pass: impl FnOnce(Piece, Vec<u8>),
    ) {
        let demand = Demand::of(&piece, &units);
        let waiter = Waiter { piece, units, demand, since: now, heard: now };
        let mut queue = self.queue.lock();
        if waiter.demand.extends {
            for extended in queue.waiters.iter_mut().filter(|other| other.demand.id == waiter.demand.id) {
                extended.heard = now;
            }
        }
        if let Some(id) = id_of(&waiter.piece)
            && waiter.demand.is_any()
            && let Some(earlier) = queue.waiters.iter_mut().find(|earlier| id_of(&earlier.piece) == Some(id))
        {
            *earlier = Waiter { since: earlier.since, ..waiter };
        } else if self.is_free(holds, &waiter.demand, &queue) {
            self.admit(holds, waiter, pass);
        } else if waiter.demand.holds == Some(false) {
            waiter.refuse(pass);
        } else {
            queue.push(waiter);
            self.waiting.store(queue.waiters.len(), SeqCst);
        }
    }

    /// Lets those `pass` whose turn has come, or whose patience has ended. Without `now` none stays: the leadership is lost.
    pub fn advance(
        &self,
        (holds, reserved): (&Holds, &Reserved),
        now: Option<Instant>,
        mut pass: impl FnMut(Piece, Vec<u8>),
    ) {
        let mut queue = self.queue.lock();
        let may_pass = |waiter: &Waiter, ahead: &Queue| {
            self.is_free(holds, &waiter.demand, ahead)
                && (!waiter.meets_script(reserved) || waiter.demand.is_of_holder(holds))
        };
        let mut waiters = VecDeque::new();
        for waiter in std::mem::take(&mut *queue).waiters {
            match !waiter.claims() && may_pass(&waiter, &queue) {
                true => self.admit(holds, waiter, &mut pass),
                false => waiters.push_back(waiter),
            }
        }
        for waiter in waiters {
            let is_hold = waiter.demand.holds.is_some();
            if is_hold && now.is_some_and(|now| now >= waiter.heard + SILENCE) {
                waiter.refuse(&mut pass);
            } else if may_pass(&waiter, &queue) {
                self.admit(holds, waiter, &mut pass);
            } else if now.is_some_and(|now| now < waiter.since + PATIENCE) {
                queue.push(waiter);
            } else if is_hold || waiter.meets_script(reserved) {
                waiter.refuse(&mut pass);
            } else {
                // Its requests for other slots execute.
                pass(waiter.piece, waiter.units);
            }
        }
        self.waiting.store(queue.waiters.len(), SeqCst);
    }

    fn is_free(&self, holds: &Holds, demand: &Demand, ahead: &Queue) -> bool {
        // Claims first: apply begins a hold before it drops the claim.
        let is_taken = |slot: &u16| self.claims.has(*slot) || holds.has(*slot);
        let is_blocked = match demand.needs_all {
            true => self.claims.is_any() || holds.is_any(),
            false => demand.slots.iter().any(is_taken),
        };
        let would_overtake = demand.holds.is_some() && ahead.awaits(&demand.slots);
        !is_blocked && !would_overtake || demand.is_of_holder(holds)
    }

    fn admit(&self, holds: &Holds, waiter: Waiter, pass: impl FnOnce(Piece, Vec<u8>)) {
        let claims = waiter.claims() && !waiter.demand.is_of_holder(holds);
        let Waiter { mut piece, units, demand, .. } = waiter;
        if claims {
            piece.claim = Some(Box::new(self.claims.take(demand.slots)));
        }
        pass(piece, units);
    }
}

fn id_of(piece: &Piece) -> Option<(u64, u64)> {
    match piece.steps.first() {
        Some(PieceStep::Tagged(tag)) => Some(tag.id()),
        _ => None,
    }
}

impl Demand {
    fn of(piece: &Piece, units: &[u8]) -> Demand {
        let mut demand = Demand::default();
        // A script that has run aside has reserved its slots, and its condition tells whether they are held.
        if piece.condition().is_some() {
            return demand;
        }
        demand.slots.extend(piece.scripts().filter(|job| !job.is_numbered()).filter_map(|job| job.slot));
        let mut units = Units::of(units);
        let mut parsed = Request::default();
        while let Some((_, (_, selection), Ok(unit))) = units.next_whole() {
            demand.add_unit(unit, selection, &mut parsed);
        }
        demand
    }

    /// Whether its transaction has the slots already: it is a later step, or a repeat.
    fn is_of_holder(&self, holds: &Holds) -> bool {
        self.id.is_some_and(|id| holds.is_holder(id))
    }

    fn is_any(&self) -> bool {
        self.needs_all || !self.slots.is_empty()
    }

    fn add_unit(&mut self, unit: Unit<'_>, selection: Selection, parsed: &mut Request) {
        match unit {
            Unit::Request(request) => self.add_request(selection.database, request, parsed),
            Unit::Transaction { requests, .. } => {
                for (database, request) in
                    Sorted::of(selection, &[], &requests).into_iter().flat_map(|it| it.requests)
                {
                    self.add_request(database, request, parsed);
                }
            }
            Unit::TwoPhase(body) => match TwoPhaseStep::read(body) {
                Ok(TwoPhaseStep::Hold { id, waits, part, .. }) => {
                    *self =
                        Demand { slots: part.slots, id: Some(id), holds: Some(waits), ..Demand::default() };
                }
                Ok(TwoPhaseStep::Commit { id, part, .. }) => {
                    *self = Demand { slots: part.slots, id: Some(id), ..Demand::default() }
                }
                Ok(TwoPhaseStep::Extend(id)) => {
                    *self = Demand { id: Some(id), extends: true, ..Demand::default() }
                }
                _ => {}
            },
            Unit::Transfer(step) => {
                if let Ok((_, TransferStep::Freeze(slots))) = read_step(step) {
                    self.slots.extend(slots.iter());
                }
            }
            Unit::Shift(_) => self.needs_all = true,
            _ => {}
        }
    }

    fn add_request(&mut self, database: u32, encoded: &[u8], parsed: &mut Request) {
        let Some(command) = parse_logged(encoded, parsed).filter(|_| database == 0) else { return };
        let args = parsed.args(encoded);
        match needs(command, args) {
            Ok(Needs::Slot(slot)) => self.slots.push(slot),
            Ok(Needs::Slots(slots) | Needs::AtLeast(slots)) => self.slots.extend(slots),
            _ => self.needs_all |= sweeps(&[(command, args)]) && !matches!(command.run, Run::Import),
        }
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::log::mailbox::ReturnAddress;
    use crate::log::proposal::{put_request, two_phase_unit};
    use crate::two_phase::holds::Hold;
    use crate::two_phase::step::Part;

    /// A leader whose pieces are numbered by their tags. Those that have passed stay under way.
    #[derive(Default)]
    struct Leader {
        turnstile: Turnstile,
        holds: Holds,
        passed: Vec<Piece>,
    }

    fn id(number: u64) -> TransactionId {
        TransactionId { life: 1, number }
    }

    fn slots(keys: &str) -> Vec<u16> {
        keys.split(' ').map(|key| slot_of(key.as_bytes())).collect()
    }

    impl Leader {
        fn enter(&mut self, number: u64, unit: &[u8]) {
            let tag =
                Tag { life: 1, number, floor: 0, units: 1, kept: None, is_stamped: false, is_tracked: false };
            let mut units = Vec::new();
            put_tag(&tag, &mut units);
            units.extend_from_slice(unit);
            let piece = Piece::of(ReturnAddress::here().0, vec![PieceStep::Tagged(tag), PieceStep::Logged]);
            assert!(self.turnstile.concerns(&self.holds, &units));
            self.turnstile
                .enter(&self.holds, (piece, units), Instant::now(), |piece, _| self.passed.push(piece));
        }

        fn hold(&mut self, number: u64, keys: &str, waits: bool) {
            let part = Part { slots: slots(keys), ..Part::default() };
            let step =
                TwoPhaseStep::Hold { id: id(number), decider: GroupId(2), waits, wanted: Vec::new(), part };
            self.enter(number, &two_phase_unit(&step));
        }

        fn write(&mut self, number: u64, key: &str) {
            let mut unit = Vec::new();
            put_request(OwnedArgs::from_iter(["incr", key]).encoded(), &mut unit);
            self.enter(number, &unit);
        }

        /// Applies what has passed, and tells its numbers; a minus marks a piece that was cut down to its tag.
        fn apply(&mut self) -> Vec<i64> {
            let each = |piece: Piece| {
                let (_, number) = id_of(&piece).unwrap();
                if let Some(claim) = &piece.claim {
                    let (slots, part) = (claim.slots().to_vec(), Default::default());
                    let hold =
                        Hold { decider: GroupId(2), since: 0, extended: 0, has_lapsed: false, slots, part };
                    self.holds.begin(id(number), hold);
                }
                if piece.steps.len() > 1 { number as i64 } else { -(number as i64) }
            };
            std::mem::take(&mut self.passed).into_iter().map(each).collect()
        }

        fn advance(&mut self, after: Duration) -> Vec<i64> {
            let now = Some(Instant::now() + after);
            self.turnstile
                .advance((&self.holds, &Reserved::default()), now, |piece, _| self.passed.push(piece));
            self.apply()
        }

        fn end(&mut self, number: u64) -> Vec<i64> {
            self.holds.end(id(number));
            self.advance(Duration::ZERO)
        }
    }

    #[test]
    fn a_large_hold_is_not_overtaken_by_small_ones_and_keeps_no_write_waiting_twice() {
        let mut leader = Leader::default();
        leader.hold(1, "a", true);
        leader.hold(2, "a b c", true);
        leader.hold(3, "b", true);
        leader.hold(4, "c", false);
        leader.write(5, "b");
        leader.write(6, "a");
        leader.hold(7, "d", false);
        assert_eq!(leader.apply(), [1, -4, 5, 7]);
        leader.hold(2, "a b c", true);
        assert_eq!(leader.end(1), [6, 2], "a repeat keeps its place, and passes once");
        leader.write(8, "b");
        assert_eq!(leader.end(2), [8, 3]);
        assert!(!leader.turnstile.has_waiters());
    }

    #[test]
    fn those_who_have_waited_too_long_go_on_to_be_refused() {
        let mut leader = Leader::default();
        leader.hold(1, "a", true);
        leader.write(2, "a");
        leader.hold(3, "a", true);
        assert_eq!(leader.advance(SILENCE / 2), [1]);
        assert_eq!(leader.advance(SILENCE), [-3], "its coordinator may have died");
        assert_eq!(leader.advance(PATIENCE), [2]);
    }

    #[test]
    fn the_repeat_of_a_hold_that_is_under_way_does_not_wait_for_that_hold_to_end() {
        let mut leader = Leader::default();
        leader.hold(1, "a", true);
        leader.hold(1, "a", true);
        assert_eq!(leader.apply(), [1]);
        assert_eq!(leader.advance(Duration::ZERO), [1]);
    }
}
