//! Workers for other nodes' reads: a few for each shard, or a crowd of slow reads would take the processor from the heartbeats.
//!
//! They share no queue with this node's own clients, which can wait for longer than a call lasts.

use slotcast_shard::Shard;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;

/// The result of blocking work; `None`: it has not had its turn by `until`, and its sender is to ask again.
pub async fn in_turn<R: Send + 'static>(
    server: &Server,
    shard: &Shard,
    until: Instant,
    work: impl FnOnce() -> R + Send + 'static,
) -> Option<R> {
    let turn = timeout_at(until, shard.remote_readers.clone().acquire_owned()).await.ok()?;
    // The work goes on if its call is dropped.
    let work = move || {
        let _turn = turn;
        work()
    };
    server.workers.call(work).await
}
