//! Which requests of the standalone port span the slots of database 0's shards, and their routing and admission as one
//! [plan](crate::server::two_phase::plan).

use std::ops::Range;
use std::sync::Arc;

use slotcast_base::version;
use slotcast_command::keys::databases::Side;
use slotcast_command::needs::{needs, only_key};
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::{Queued, Watched};
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::admission::Admission;
use crate::server::dispatch::queued::on_keys;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::routing::standalone::{cross_slot, database_of_all};
use crate::server::dispatch::scripts::Scripted;
use crate::server::dispatch::step::{Obstacle, Position, Refusal, Spanning};
use crate::server::dispatch::turn::Turn;
use crate::server::two_phase::gathering::gathered_keys;
use crate::server::two_phase::plan::{Planner, measure};

/// Consecutive requests and transactions of a connection that execute as one across slots.
pub struct Joint {
    pub spanning: Spanning,
    pub joiners: Vec<Joiner>,
}

/// One of them.
pub struct Joiner {
    /// Its place in the connection's input.
    pub bytes: Range<usize>,
    /// Whether it would execute across slots by itself too.
    pub spans: bool,
    /// Its row, or that of EXEC.
    pub entry: &'static Entry,
    /// Its data requests.
    pub queued: Queued,
    pub is_transaction: bool,
    /// As [`Block::multi`](crate::server::dispatch::run::Block::multi).
    pub multi: Option<&'static Entry>,
}

impl Joiner {
    /// How many of these span slots.
    pub fn count_spanning(joiners: &[Joiner]) -> usize {
        joiners.iter().filter(|joiner| joiner.spans).count()
    }

    /// Its data requests.
    pub fn resolved(&self) -> impl Iterator<Item = Resolved<'_>> {
        on_keys(&self.queued).map(|(entry, args)| (entry.command, args.as_args()))
    }
}

/// Whether this client's requests can span shards now.
fn is_offered(turn: &Turn<'_>) -> bool {
    turn.is_standalone() && turn.is_divided() && turn.rules() >= version::TWO_PHASE_COMMIT
}

/// A slot of a request in `database`, if that has several and is executed across them.
pub fn spanned_slot(
    turn: &Turn<'_>,
    session: &Session,
    database: u32,
    command: &Command,
    args: Args<'_>,
) -> Option<u16> {
    if only_key(command).is_some() || database > 0 || !is_offered(turn) || !command.may_span_shards() {
        return None;
    }
    let Ok(Needs::Slots(slots)) = needs(command, args) else { return None };
    let is_possible = Side::of(0, command, args, turn.databases()) == Side::Zero
        && !turn.is_too_new(session, command, args);
    slots.first().copied().filter(|_| is_possible)
}

/// Whether a transaction has keys in several slots of database 0, and nothing that needs one shard.
pub fn spans_slots(turn: &Turn<'_>, session: &Session, queued: &Queued, data: &[Resolved<'_>]) -> bool {
    if !is_offered(turn) || data.iter().any(|(command, _)| command.runs_scripts()) {
        return false;
    }
    let mut first = None;
    let mut is_further = |slot: u16| *first.get_or_insert(slot) != slot;
    let spans = queued.watched.iter().any(|watched| is_further(slot_of(&watched.key)))
        || data.iter().any(|(command, args)| match needs(command, *args) {
            Ok(Needs::Slot(slot)) => is_further(slot),
            needs => matches!(needs, Ok(Needs::Slots(_))),
        });
    spans && matches!(database_of_all(turn, session, queued, data), Ok(0))
}

/// As [`Obstacle::hold_of`], for requests that read as one on this node.
pub fn wait_for_holds(shard: &Arc<Shard>, scripted: Scripted<'_>) -> Result<(), Obstacle> {
    if !shard.holds.is_any() {
        return Ok(());
    }
    let watched = scripted.watched.unwrap_or_default().iter().map(|(key, _)| Needs::Slot(slot_of(key)));
    let named = scripted.requests.iter().filter_map(|(command, args)| needs(command, *args).ok());
    watched.chain(named).try_for_each(|needs| Obstacle::hold_of(shard, &needs))
}

/// Routes and admits requests that execute as one across slots.
pub fn plan_spanning<'a>(
    turn: &Turn<'a>,
    session: &mut Session,
    (router, admission): (&mut Router<'a>, &mut Admission),
    requests: &[Resolved<'_>],
    watched: &[Watched],
) -> Result<Spanning, Refusal> {
    // They may have been queued while one shard had all keys.
    for &(command, args) in requests {
        if spanned_slot(turn, session, 0, command, args).is_none() {
            router.target_in(turn, session, 0, (command, args), None)?;
        }
    }
    let bytes = measure(requests, watched)?;
    let gathered_keys = gathered_keys(requests).ok_or_else(|| cross_slot(turn, session))?;
    let holder_of = |slot| router.shard_for_write(turn, session, 0, slot).map(Arc::<Shard>::clone);
    let planner = Planner::new(holder_of, gathered_keys, session.tracking.remembers());
    let (plan, layout) = planner.plan(requests, watched, bytes)?;
    let gathered = Vec::from_iter(plan.gathered.iter().map(|(command, args)| (*command, args.as_args())));
    for (nth, share) in plan.shares.iter().enumerate() {
        let mut requests = share.resolved();
        // Their results are admitted by each shard's leader, once they are known.
        if nth + 1 == plan.shares.len() {
            requests.extend(&gathered);
        }
        admission.admit(turn, session, &share.holder, &requests, None, Position::First)?;
    }
    drop(gathered);
    Ok(Spanning { plan: Arc::new(plan), layout, _charge: admission.take_charge(turn) })
}
