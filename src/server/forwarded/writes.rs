//! Forwarded write batches, into the log.
//!
//! Only the log answers them. So even an error of the leader's goes into it, behind the batch's tag: an earlier sending may have
//! counted.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{spawn, spawn_joined};
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::TakenLock;
use slotcast_raft::space::budget::Admission;
use slotcast_session::users::login::Login;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, PieceReply};
use slotcast_shard::forwarding::errand::{Errand, Script, Write};
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::forwarding::tag::Tag;
use slotcast_shard::forwarding::trailing::TrailingReads;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{OUTCOME_TIMEOUT, Piece, PieceStep};
use slotcast_shard::log::proposal::{Unit, Units, put_tag_with_messages};
use slotcast_shard::log::request::{may_allocate, parse_logged};
use slotcast_shard::log::selection::Sorted;
use slotcast_shard::script::job::Job;
use slotcast_shard::script::renewal::ReadsBetween;
use slotcast_shard::two_phase::step::{TwoPhaseStep, part_of};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::request::Request;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::server::Server;
use crate::server::dispatch::admission::disk::may_amplify;
use crate::server::dispatch::remote::{Remote, on_behalf};
use crate::server::dispatch::requester::aborted;
use crate::server::dispatch::scripts::Scripted;
use crate::server::dispatch::scripts::busy::wait_for_script;
use crate::server::dispatch::step::{Obstacle, Position, Refusal};
use crate::server::forwarded::limits::patience;
use crate::server::memory::budget::Charge;
use crate::server::script::attendant::{Attendant, failed};

/// A batch waits here for room for so long. Then its sender is asked, which knows whether its client is still there.
const ROOM_WAIT: Duration = Duration::from_millis(50);

/// How far a batch has come.
enum Taken {
    /// It is answered so.
    Over(Bytes),
    /// It waits for a script.
    Waits,
    /// It waits for memory or disk space.
    LacksRoom,
    /// Its admission needs a lock that is taken.
    Parks(TakenLock),
    /// It is on its way through the log; with what would run it aside, if it begins with a script, and the memory that it may take.
    Submitted(Tag, oneshot::Receiver<PieceReply>, Option<Box<(Attendant, Job)>>, Option<Charge>),
}

