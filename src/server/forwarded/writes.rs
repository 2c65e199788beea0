//! Forwarded write batches, into the log.
//!
//! Only the log answers them. So even an error of the leader's goes into it, behind the batch's tag: an earlier sending may have
//! counted.

use std::sync::Arc;

use bytes::Bytes;
use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::users::login::Login;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, PieceReply};
use slotcast_shard::forwarding::errand::{Errand, Script, Write};
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::forwarding::tag::Tag;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::{Unit, Units, put_tag};
use slotcast_shard::script::job::Job;
use slotcast_shard::unit::parse_logged;
use slotcast_topology::PortKind;
use slotcast_wire::request::Request;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::scripts::Scripted;
use crate::server::forwarded::limits::patience;
use crate::server::memory::room::Shortage;
use crate::server::push::outbox::Outbox;
use crate::server::script::attendant::{Attendant, failed};

/// How far a batch has come.
enum Taken {
    /// It is answered so.
    Over(Bytes),
    /// It waits for a script, or for room.
    Waits,
    /// It is on its way through the log; with what would run it aside, if it begins with a script.
    Submitted(Tag, oneshot::Receiver<PieceReply>, Option<Box<(Attendant, Job)>>),
}

/// Why a step cannot go into the log.
enum Obstacle {
    Passing,
    Lasting(CommandError),
}

/// The outcome of each batch.
pub async fn take(server: &Arc<Server>, shard: &Arc<Shard>, message: &Bytes) -> Option<Vec<Bytes>> {
    let until = Instant::now() + patience(message.len());
    let taken = loop {
        let (there, shard, bytes) = (server.clone(), shard.clone(), message.clone());
        let submit = move || submit(&there, &shard, &bytes);
        let taken = if message.len() > PART_BYTES { server.workers.call(submit).await?? } else { submit()? };
        if !matches!(taken[..], [Taken::Waits]) || Instant::now() >= until {
            break taken;
        }
        server.scripts.released().await;
    };
    let (until, mut outcomes) = (Instant::now() + patience(message.len()), Vec::with_capacity(taken.len()));
    // A script is waited for only when it holds up no other answer. Its sender repeats it alone.
    let script_until = (taken.len() == 1).then_some(until);
    for taken in taken {
        outcomes.push(match taken {
            Taken::Over(outcome) => outcome,
            Taken::Waits => Outcome::Running.bytes().into(),
            Taken::Submitted(tag, answer, script) => match (timeout_at(until, answer).await, script) {
                (Ok(Ok(PieceReply::Aside)), Some(script)) => {
                    match run_aside(server, tag, *script, script_until).await {
                        true => afterwards(shard, &tag),
                        false => Outcome::Running.bytes().into(),
                    }
                }
                (Ok(Ok(PieceReply::Applied { .. } | PieceReply::Nothing)), _) => afterwards(shard, &tag),
                _ => Outcome::Again.bytes().into(),
            },
        });
    }
    Some(outcomes)
}

/// The outcome of a tag that has been executed.
fn known(shard: &Shard, tag: &Tag) -> Option<Bytes> {
    match tag.kept {
        Some(_) => shard.kept.lock().find(tag.id()),
        None => (!shard.marks.lock().would_admit(tag)).then(|| Outcome::Logged.bytes().into()),
    }
}

/// The outcome of a tag for which nothing is under way any more.
fn afterwards(shard: &Shard, tag: &Tag) -> Bytes {
    known(shard, tag).unwrap_or_else(|| {
        let is_lost = tag.kept.is_some() && shard.marks.lock().has(tag.id());
        if is_lost { Outcome::Lost } else { Outcome::Again }.bytes().into()
    })
}

