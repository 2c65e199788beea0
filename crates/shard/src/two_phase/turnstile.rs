//! Where a leader's writes wait for held slots, in their order.
//!
//! A plain write waits only for the holds that are there, since it keeps nobody waiting. A hold also waits for all that has come before
//! it and needs one of its slots. So a large transaction gets its slots among small ones, and cannot keep them from the writes that wait.
//!
//! Nothing but fairness rests on this: apply refuses what meets a hold all the same. It is told the time.
//!
//! A connection has one piece under way in each shard, and a repeat replaces the copy that waits, which bounds the queue.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_command::needs::needs;
use slotcast_command::spec::Run;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::reserved::Reserved;
use slotcast_wire::request::Request;
use tokio::time::Instant;

use crate::forwarding::tag::Tag;
use crate::log::parts::PART_BYTES;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{Unit, Units, is_tagged_two_phase, put_tag};
use crate::log::request::parse_logged;
use crate::log::selection::{Selection, Sorted};
use crate::migration::departure::sweeps;
use crate::migration::transfer::{TransferStep, read_step};
use crate::two_phase::holds::Holds;
use crate::two_phase::slot_bits::SlotBits;
use crate::two_phase::step::TwoPhaseStep;

/// A piece waits for so long, which outlasts the holds of a dead coordinator. Then it goes on to be refused, while its sender still
/// waits for the log's answer.
pub const PATIENCE: Duration = Duration::from_millis(2_500);

/// The slots of the holds and the long writes that have passed, and are not applied yet.
#[derive(Default)]
struct Claims {
    slots: SlotBits,
    count: AtomicUsize,
}

/// Stays with a piece until that is applied or refused.
pub struct Claim {
    among: Arc<Claims>,
    slots: Vec<u16>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.among.slots.remove(&self.slots);
        self.among.count.fetch_sub(1, SeqCst);
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Claim({} slots)", self.slots.len())
    }
}

/// What a piece needs.
#[derive(Default)]
struct Demand {
    slots: Vec<u16>,
    /// No slot may be held: it removes all keys, or moves all deadlines.
    needs_all: bool,
    /// Set for a hold: whether it may wait.
    holds: Option<bool>,
}

struct Waiter {
    piece: Piece,
    units: Vec<u8>,
    demand: Demand,
    since: Instant,
}

impl Waiter {
    /// Whether it keeps others from its slots when it has passed. A write in parts would else be overtaken by each next hold.
    fn claims(&self) -> bool {
        self.demand.holds.is_some() || self.units.len() > PART_BYTES
    }
}

/// The slots that the pieces ahead in the queue wait for.
#[derive(Default)]
struct Awaited {
    slots: Option<SlotBits>,
    is_all: bool,
}

impl Awaited {
    fn add(&mut self, demand: &Demand) {
        self.slots.get_or_insert_default().insert(&demand.slots);
        self.is_all |= demand.needs_all;
    }