/// The outcome of each batch.
pub async fn take(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    message: &Bytes,
    errands: &[Errand<'_>],
) -> Option<Vec<Bytes>> {
    let until = Instant::now() + patience(message.len());
    // A long message is costly to send again.
    let room_until = until - patience(0) + ROOM_WAIT;
    // Measuring takes slots' locks and may search a large document, which must not hold up the bus.
    let measures = server.limits_memory(&server.context.config.live()) && has_allocations(message);
    // A relayed write is admitted only here, and that may lock its slots too.
    let is_relayed =
        errands.iter().any(|errand| matches!(errand, Errand::Write(write) if write.tag.kept.is_some()));
    let mut head = None;
    let taken = loop {
        let (there, shard, bytes) = (server.clone(), shard.clone(), message.clone());
        let submit = move || submit(&there, &shard, &bytes, measures);
        let taken = match message.len() > PART_BYTES {
            true => server.workers.call(submit).await??,
            false if measures => spawn_joined(Class::Client, async move { submit() }).await.ok()??,
            false if is_relayed => spawn_joined(Class::Apply, async move { submit() }).await.ok()??,
            false => submit()?,
        };
        drop(head.take());
        match &taken[..] {
            [Taken::Waits] if Instant::now() < until => server.scripts.released().await,
            [Taken::LacksRoom] if Instant::now() < room_until => server.room_changed().await,
            [Taken::Parks(lock)] if Instant::now() < until => {
                head = timeout_at(until, lock.wait()).await.ok()
            }
            _ => break taken,
        }
    };
    let (until, mut outcomes) = (Instant::now() + patience(message.len()), Vec::with_capacity(taken.len()));
    // A script is waited for only when it holds up no other answer. Its sender repeats it alone.
    let script_until = (taken.len() == 1).then_some(until);
    for taken in taken {
        outcomes.push(match taken {
            Taken::Over(outcome) => outcome,
            Taken::Waits | Taken::Parks(_) => Outcome::Running.bytes().into(),
            Taken::LacksRoom => Outcome::NoRoom.bytes().into(),
            // The end of the hold that it waits for may depend on another answer of this message.
            Taken::Submitted(tag, ..) if script_until.is_none() && waits_for_holds(shard, &tag) => {
                Outcome::Running.bytes().into()
            }
            Taken::Submitted(tag, mut answer, script, _charge) => {
                match (timeout_at(until, &mut answer).await, script) {
                    (Ok(Ok(PieceReply::Aside)), Some(script)) => {
                        match run_aside(server, tag, *script, script_until).await {
                            true => afterwards(shard, &tag),
                            false => Outcome::Running.bytes().into(),
                        }
                    }
                    // An earlier copy is in the entry that is being made.
                    (Ok(Ok(PieceReply::Nothing)), _) if !shard.marks.lock().has(tag.id()) => queued(shard),
                    (Ok(Ok(PieceReply::Applied { .. } | PieceReply::Nothing)), _) => afterwards(shard, &tag),
                    (Err(_), Some(script)) => {
                        spawn(Class::Control, run_aside_later(server.clone(), tag, answer, *script));
                        queued(shard)
                    }
                    (Err(_), None) => queued(shard),
                    _ => Outcome::Again.bytes().into(),
                }
            }
        });
    }
    Some(outcomes)
}

/// Whether a batch whose replies would travel in the answer waits for held slots.
fn waits_for_holds(shard: &Shard, tag: &Tag) -> bool {
    tag.kept.is_some() && shard.proposer().is_some_and(|proposer| proposer.waits_for_holds(tag))
}

fn tells_reasons(shard: &Shard) -> bool {
    shard.proposer().is_some_and(|proposer| proposer.version() >= version::WAIT_REASONS)
}

/// The outcome of a batch that is still on its way through the log.
fn queued(shard: &Shard) -> Bytes {
    if tells_reasons(shard) { Outcome::Queued } else { Outcome::Again }.bytes().into()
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
    let script = spawn_joined(Class::Control, async move {
        attendant.attend_to(job).await;
        server.forwarded_scripts.lock().remove(&tag.id());
    });
    let Some(until) = until else { return false };
    timeout_at(until, script).await.is_ok()
}

/// The proposer has not come to a script within its message's time. Each repeat would wait as long, and so never begin.
async fn run_aside_later(
    server: Arc<Server>,
    tag: Tag,
    answer: oneshot::Receiver<PieceReply>,
    script: (Attendant, Job),
) {
    if let Ok(Ok(PieceReply::Aside)) = timeout(OUTCOME_TIMEOUT, answer).await {
        run_aside(&server, tag, script, None).await;
    }
}

/// Hands a message's batches to the proposer, together.
fn submit(server: &Arc<Server>, shard: &Arc<Shard>, message: &[u8], measures: bool) -> Option<Vec<Taken>> {
    let (proposer, mut pieces) = (shard.proposer()?, Vec::new());
    let is_limited = server.limits_memory(&server.context.config.live());
    if is_limited {
        // That has keys evicted, if they must be.
        on_behalf(server, Login::begin(&server.context.users), |remote| {
            remote.admission.wake_eviction(remote.turn, shard)
        });
    }
    let each = |errand| {
        let Errand::Write(mut write @ Write { tag, proto, .. }) = errand else {
            return Taken::Over(Outcome::Again.bytes().into());
        };
        if let Some(outcome) = known(shard, &tag) {
            return Taken::Over(outcome);
        }
        // A sender with a replica has admitted it, and knows all but what scripts have reserved here, what it will allocate, and
        // the room on the disk.
        let is_plain = write.scripts.is_empty() && !shard.keyspace.reserved.is_any() && tag.kept.is_none();
        let mut charge = None;
        let trailing = TrailingReads::of(&write);
        let reads = ReadsBetween::take(&mut write.units);
        let steps = match reads {
            None => Err(Refusal::Lasting(UNREADABLE)),
            Some(_)
                if is_plain
                    && !(measures && allocates(write.units))
                    && !(is_limited && has_results(write.units))
                    && fits_disk(server, shard, write.units) =>
            {
                Ok(((0..tag.units).map(|_| PieceStep::Logged).collect(), write.units))
            }
            Some(reads) => {
                write.tag.units = reads.first_reserved(shard).unwrap_or(tag.units);
                examine(server, shard, &write, &mut charge)
            }
        };
        let (steps, units) = match steps {
            Ok((steps, units)) => tagged(&write, reads, steps, units),
            Err(Refusal::Lasting(error)) if write.may_fail => failed(tag, Some(&as_reply(&write, error))),
            Err(Refusal::Passing(Obstacle::Lock(taken))) => return Taken::Parks(taken),
            Err(Refusal::Passing(Obstacle::Room)) if tells_reasons(shard) => {
                return Taken::LacksRoom;
            }
            Err(_) => return Taken::Waits,
        };
        let asker = Asker { tracking: write.is_tracked, no_touch: write.no_touch, ..Asker::default() };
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
        pieces.push((Piece { asker, proto, trailing, ..Piece::of(reply, steps) }, units));
        Taken::Submitted(tag, answer, script, charge)
    };
    let taken = Errand::all_of(message).ok()?.1.into_iter().map(each).collect();
    proposer.submit_all(pieces);
    Some(taken)
}

/// The reply to a batch's first step, which is refused with `error`. A transaction gets EXECABORT, as from the node of its client.
pub(super) fn as_reply(write: &Write<'_>, error: CommandError) -> CommandError {
    let is_transaction = match write.scripts.first() {
        Some((0, script)) => script.watched.is_some(),
        _ => matches!(Units::of(write.units).next_whole(), Some((_, _, Ok(Unit::Transaction { .. })))),
    };
    if is_transaction { aborted(&error) } else { error }
}

fn has_allocations(message: &[u8]) -> bool {
    let Ok((_, errands)) = Errand::all_of(message) else { return false };
    errands.into_iter().any(|errand| match errand {
        Errand::Write(mut write) => {
            // A transaction that has a script is not among the units.
            write.scripts.iter().flat_map(|(_, script)| &script.requests).copied().any(may_allocate)
                || ReadsBetween::take(&mut write.units).is_some() && allocates(write.units)
        }
        _ => false,
    })
}

/// Takes room on the disk for units, if there is some and their length says how much.
fn fits_disk(server: &Server, shard: &Shard, units: &[u8]) -> bool {
    server.limited_disk().is_none()
        || !has_request(units, may_amplify)
            && server.take_disk_room(shard, units.len() as u64) == Admission::Granted
}

fn allocates(units: &[u8]) -> bool {
    has_request(units, may_allocate)
}

fn has_request(units: &[u8], matches: fn(&[u8]) -> bool) -> bool {
    Units::of(units).map_while(Result::ok).any(|unit| match unit {
        Unit::Request(request) => matches(request),
        Unit::Transaction { requests, .. } => requests.into_iter().any(matches),
        Unit::TwoPhase(body) => part_of(body).is_some_and(|part| part.all_requests().any(matches)),
        _ => false,
    })
}

/// Steps and their units behind a tag.
fn tagged(
    &Write { tag, messages, .. }: &Write<'_>,
    reads: Option<ReadsBetween<'_>>,
    mut steps: Vec<PieceStep>,
    units: &[u8],
) -> (Vec<PieceStep>, Vec<u8>) {
    let (tag, mut all) =
        (Tag { units: steps.len() as u32, ..tag }, Vec::with_capacity(units.len() + messages.len() + 64));
    put_tag_with_messages(&tag, messages, &mut all);
    all.extend_from_slice(units);
    if reads.is_some_and(ReadsBetween::begin_batch) {
        // This stands for the sender's reads, so that a script behind them does not run aside: they would execute only at its end.
        steps.insert(0, PieceStep::Read(OwnedArgs::default()));
    }
    steps.insert(0, PieceStep::Tagged(tag));
    (steps, all)
}

/// The steps of a batch up to the first that cannot go now, and their units; or what is in the way of the first.
pub(super) fn examine<'w>(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    write: &Write<'w>,
    charge: &mut Option<Charge>,
) -> Result<(Vec<PieceStep>, &'w [u8]), Refusal> {
    let users = &server.context.users;
    let login = match write.scripts.is_empty() {
        true => Login::begin(users),
        false if server.forwarded_scripts.lock().contains(&write.tag.id()) || users.table().is_behind => {
            return Err(Refusal::Passing(Obstacle::Script));
        }
        false => Login::vouched_for(users, write.user).ok_or(Refusal::Lasting(UNKNOWN_USER))?,
    };
    on_behalf(server, login, |remote| {
        let (mut steps, mut units, mut scripts) =
            (Vec::new(), Units::of(write.units), write.scripts.iter().peekable());
        let mut admitted = 0;
        for place in 0..write.tag.units {
            let step = match scripts.next_if(|(at, _)| *at == place) {
                Some((_, script)) => {
                    let databases =
                        script.databases.iter().flat_map(|databases| &databases.requests).copied();
                    let requests = databases.chain(std::iter::repeat(0)).zip(script.requests.iter().copied());
                    check(remote, shard, &Vec::from_iter(requests), write)
                        .and_then(|()| job(remote, shard, script))
                }
                None => match units.next_whole() {
                    Some((_, (_, at), Ok(Unit::Request(request)))) => {
                        check(remote, shard, &[(at.database, request)], write)
                    }
                    Some((_, (_, at), Ok(Unit::Transaction { requests, .. }))) => {
                        Sorted::of(at, &[], &requests)
                            .map_err(|_| Refusal::Lasting(UNREADABLE))
                            .and_then(|sorted| check(remote, shard, &sorted.requests, write))
                    }
                    Some((_, _, Ok(Unit::TwoPhase(body)))) => check_step(remote, shard, body, write),
                    _ => Err(Refusal::Lasting(UNREADABLE)),
                }
                .map(|()| PieceStep::Logged),
            };
            match step {
                Ok(step) => steps.push(step),
                Err(refusal) if steps.is_empty() => return Err(refusal),
                Err(_) => break,
            }
            admitted = write.units.len() - units.rest().len();
        }
        *charge = remote.admission.take_charge(remote.turn);
        Ok((steps, &write.units[..admitted]))
    })
}

