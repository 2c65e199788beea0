//! Brings one step into a shard's log, as a forwarded write, and tells what came of it.

use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::two_phase_unit;
use slotcast_shard::two_phase::step::TwoPhaseStep;
use tokio::sync::oneshot;

/// The replies of a step that has executed.
#[derive(Default)]
pub struct Replies {
    pub bytes: Vec<u8>,
    /// Where each ends.
    pub ends: Vec<usize>,
    /// The step's entry.
    pub index: u64,
    /// How long it has executed, if that was on this node.
    pub took: Duration,
}

impl Replies {
    /// Each reply.
    pub fn each(&self) -> impl Iterator<Item = &[u8]> {
        self.ends.iter().scan(0, |start, end| self.bytes.get(std::mem::replace(start, *end)..*end))
    }

    /// The only one.
    pub fn first(&self) -> &[u8] {
        self.each().next().unwrap_or_default()
    }
}

/// Why a step has no replies. All but the last are certain: it has done nothing, and never will.
pub enum Setback {
    /// A watched key has changed.
    Changed,
    /// The leader or the log has answered with this error.
    Failed(CommandError),
    /// Its slots are held or have gone, the shard has no leader, or its transaction was aborted.
    Refused,
    /// It is a finish, and the hold had ended before.
    Gone,
    /// No answer has come in time.
    Unknown,
}

/// Sends a step on nobody's behalf. It is repeated for a minute, whether or not its outcome is awaited.
pub fn send(
    holder: &Shard,
    step: &TwoPhaseStep<'_>,
) -> impl Future<Output = Result<Replies, Setback>> + use<> {
    let (reply, answer) = ReturnAddress::here();
    holder.outbound.submit(Piece::of(reply, vec![PieceStep::Logged]), two_phase_unit(step));
    outcome(answer)
}

/// What came of a piece of one step.
pub async fn outcome(answer: oneshot::Receiver<PieceReply>) -> Result<Replies, Setback> {
    match answer.await.map_err(|_| Setback::Unknown)? {
        PieceReply::Applied { refused, .. } if !refused.is_empty() => Err(Setback::Refused),
        PieceReply::Applied { bytes, transaction: Some(Some(ends)), index, times, .. } => {
            Ok(Replies { bytes, ends, index, took: times.unwrap_or_default().total })
        }
        PieceReply::Applied { transaction: Some(None), .. } => Err(Setback::Changed),
        PieceReply::Applied { bytes, .. } => match bytes.strip_prefix(b"-") {
            Some(error) => Err(Setback::Failed(CommandError(
                String::from_utf8_lossy(error).trim_end().to_owned().into(),
            ))),
            None => Err(Setback::Gone),
        },
        PieceReply::Partly(..) | PieceReply::Aside | PieceReply::Nothing | PieceReply::NotLeader => {
            Err(Setback::Refused)
        }
    }
}