/// Whether it has ended by `until`. It may end with nothing in the log, as while the leadership is handed over. That must not pass for
/// running: its sender would repeat it without a pause, and never give it up.
async fn run_aside(
    server: &Arc<Server>,
    tag: Tag,
    (attendant, job): (Attendant, Job),
    until: Option<Instant>,
) -> bool {
    if !server.forwarded_scripts.lock().insert(tag.id()) {
        return false;
    }
    let server = server.clone();
    let script = tokio::spawn(async move {
        attendant.attend_to(job).await;
        server.forwarded_scripts.lock().remove(&tag.id());
    });
    let Some(until) = until else { return false };
    timeout_at(until, script).await.is_ok()
}

/// Hands a message's batches to the proposer, together.
fn submit(server: &Arc<Server>, shard: &Arc<Shard>, message: &[u8]) -> Option<Vec<Taken>> {
    let (proposer, mut pieces) = (shard.proposer()?, Vec::new());
    let is_limited = server.limits_memory(&server.context.config.live());
    if is_limited {
        // That has keys evicted, if they must be.
        on_behalf(server, Login::begin(&server.context.users), |dispatch| _ = dispatch.room(shard));
    }
    let each = |errand| {
        let Errand::Write(write @ Write { tag, proto, .. }) = errand else {
            return Taken::Over(Outcome::Again.bytes().into());
        };
        if let Some(outcome) = known(shard, &tag) {
            return Taken::Over(outcome);
        }
        let is_plain = write.scripts.is_empty()
            && !shard.keyspace.reserved.is_any()
            && !(is_limited && tag.kept.is_some());
        let steps = match is_plain {
            true => Ok(((0..tag.units).map(|_| PieceStep::Logged).collect(), write.units)),
            false => examine(server, shard, &write),
        };
        let (steps, units) = match steps {
            Ok((steps, units)) => tagged(tag, steps, units),
            Err(Obstacle::Lasting(error)) if write.may_fail => failed(tag, Some(&error)),
            Err(_) => return Taken::Waits,
        };
        let asker = Asker { tracking: write.is_tracked, ..Asker::default() };
        let attendant = || Attendant {
            server: server.clone(),
            asker,
            proto,
            leads: true,
            forwarded: Some((tag, shard.clone())),
        };
        let script = if let Some(PieceStep::Script(job)) = steps.get(1) {
            Some(Box::new((attendant(), (**job).clone())))
        } else {
            None
        };
        let (reply, answer) = ReturnAddress::here();
        pieces.push((Piece { asker, proto, ..Piece::of(reply, steps) }, units));
        Taken::Submitted(tag, answer, script)
    };
    let taken = Errand::all_of(message).ok()?.1.into_iter().map(each).collect();
    proposer.submit_all(pieces);
    Some(taken)
}

/// Steps and their units behind a tag.
fn tagged(tag: Tag, mut steps: Vec<PieceStep>, units: &[u8]) -> (Vec<PieceStep>, Vec<u8>) {
    let (tag, mut all) = (Tag { units: steps.len() as u32, ..tag }, Vec::with_capacity(units.len() + 64));
    put_tag(&tag, &mut all);
    all.extend_from_slice(units);
    steps.insert(0, PieceStep::Tagged(tag));
    (steps, all)
}

