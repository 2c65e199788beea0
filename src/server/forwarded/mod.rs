//! The leader's side of [forwarding](slotcast_shard::forwarding): it does the errands of all nodes' standalone clients, its own too.
//!
//! This runs on the Raft thread, so whatever touches keys or copies much goes to a worker. An empty answer means: send it all again.

pub mod limits;
mod questions;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use slotcast_base::id::NodeId;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::forwarding::outcome::Outcome;

use crate::server::Server;
use crate::server::forwarded::limits::{MAX_ANSWER, MAX_JOINED};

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
    let outcomes = match errands.first() {
        Some(Errand::Write(_)) => writes::take(&server, &shard, &message).await,
        _ => questions::answer(&server, (&shard, proposer.group()), (&message, &errands)).await,
    };
    joined(outcomes.unwrap_or_default())
}

/// What does not fit is asked for again, alone.
fn joined(mut outcomes: Vec<Bytes>) -> Bytes {
    if let [alone] = &mut outcomes[..] {
        return if alone.len() > MAX_ANSWER { Outcome::Lost.bytes().into() } else { std::mem::take(alone) };
    }
    let mut all = Vec::new();
    for outcome in outcomes {
        match all.len() + outcome.len() > MAX_JOINED {
            true => all.extend(Outcome::Running.bytes()),
            false => all.extend_from_slice(&outcome),
        }
    }
    all.into()
}