/// Admits the part that a step of a transaction across shards brings. The steps without one end holds, and are never refused.
fn check_step(
    remote: &mut Remote<'_>,
    shard: &Arc<Shard>,
    body: &[u8],
    write: &Write<'_>,
) -> Result<(), Refusal> {
    let (id, part) = match TwoPhaseStep::read(body).map_err(|_| Refusal::Lasting(UNREADABLE))? {
        TwoPhaseStep::Hold { id, part, .. } | TwoPhaseStep::Commit { id, part, .. } => (id, part),
        _ => return Ok(()),
    };
    // The requests of a holder were admitted with its hold, and a script may be waiting for it.
    if !shard.holds.is_holder(id) {
        wait_for_script(remote.turn, shard, &Needs::Slots(part.slots.iter().copied().collect()))?;
        return check(
            remote,
            shard,
            &Vec::from_iter(part.requests.iter().map(|request| (0, *request))),
            write,
        );
    }
    let owned = Vec::from_iter(part.results.iter().filter_map(|encoded| {
        let mut request = Request::default();
        Some((parse_logged(encoded, &mut request)?, request, *encoded))
    }));
    let results =
        Vec::from_iter(owned.iter().map(|(command, request, encoded)| (*command, request.args(encoded))));
    remote.admission.admit_results(remote.turn, remote.session, shard, &results, part.may_grow)
}

