//! Proposes steps of transfers to a shard that this node leads.

use std::time::Duration;

use slotcast_base::id::TransferId;
use slotcast_raft::workers::Workers;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::put_transfer;
use slotcast_shard::migration::transfer::TransferStep;
use tokio::time::timeout;

/// Brings a step into the log of a shard that this node leads, and waits until it is applied.
pub async fn log(
    shard: &Shard,
    id: TransferId,
    step: &TransferStep<'_>,
    limit: Duration,
) -> Result<(), String> {
    submit(&Workers::default(), shard, units_of(id, step), limit).await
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
