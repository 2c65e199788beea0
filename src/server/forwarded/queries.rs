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
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::forwarding::span::Span;
use slotcast_shard::forwarding::tag::Tag;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::script::job::Job;
use slotcast_wire::reply::Proto;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;
use crate::server::dispatch::step::Refusal;
use crate::server::forwarded::limits::{MAX_JOINED, patience};
use crate::server::forwarded::readers::in_turn;
use crate::server::forwarded::writes::{as_reply, examine};
use crate::server::script::attendant::{Attendant, bytes_of, has_gone};
use crate::server::wait::pending::UNCERTAIN;

/// The outcome of a query, which is all that `message` holds.
pub async fn answer(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    (message, &Write { tag, proto, .. }): (&Bytes, &Write<'_>),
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
            Ok(job) if server.forwarded_scripts.lock().insert(tag.id()) => {
                let running =
                    spawn_joined(Class::Control, execute(server.clone(), shard.clone(), (tag, proto), job));
                if timeout_at(until, running).await.is_ok() {
                    return collect(shard, tag);
                }
            }
            Err(Refusal::Lasting(error)) => return Some(Outcome::of(0, &bytes_of(&error)).bytes().into()),
            _ => server.scripts.released().await,
        }
    }
    Some(Outcome::Running.bytes().into())
}

/// Its job twice: for a rehearsal, and in case that it has to run aside. Blocking.
fn admit(server: &Arc<Server>, shard: &Arc<Shard>, message: &[u8]) -> Option<Result<[Job; 2], Refusal>> {
    let Some(Errand::Write(write)) = Errand::all_of(message).ok()?.1.pop() else { return None };
    match examine(server, shard, &write, &mut None).map(|(mut steps, _)| steps.pop()) {
        Ok(Some(PieceStep::Script(job))) => {
            let job = Job { for_sender: Some(Arc::default()), ..*job };
            Some(Ok([job.clone(), job]))
        }
        Ok(_) => None,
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
async fn execute(server: Arc<Server>, shard: Arc<Shard>, (tag, proto): (Tag, Proto), [job, again]: [Job; 2]) {
    let forwarded = Some((tag, shard.clone()));
    let attendant =
        Attendant { server: server.clone(), asker: Asker::default(), proto, leads: true, forwarded };
    let (slot, left, is_transaction) = (job.slot, job.for_sender.clone(), job.watched.is_some());
    // Taken before: what is read may be newer, never older.
    let (lineage, first, mut stamp) = (shard.history.lineage(), shard.history.applied(), Vec::new());
    if tag.is_stamped && !is_transaction {
        // As for a relayed script that writes.
        stamp = shard.stamp_of(first, 0);
    }
    // With several shards, the leader of another may know the text.
    let lacks_text = job.databases.is_none() && job.unknown_texts(&shard.keyspace.scripts).next().is_some();
    let rehearsed = match lacks_text {
        true => Some(PieceReply::Aside),
        false => attendant.submit(&shard, vec![PieceStep::Script(Box::new(job))], Vec::new()).await,
    };
    // These are empty unless it has been ended with an error.
    let bytes = match rehearsed {
        Some(PieceReply::Applied { bytes, .. }) => Some(bytes),
        Some(PieceReply::Aside) => attendant.attend_to(again).await.and_then(|((bytes, _), entries)| {
            // One that has looked at no key has no entry, and may have run a function that a new leader has replaced.
            (!entries.is_empty() || shard.is_leased(Instant::now())).then_some(bytes)
        }),
        _ => None,
    };
    // Its condition's entry was not confirmed. It has written nothing, so it can be sent again.
    let bytes = bytes.filter(|bytes| *bytes != bytes_of(&CommandError::text(UNCERTAIN)));
    let has_gone = has_gone(&shard, slot);
    let span = Span { lineage, first, last: shard.history.applied() };
    let encode = move || match (bytes, left.and_then(|left| left.lock().take())) {
        (Some(_), Some(mut answer)) => {
            answer.bytes.splice(..0, stamp);
            if is_transaction {
                span.put(&mut answer.bytes);
            }
            Outcome::Ran { told: answer.told(is_transaction, &answer.sent_tally()), took: answer.took }
                .bytes()
        }
        (Some(error), None) => Outcome::of(0, &error).bytes(),
        (None, _) if has_gone => Outcome::Gone.bytes(),
        (None, _) => Outcome::Again.bytes(),
    };
    // Queries that have waited for one slot end together, and would start a worker each.
    if let Ok(outcome) = spawn_joined(Class::Apply, async move { encode() }).await {
        shard.kept.lock().keep(tag.id(), outcome, shard.stamp.now());
    }
    server.forwarded_scripts.lock().remove(&tag.id());
}