/// Whether a batch stores what its sender has computed, and so could not admit.
fn has_results(units: &[u8]) -> bool {
    matches!(Units::of(units).next(), Some(Ok(Unit::TwoPhase(body))) if part_of(body).is_some_and(|part| !part.results.is_empty()))
}

const UNKNOWN_USER: CommandError = CommandError::text("NOPERM The shard's leader does not know this user");
const UNREADABLE: CommandError =
    CommandError::text("ERR The shard's leader does not understand this request");

/// Admits requests that execute as one, each in its database. Of those whose sender has a replica, only scripts' reservations,
/// allocations and the disk are left to ask.
fn check(
    remote: &mut Remote<'_>,
    shard: &Arc<Shard>,
    requests: &[(u32, &[u8])],
    write: &Write<'_>,
) -> Result<(), Refusal> {
    let databases = SmallVec::<u32, 4>::from_iter(requests.iter().map(|(database, _)| *database));
    let shard = shard.database(databases.first().copied().unwrap_or(0));
    let parse = |(_, encoded)| {
        let mut request = Request::default();
        Some((parse_logged(encoded, &mut request)?, request, encoded))
    };
    let parsed = Vec::from_iter(requests.iter().copied().filter_map(parse));
    let requests =
        Vec::from_iter(parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))));
    let Remote { turn, session, admission, .. } = remote;
    // An element that is put back has had its room, and may not fail.
    if write.may_fail && write.tag.kept.is_some() {
        return admission.admit(turn, session, shard, &requests, Some(&databases), Position::Further);
    }
    admission.admit_forwarded(turn, session, shard, &requests, &databases, write.may_fail)
}