/// Runs `f` with a dispatcher for a user of another node.
fn on_behalf<R>(server: &Arc<Server>, login: Login, f: impl FnOnce(&mut Dispatch<'_>) -> R) -> R {
    let client = server.context.clients.remote(server.context.clock.now());
    let (outbox, shards, mut out) = (Arc::new(Outbox::new(client.clone())), server.shards.load(), Vec::new());
    let mut session = Session::logged_in(client, PortKind { standalone: true, ..PortKind::default() }, login);
    f(&mut Dispatch::new(server, &mut session, &outbox, &mut out, (&shards, None), Default::default()))
}

/// The steps of a batch up to the first that cannot go now, and their units; or what is in the way of the first.
fn examine<'w>(
    server: &Arc<Server>,
    shard: &Shard,
    write: &Write<'w>,
) -> Result<(Vec<PieceStep>, &'w [u8]), Obstacle> {
    let users = &server.context.users;
    let login = match write.scripts.is_empty() {
        true => Login::begin(users),
        false if server.forwarded_scripts.lock().contains(&write.tag.id()) || users.table().is_behind => {
            return Err(Obstacle::Passing);
        }
        false => Login::vouched_for(users, write.user).ok_or(Obstacle::Lasting(UNKNOWN_USER))?,
    };
    on_behalf(server, login, |dispatch| {
        let (mut steps, mut units, mut scripts) =
            (Vec::new(), Units::of(write.units), write.scripts.iter().peekable());
        for place in 0..write.tag.units {
            let before = write.units.len() - units.rest().len();
            let step = match (scripts.next_if(|(at, _)| *at == place), write.tag.kept.is_some()) {
                (Some((_, script)), _) => check(dispatch, shard, &script.requests, false)
                    .and_then(|()| job(dispatch, shard, script)),
                (None, is_relayed) => match units.next_whole().map(|(.., unit)| unit) {
                    Some(Ok(Unit::Request(request))) => check(dispatch, shard, &[request], is_relayed),
                    Some(Ok(Unit::Transaction { requests, .. })) => {
                        check(dispatch, shard, &requests, is_relayed)
                    }
                    _ => Err(Obstacle::Lasting(UNREADABLE)),
                }
                .map(|()| PieceStep::Logged),
            };
            match step {
                Ok(step) => steps.push(step),
                Err(obstacle) if steps.is_empty() => return Err(obstacle),
                Err(_) => return Ok((steps, &write.units[..before])),
            }
        }
        Ok((steps, write.units))
    })
}

const UNKNOWN_USER: CommandError = CommandError::text("NOPERM The shard's leader does not know this user");
const UNREADABLE: CommandError =
    CommandError::text("ERR The shard's leader does not understand this request");

/// Whether a script that runs for long has the keys of requests. A sender without a replica knows nothing of memory either.
fn check(
    dispatch: &Dispatch<'_>,
    shard: &Shard,
    requests: &[&[u8]],
    asks_for_room: bool,
) -> Result<(), Obstacle> {
    let mut request = Request::default();
    for encoded in requests {
        let Some(command) = parse_logged(encoded, &mut request) else { continue };
        if let Some(slot) =
            needs(command, request.args(encoded)).ok().and_then(|needs| reserved(shard, &needs.closed()))
        {
            return Err(dispatch.busy(shard, slot).map_or(Obstacle::Passing, Obstacle::Lasting));
        }
        match asks_for_room && command.flags.has(Flags::DENYOOM) && dispatch.room(shard).is_err() {
            true if dispatch.room(shard) == Err(Shortage::Lasting) => {
                return Err(Obstacle::Lasting(CommandError::OUT_OF_MEMORY));
            }
            true => return Err(Obstacle::Passing),
            false => {}
        }
    }
    Ok(())
}

fn reserved(shard: &Shard, needs: &Needs) -> Option<u16> {
    match needs {
        Needs::Slot(slot) => std::slice::from_ref(slot),
        Needs::Slots(slots) => slots,
        _ => &[],
    }
    .iter()
    .copied()
    .find(|slot| shard.keyspace.reserved.has(*slot))
}

fn job(dispatch: &mut Dispatch<'_>, shard: &Shard, script: &Script<'_>) -> Result<PieceStep, Obstacle> {
    let mut parsed = Vec::with_capacity(script.requests.len());
    for encoded in &script.requests {
        let mut request = Request::default();
        parsed.push((
            parse_logged(encoded, &mut request).ok_or(Obstacle::Lasting(UNREADABLE))?,
            request,
            *encoded,
        ));
    }
    let requests =
        Vec::from_iter(parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))));
    let scripted = Scripted { requests: &requests, watched: script.watched.as_deref(), slot: script.slot };
    let memory = dispatch.memory_for(shard, scripted).map_err(|_| Obstacle::Passing)?;
    Ok(PieceStep::Script(Box::new(Job {
        databases: script.databases.clone(),
        ..dispatch.job(scripted, memory)
    })))
}
