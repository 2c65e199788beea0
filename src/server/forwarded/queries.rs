//! [Queries](Tag::is_query): forwarded scripts and transactions that only read. They run like those of the leader's own clients.
//!
//! One may outlast its call, or have a long reply. So its outcome is kept under its tag, for a repeat to find or to be fetched in parts.

use std::sync::Arc;

use bytes::Bytes;
use slotcast_command::error::CommandError;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, PieceReply};
use slotcast_shard::forwarding::errand::{Errand, Write};
use slotcast_shard::forwarding::outcome::{Basis, NEXT_SCRIPT, Outcome, Told};
use slotcast_shard::forwarding::span::Span;
use slotcast_shard::forwarding::tag::Tag;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_wire::reply::Proto;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;
use crate::server::dispatch::step::Refusal;
use crate::server::forwarded::limits::{MAX_JOINED, patience};
use crate::server::forwarded::readers::in_turn;
use crate::server::forwarded::writes::{as_reply, examine};
use crate::server::script::attendant::{Attendant, Movable, bytes_of};
use crate::server::wait::pending::UNCERTAIN;

/// The outcome of a query, which is all that `message` holds.
pub async fn answer(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    (message, &Write { tag, proto, no_touch, .. }): (&Bytes, &Write<'_>),
) -> Option<Bytes> {
    let until = Instant::now() + patience(message.len());
    while Instant::now() < until {
        let there = (server.clone(), shard.clone(), message.clone());
        let admitted = in_turn((&server.readers, &server.workers), shard, until, move || {
            admit(&there.0, &there.1, &there.2)
        })
        .await;
        // Asked behind the wait, in which an earlier sending may have ended.
        if let Some(outcome) = collect(shard, tag) {
            return Some(outcome);
        }
        let Some(admitted) = admitted else { break };
        match admitted? {
            Ok(jobs) if server.forwarded_scripts.lock().insert(tag.id()) => {
                let running = spawn_joined(
                    Class::Control,
                    execute(server.clone(), shard.clone(), (tag, proto, no_touch), jobs),
                );
                if timeout_at(until, running).await.is_ok() {
                    return collect(shard, tag);
                }
            }
            Err(Refusal::Lasting(error)) => return Some(failure(&bytes_of(&error)).into()),
            _ => server.scripts.released().await,
        }
    }
    Some(Outcome::Running.bytes().into())
}

/// Its jobs as far as they can run now, and the first once more, in case that it has to run aside. Blocking.
fn admit(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    message: &[u8],
) -> Option<Result<(Vec<Job>, Job), Refusal>> {
    let Some(Errand::Write(write)) = Errand::all_of(message).ok()?.1.pop() else { return None };
    match examine(server, shard, &write, &mut None) {
        Ok((steps, _)) => {
            let jobs = Vec::from_iter(steps.into_iter().map_while(|step| match step {
                PieceStep::Script(job) => Some(Job { for_sender: Some(Arc::default()), ..*job }),
                _ => None,
            }));
            let first = jobs.first()?.clone();
            Some(Ok((jobs, first)))
        }
        Err(Refusal::Lasting(error)) => Some(Err(as_reply(&write, error).into())),
        Err(refusal) => Some(Err(refusal)),
    }
}

/// A kept outcome, or where to fetch it. A short one is not kept any longer: a repeat can be executed again.
fn collect(shard: &Shard, tag: Tag) -> Option<Bytes> {
    let mut kept = shard.kept.lock();
    let outcome = kept.find(tag.id())?;
    if outcome.len() > MAX_JOINED {
        return Some(Outcome::Part { length: outcome.len(), offset: 0, bytes: &[] }.bytes().into());
    }
    kept.remove(tag.id());
    Some(outcome)
}

/// Runs it, and keeps its outcome.
async fn execute(
    server: Arc<Server>,
    shard: Arc<Shard>,
    (tag, proto, no_touch): (Tag, Proto, bool),
    (jobs, first): (Vec<Job>, Job),
) {
    let forwarded = Some((tag, shard.clone()));
    let asker = Asker { tracking: tag.is_tracked, no_touch, ..Asker::default() };
    let attendant = Attendant { server: server.clone(), asker, proto, leads: true, forwarded };
    let movable = Movable::of(&first);
    let left = Vec::from_iter(jobs.iter().map(|job| (job.for_sender.clone(), job.watched.is_some())));
    // Taken before: what is read may be newer, never older.
    let (lineage, before, mut stamp) = (shard.history.lineage(), shard.history.applied(), Vec::new());
    if tag.is_stamped && first.watched.is_none() {
        // As for a relayed script that writes.
        stamp = shard.stamp_of(before, 0);
    }
    let has_texts = |job: &Job| !job.may_lack_texts(&shard.keyspace.scripts);
    let steps =
        Vec::from_iter(jobs.into_iter().take_while(has_texts).map(|job| PieceStep::Script(Box::new(job))));
    let rehearsed = match steps.is_empty() {
        true => Some(PieceReply::Aside),
        false => attendant.submit(&shard, steps, Vec::new()).await,
    };
    // These are empty unless it has been ended with an error.
    let bytes = match rehearsed {
        Some(PieceReply::Applied { .. } | PieceReply::Partly(..)) => Some(Vec::new()),
        Some(PieceReply::Aside) => attendant.attend_to(first).await.and_then(|((bytes, _), entries)| {
            // One that has looked at no key has no entry, and may have run a function that a new leader has replaced.
            (!entries.is_empty() || shard.is_leased(Instant::now())).then_some(bytes)
        }),
        _ => None,
    };
    // Its condition's entry was not confirmed. It has written nothing, so it can be sent again.
    let bytes = bytes.filter(|bytes| *bytes != bytes_of(&CommandError::text(UNCERTAIN)));
    let has_gone = movable.has_gone(&shard);
    let span = Span { lineage, first: before, last: shard.history.applied() };
    let mut answers = Vec::from_iter(
        left.into_iter().map_while(|(left, is_transaction)| Some((left?.lock().take()?, is_transaction))),
    );
    let encode = move || match (bytes, &mut answers[..]) {
        (Some(_), answers @ [_, ..]) => {
            let read = Vec::from_iter(answers.iter_mut().map(|(answer, _)| std::mem::take(&mut answer.read)));
            let outcome = ran(answers, stamp, span);
            if !tag.is_tracked {
                return outcome;
            }
            let read = read.iter().map(|keys| keys.iter().map(|key| &**key).collect()).collect();
            Basis { lineage, index: before, read }.around(&outcome)
        }
        (Some(error), []) if !error.is_empty() => failure(&error),
        _ if has_gone => Outcome::Gone.bytes(),
        _ => Outcome::Again.bytes(),
    };
    // Queries that have waited for one slot end together, and would start a worker each.
    if let Ok(outcome) = spawn_joined(Class::Apply, async move { encode() }).await {
        shard.kept.lock().keep(tag.id(), outcome, shard.stamp.now());
    }
    server.forwarded_scripts.lock().remove(&tag.id());
}

/// The outcome of a query whose first job has ended with this error. The others have not run.
fn failure(error: &[u8]) -> Vec<u8> {
    Outcome::Done { index: 0, reached: 1, refused: Vec::new(), told: Told::of(error) }.bytes()
}

/// The outcome of the jobs that have run. Only one that is alone gets the stamp, and the span if it is a transaction.
fn ran(answers: &mut [(Answer, bool)], stamp: Vec<u8>, span: Span) -> Vec<u8> {
    let [(only, is_transaction)] = answers else { return joined(answers) };
    only.bytes.splice(..0, stamp);
    if *is_transaction {
        span.put(&mut only.bytes);
    }
    Outcome::Ran { told: only.told(*is_transaction, &only.sent_tally()), took: only.took }.bytes()
}

/// The outcome of several jobs, each with whether it is a transaction.
fn joined(answers: &[(Answer, bool)]) -> Vec<u8> {
    let tallies = Vec::from_iter(answers.iter().map(|(answer, _)| answer.sent_tally()));
    let bytes = Vec::from_iter(answers.iter().map(|(answer, _)| &answer.bytes[..])).concat();
    let mut all = Told::of(&bytes);
    for ((answer, is_transaction), tally) in answers.iter().zip(&tallies) {
        let told = answer.told(*is_transaction, tally);
        all.transaction = all.transaction.or(told.transaction);
        all.messages.extend(told.messages);
        all.messages.push(NEXT_SCRIPT);
    }
    all.messages.pop();
    Outcome::Ran { told: all, took: answers.iter().map(|(answer, _)| answer.took).sum() }.bytes()
}
