//! The steps of transfers: what both sides agree on, and proposing one to a shard that this node leads.

use std::time::Duration;

use slotcast_base::id::TransferId;
use slotcast_raft::workers::Workers;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::put_transfer;
use slotcast_shard::migration::transfer::TransferStep;
use slotcast_shard::two_phase::holds::Holds;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Bytes brought over in one step, about.
pub const STEP_BYTES: usize = 256 << 10;
/// How long a shard may take to say what has become of a step.
pub const ANSWER: Duration = Duration::from_secs(5);
/// The migration of the transfers that [reopen](super::reopening) a shard. It comes before all others, which are numbered from 1.
pub const REOPENING: u64 = 0;

/// What a taker says to a giver whose log has lost a transfer.
pub const FORGOTTEN: &str =
    "the source shard was recovered from a replica that had missed a part of this migration";
/// Why a migration fails that was asked for just as an import began. Left open, it would hold up backups and the import's other shards.
/// The planner asks again for its own when the import has ended.
pub const IMPORTING: &str = "slots do not move during an import";

/// Brings a step into the log of a shard that this node leads, and waits until it is applied.
pub async fn log(
    shard: &Shard,
    id: TransferId,
    step: &TransferStep<'_>,
    limit: Duration,
) -> Result<(), String> {
    submit(&Workers::default(), shard, units_of(id, step), limit).await
}

/// Waits for `limit` at most until a shard has no record of a transaction; whether it has none. A shard that gave its last slots away
/// would end, and with it what other shards' holds have to ask.
pub async fn settle_transactions(shard: &Shard, settling: &Notify, limit: Duration) -> bool {
    /// Between two requests to collect the records. One collection leaves those that are still being finished.
    const AGAIN: Duration = Duration::from_millis(5);
    let is_settled = |holds: &Holds| holds.inspect(|ledger| ledger.records.is_empty());
    let until = Instant::now() + limit;
    while !is_settled(&shard.holds) && Instant::now() < until {
        settling.notify_one();
        let _ = timeout(AGAIN, shard.holds.until(is_settled)).await;
    }
    is_settled(&shard.holds)
}

/// A step as the log has it.
pub fn units_of(id: TransferId, step: &TransferStep<'_>) -> Vec<u8> {
    let mut units = Vec::new();
    put_transfer(id, step, &mut units);
    units
}

/// `workers` cut a long step into parts.
pub async fn submit(workers: &Workers, shard: &Shard, units: Vec<u8>, limit: Duration) -> Result<(), String> {
    let proposer = shard.proposer().ok_or("its group is not open")?;
    let (reply, answer) = ReturnAddress::here();
    let steps = vec![PieceStep::Logged];
    workers.start(move || proposer.submit(Piece::of(reply, steps), units));
    match timeout(limit, answer).await {
        Ok(Ok(PieceReply::Applied { .. })) => Ok(()),
        Ok(Ok(_)) => Err(format!("{} has another leader", shard.id)),
        Ok(Err(_)) | Err(_) => Err(format!("{} does not say whether it has taken it", shard.id)),
    }
}