    fn meets(&self, demand: &Demand) -> bool {
        self.is_all
            || self.slots.as_ref().is_some_and(|awaited| demand.slots.iter().any(|slot| awaited.has(*slot)))
    }
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    /// By all of them.
    awaited: Awaited,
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
        holds.is_any() || self.claims.count.load(SeqCst) > 0 || is_tagged_two_phase(units)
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
        !self.is_free(holds, &Demand::of(holds, piece, units), &Awaited::default())
    }

    /// Lets a piece `pass`, now or later.
    pub fn enter(
        &self,
        holds: &Holds,
        (piece, units): (Piece, Vec<u8>),
        now: Instant,
        pass: impl FnOnce(Piece, Vec<u8>),
    ) {
        let demand = Demand::of(holds, &piece, &units);
        let waiter = Waiter { piece, units, demand, since: now };
        let mut queue = self.queue.lock();
        if let Some(id) = id_of(&waiter.piece)
            && waiter.demand.is_any()
            && let Some(earlier) = queue.waiters.iter_mut().find(|earlier| id_of(&earlier.piece) == Some(id))
        {
            *earlier = Waiter { since: earlier.since, ..waiter };
        } else if self.is_free(holds, &waiter.demand, &queue.awaited) {
            self.admit(waiter, pass);
        } else if waiter.demand.holds == Some(false) {
            turn_away(waiter, pass);
        } else {
            queue.awaited.add(&waiter.demand);
            queue.waiters.push_back(waiter);
            self.waiting.store(queue.waiters.len(), SeqCst);
        }
    }

    /// Lets those `pass` whose turn has come, or whose patience has ended. Without `now` all pass: the leadership is lost.
    pub fn advance(
        &self,
        (holds, reserved): (&Holds, &Reserved),
        now: Option<Instant>,
        mut pass: impl FnMut(Piece, Vec<u8>),
    ) {
        let mut queue = self.queue.lock();
        // A script that has reserved a slot meanwhile relies on no write coming.
        let is_reserved =
            |demand: &Demand| reserved.is_any() && demand.slots.iter().any(|slot| reserved.has(*slot));
        let may_pass = |waiter: &Waiter, ahead: &Awaited| {
            !is_reserved(&waiter.demand) && self.is_free(holds, &waiter.demand, ahead)
        };
        let mut waiters = VecDeque::new();
        for waiter in std::mem::take(&mut *queue).waiters {
            match !waiter.claims() && may_pass(&waiter, &queue.awaited) {
                true => self.admit(waiter, &mut pass),
                false => waiters.push_back(waiter),
            }
        }
        for waiter in waiters {
            if may_pass(&waiter, &queue.awaited) {
                self.admit(waiter, &mut pass);
            } else if now.is_none_or(|now| now >= waiter.since + PATIENCE) {
                turn_away(waiter, &mut pass);
            } else {
                queue.awaited.add(&waiter.demand);
                queue.waiters.push_back(waiter);
            }
        }
        self.waiting.store(queue.waiters.len(), SeqCst);
    }

    fn is_free(&self, holds: &Holds, demand: &Demand, ahead: &Awaited) -> bool {
        // Claims first: apply begins a hold before it drops the claim.
        let is_taken = |slot: &u16| self.claims.slots.has(*slot) || holds.has(*slot);
        let is_blocked = match demand.needs_all {
            true => self.claims.count.load(SeqCst) > 0 || holds.is_any(),
            false => demand.slots.iter().any(is_taken),
        };
        let would_overtake = demand.holds.is_some() && ahead.meets(demand);
        !is_blocked && !would_overtake
    }

    fn admit(&self, waiter: Waiter, pass: impl FnOnce(Piece, Vec<u8>)) {
        let claims = waiter.claims();
        let Waiter { mut piece, units, demand, .. } = waiter;
        if claims {
            self.claims.count.fetch_add(1, SeqCst);
            self.claims.slots.insert(&demand.slots);
            piece.claim = Some(Box::new(Claim { among: self.claims.clone(), slots: demand.slots }));
        }
        pass(piece, units);
    }
}

/// Only the log can refuse a forwarded piece. A hold is cut down to its tag, or it might take slots that others have waited for.
fn turn_away(waiter: Waiter, pass: impl FnOnce(Piece, Vec<u8>)) {
    let Waiter { mut piece, mut units, demand, .. } = waiter;
    if let (Some(_), Some(&PieceStep::Tagged(tag))) = (demand.holds, piece.steps.first()) {
        let bare = Tag { units: 0, ..tag };
        piece.steps = vec![PieceStep::Tagged(bare)];
        units = Vec::new();
        put_tag(&bare, &mut units);
    }
    pass(piece, units);
}

fn id_of(piece: &Piece) -> Option<(u64, u64)> {
    match piece.steps.first() {
        Some(PieceStep::Tagged(tag)) => Some(tag.id()),
        _ => None,
    }
}

impl Demand {
    fn of(holds: &Holds, piece: &Piece, units: &[u8]) -> Demand {
        let mut demand = Demand::default();
        // A script that has run aside has reserved its slots, and its condition tells whether they are held.
        if piece.condition().is_some() {
            return demand;
        }
        demand.slots.extend(piece.scripts().filter(|job| !job.is_numbered()).filter_map(|job| job.slot));
        let mut units = Units::of(units);
        let mut parsed = Request::default();
        while let Some((_, (_, selection), Ok(unit))) = units.next_whole() {
            demand.add_unit(holds, unit, selection, &mut parsed);
        }
        demand
    }

    fn is_any(&self) -> bool {
        self.needs_all || !self.slots.is_empty()
    }

    fn add_unit(&mut self, holds: &Holds, unit: Unit<'_>, selection: Selection, parsed: &mut Request) {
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
                Ok(TwoPhaseStep::Hold { id, waits, part, .. }) if !holds.is_holder(id) => {
                    self.slots = part.slots;
                    self.holds = Some(waits);
                }
                Ok(TwoPhaseStep::Commit { id, part, .. }) if !holds.is_holder(id) => self.slots = part.slots,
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