fn job(remote: &mut Remote<'_>, shard: &Shard, script: &Script<'_>) -> Result<PieceStep, Refusal> {
    let mut parsed = Vec::with_capacity(script.requests.len());
    for encoded in &script.requests {
        let mut request = Request::default();
        parsed.push((
            parse_logged(encoded, &mut request).ok_or(Refusal::Lasting(UNREADABLE))?,
            request,
            *encoded,
        ));
    }
    let requests =
        Vec::from_iter(parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))));
    let scripted =
        Scripted { requests: &requests, watched: script.watched.as_deref(), slot: script.slot, database: 0 };
    let Remote { turn, session, admission, scripts } = remote;
    let memory = admission
        .script_memory(turn, session, shard, &requests)
        .map_err(|_| Refusal::Passing(Obstacle::Room))?;
    Ok(PieceStep::Script(Box::new(Job {
        databases: script.databases.clone(),
        ..scripts.job(turn, session, scripted, memory)
    })))
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_wire::reply::Proto;

    use super::*;

    #[test]
    fn allocations_are_found_in_a_transaction_that_has_a_script() {
        for (request, expected) in [("JSON.SET k $[*] 1", true), ("SET k 1", false)] {
            let requests = ["EVAL return 0", request].map(|text| OwnedArgs::from_iter(text.split(' ')));
            let requests = requests.iter().map(OwnedArgs::encoded).collect();
            let write = Write {
                tag: Tag {
                    life: 1,
                    number: 1,
                    floor: 0,
                    units: 1,
                    kept: None,
                    is_stamped: false,
                    is_tracked: false,
                },
                proto: Proto::Resp2,
                is_tracked: false,
                no_touch: false,
                may_fail: false,
                user: b"",
                units: b"",
                messages: b"",
                reads: Vec::new(),
                scripts: vec![(
                    0,
                    Script { requests, watched: Some(Vec::new()), slot: None, databases: None },
                )],
            };
            assert_eq!(has_allocations(&Errand::Write(write).bytes(GroupId(1))), expected, "{request}");
        }
    }
}
