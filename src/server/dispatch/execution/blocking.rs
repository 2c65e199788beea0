//! The start of a blocking command, such as BLPOP or XREAD BLOCK: it takes a [`Place`] in the queues of its keys.

use std::sync::{Arc, LazyLock};

use slotcast_base::version;
use slotcast_command::blocking::awaited::{Awaited, longest_wait, with_last_ids};
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::spec::{Command, Run};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_session::Session;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::blocking::waiters::Waiter;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::server::asker;
use crate::server::dispatch::piece::parse_first;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::wait::place::Place;

/// Requests behind a pop among which another one is looked for.
const CLOSE_BEHIND: usize = 16;

/// Whether a blocking pop is among the first requests of `input`.
pub fn has_pop(mut input: &[u8]) -> bool {
    let is_pop = |args: Args<'_>| {
        entry_of(args).is_ok_and(|entry| entry.command.flags.has(Flags::BLOCKING.or(Flags::WRITE)))
    };
    for _ in 0..CLOSE_BEHIND {
        match parse_first(input, |args, length| (is_pop(args), length)) {
            Some((false, length)) => input = &input[length..],
            found => return found.is_some(),
        }
    }
    false
}

/// Whether a pop is likely to find its element, and can be tried together with the requests behind it.
pub fn begins_run(
    turn: &Turn<'_>,
    session: &Session,
    shard: &Shard,
    (command, args): Resolved<'_>,
    needs: &Needs,
) -> bool {
    let Ok(Some(awaited)) = Awaited::by(command, args) else { return false };
    command.is_write()
        && turn.rules() >= version::MIXED_BATCHES
        && !session.stamped
        && longest_wait(args).is_ok()
        && (shard.outbound.is_relayed || finds(&awaited, &shard.lock(needs, shard.stamp.now())))
}

fn finds(awaited: &Awaited, locked: &Locked<'_>) -> bool {
    awaited.keys.iter().any(|key| awaited.finds(locked, key))
}

/// Takes a place in the queues of a request's keys. Returns `None` for a request that does not wait.
pub fn queue_up(
    turn: &Turn<'_>,
    session: &Session,
    router: &mut Router<'_>,
    shard: &Arc<Shard>,
    request: Resolved<'_>,
    needs: &Needs,
) -> Result<Option<Place>, Refusal> {
    let (command, args) = request;
    // A request with `$` among its ids does not parse yet, and may have to wait too.
    if turn.is_standalone() && !matches!(Awaited::by(command, args), Ok(None)) {
        if let Some(stand_in) = stand_in_for(turn, shard, command) {
            return Ok(place_at_leader(session, stand_in, command, args, needs)?);
        }
        router.require_current(turn, session, shard)?;
    }
    // A pop waits in the log's queue instead.
    if !command.is_write() {
        Obstacle::hold_of(shard, needs).map_err(Refusal::Passing)?;
    }
    let fixed = with_last_ids(command, args, &shard.lock(needs, shard.stamp.now()));
    if router.leases().is_revoked(turn, shard) {
        return Err(Refusal::Passing(Obstacle::Lease(shard.clone())));
    }
    let args = fixed.as_ref().map_or(args, |fixed| fixed.as_args());
    let Some(awaited) = Awaited::by(command, args)? else { return Ok(None) };
    let place = new_place(session, shard, command, args, awaited, needs)?;
    shard.join(&place.waiter)?;
    Ok(Some(place))
}

/// The stand-in, if a request has to wait at its shard's leader: there is no replica here, or it competes with other nodes' clients.
fn stand_in_for(turn: &Turn<'_>, shard: &Arc<Shard>, command: &Command) -> Option<Arc<Shard>> {
    if shard.outbound.is_relayed {
        return Some(shard.clone());
    }
    let view = turn.view.as_ref()?;
    let competes =
        command.is_write() && view.topology.version >= version::SHARED_WAIT_QUEUES && !view.serves(shard.id);
    let stand_ins = turn.server.stand_ins.load();
    Some(stand_ins.get(&shard.id).filter(|_| competes)?.database(shard.keyspace.number).clone())
}

fn place_at_leader(
    session: &Session,
    stand_in: Arc<Shard>,
    command: &'static Command,
    args: Args<'_>,
    needs: &Needs,
) -> Result<Option<Place>, CommandError> {
    // This only checks the arguments. The leader decides what each `$` stands for.
    let fixed = with_last_ids(command, args, &stand_in.lock(needs, 0));
    let Some(awaited) = Awaited::by(command, fixed.as_ref().map_or(args, |fixed| fixed.as_args()))? else {
        return Ok(None);
    };
    let mut place = new_place(session, &stand_in, command, args, awaited, needs)?;
    place.take_ticket(stand_in, place.request());
    Ok(Some(place))
}

/// A place that has not joined any queue yet.
fn new_place(
    session: &Session,
    shard: &Arc<Shard>,
    command: &'static Command,
    args: Args<'_>,
    awaited: Awaited,
    needs: &Needs,
) -> Result<Place, CommandError> {
    check_arguments(command, args, needs)?;
    let timeout = longest_wait(args)?;
    let (waiter, asks) = Waiter::new((command, args), awaited, asker(session), session.proto);
    Ok(Place {
        shard: shard.clone(),
        waiter,
        asks,
        ticket: None,
        answer: None,
        timeout,
        has_waited: false,
        has_let_pushes_pass: false,
        is_overtaken: false,
        must_look: false,
        end: None,
    })
}

/// Checks a request's arguments by executing it on an empty keyspace.
fn check_arguments(command: &Command, args: Args<'_>, needs: &Needs) -> Result<(), CommandError> {
    static EMPTY: LazyLock<Keyspace> = LazyLock::new(Keyspace::new);
    let mut locked = Locked::new(&EMPTY, needs, 0, 0, &Nobody);
    let mut nowhere = Vec::new();
    let reply = &mut Reply::new(&mut nowhere, Proto::Resp2);
    match command.run {
        Run::Read(run) => run(&locked, args, reply),
        // Where there are no keys there is no group; its words are parsed already.
        Run::Write(run) if command.group != "stream" => run(&mut locked, args, reply),
        _ => Ok(()),
    }
}
