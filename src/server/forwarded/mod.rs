//! The leader's side of [forwarding](slotcast_shard::forwarding): it does the errands of all nodes' standalone clients, its own too.
//!
//! This runs in the bus's tasks, which also carry the heartbeats, so whatever touches keys or copies much goes to a worker. An empty answer means: send it all again.

mod fills;
pub mod limits;
mod queries;
mod questions;
mod queues;
pub mod readers;
pub mod watches;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::forwarding::fetching::PART_BYTES;
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::forwarding::tag::QUESTIONS;
use tokio::time::Instant;

use crate::server::Server;
use crate::server::forwarded::limits::{MAX_ANSWER, MAX_JOINED, SHORT_OUTCOME};

/// The answer to a message.
pub async fn serve(server: Arc<Server>, from: NodeId, message: Bytes) -> Bytes {
    let Ok((id, errands)) = Errand::all_of(&message) else {
        tracing::error!("another node's forwarded requests don't decode: nodes of different versions?");
        return Bytes::new();
    };
    let Some(shard) = server.shards.load().get(&id).cloned().filter(|_| server.context.leads(id)) else {
        return Bytes::new();
    };
    let Some(proposer) = shard.proposer() else { return Bytes::new() };
    proposer.group().hurry(from);
    let reads_here = |errand: &Errand<'_>| match errand {
        Errand::Write(write) => write.tag.is_query() || !write.reads.is_empty(),
        errand => matches!(errand, Errand::Read { .. }),
    };
    if errands.iter().any(reads_here) {
        server.publisher.note_relayed_read(from, Instant::now());
    }
    let outcomes = match errands.first() {
        Some(Errand::Write(write)) if write.tag.is_query() => {
            let outcome = queries::answer(&server, &shard, (&message, write)).await;
            server.publisher.await_copies(from).await;
            return outcome.unwrap_or_default();
        }
        Some(Errand::Write(_)) => writes::take(&server, &shard, &message, &errands).await,
        Some(Errand::Fetch(id, offset)) => return part(&shard, *id, *offset).into(),
        _ => questions::answer(&server, (&shard, proposer.group()), (&message, &errands)).await,
    };
    // A node without a replica must have the messages before it sees the writes behind them.
    server.publisher.await_copies(from).await;
    let has_parts = server.context.view().is_some_and(|view| view.topology.version >= version::OUTCOME_PARTS);
    joined(&shard, &errands, outcomes.unwrap_or_default(), has_parts)
}

/// What does not fit is fetched in parts if it is kept here, and otherwise asked for again, alone.
fn joined(shard: &Shard, errands: &[Errand<'_>], outcomes: Vec<Bytes>, has_parts: bool) -> Bytes {
    let (mut all, is_alone) = (Vec::new(), outcomes.len() == 1);
    for (errand, outcome) in errands.iter().zip(outcomes) {
        let kept =
            if let Errand::Write(write) = errand { write.tag.kept.map(|_| write.tag.id()) } else { None };
        let is_fetchable = has_parts && kept.is_some();
        let room = if is_alone && !is_fetchable { MAX_ANSWER } else { MAX_JOINED.saturating_sub(all.len()) };
        if outcome.len() > room.max(SHORT_OUTCOME) {
            let instead = match (is_fetchable, is_alone) {
                (true, _) => Outcome::Part { length: outcome.len(), offset: 0, bytes: &[] },
                (false, true) => Outcome::Lost,
                (false, false) => Outcome::Running,
            };
            all.extend(instead.bytes());
            continue;
        }
        if let Some(id) = kept.filter(|_| outcome.len() > SHORT_OUTCOME) {
            shard.kept.lock().note_sent(id);
        }
        if is_alone {
            return outcome;
        }
        all.extend_from_slice(&outcome);
    }
    all.into()
}

/// The next part of a kept outcome.
fn part(shard: &Shard, id: (u64, u64), offset: usize) -> Vec<u8> {
    let Some(outcome) = shard.kept.lock().fetch(id, shard.stamp.now()) else { return Outcome::Lost.bytes() };
    let rest = outcome.get(offset..).unwrap_or_default();
    match rest.len() <= PART_BYTES {
        // No later tag would release a query's, and a repeat can be executed again.
        true if id.1 >= QUESTIONS => shard.kept.lock().remove(id),
        true => shard.kept.lock().note_sent(id),
        false => {}
    }
    Outcome::Part { length: outcome.len(), offset, bytes: &rest[..rest.len().min(PART_BYTES)] }.bytes()
}
