//! The way of [early fills](crate::fills) and their fences into the log.
//!
//! Fills stand at the front of the next entry, so every write that follows their acknowledgement is behind them.

use std::sync::Arc;

use parking_lot::MutexGuard;
use slotcast_base::log_clock::LogTime;
use slotcast_base::version;
use tokio::time::Instant;

use crate::fills::backlog::{Added, BatchId};
use crate::fills::pending_writes::PendingWrites;
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{self, Unit};
use crate::log::proposer::{ENTRY_BYTES, ENTRY_UNITS, Proposer, Queue, Rehearse, append, fitting};

impl Proposer {
    pub(crate) fn pending_writes(&self) -> &PendingWrites {
        &self.pending_writes
    }

    /// To be called as soon as the node has `fill-ack leader`, also on a follower, and then a few times a second. So a new leader proposes
    /// its [fence](crate::fills::fence) although nobody writes, and not between some later WATCH and its EXEC.
    pub fn expect_fills(&self) {
        self.queue.lock().fence.is_wanted = true;
        self.news.notify_one();
    }

    /// Gives the queue back unless its writes could get in front of a fence that is needed, or may yet be. Then something is under way.
    pub(super) fn behind_fences<'q>(
        self: &Arc<Self>,
        mut queue: MutexGuard<'q, Queue>,
        now: Instant,
    ) -> Option<MutexGuard<'q, Queue>> {
        // A fence would begin a new history, although the present one may yet be proven to go on.
        let is_early = self.history.outdated().is_some() && queue.waiting.is_empty() && queue.long.is_empty();
        let Some((term, is_ready)) = self.group.led_term().filter(|_| self.has_fences() && !is_early) else {
            return Some(queue);
        };
        let is_due = queue.due(now).is_some_and(|due| due <= now);
        let pieces =
            queue.waiting.iter().map(|(piece, _)| piece).chain(queue.long.iter().map(|long| &long.piece));
        let writes = pieces.take_while(|_| is_due).filter(|piece| !piece.steps.is_empty());
        let (last_lost, may_lose) = self.fills.losses(writes.map(|piece| piece.guard.as_ref()?.keys()));
        if let Some(reply) = queue.fence.take_due((term, is_ready, last_lost), || self.lease.is_valid(now)) {
            queue.pace.leaves(now);
            drop(queue);
            self.propose_fence(reply);
            return None;
        }
        let waits = queue.fence.is_under_way() || may_lose;
        (!waits).then_some(queue)
    }

    pub(super) fn has_fences(&self) -> bool {
        self.version() >= version::EARLY_FILLS
    }

    fn propose_fence(self: &Arc<Self>, reply: ReturnAddress) {
        let (time, mut bytes, mut steps) = (self.stamp.departs(), Vec::new(), Vec::new());
        proposal::begin(self.version(), time, self.stamp.seed(), &mut bytes);
        if let Some(beginning) = self.beginning() {
            bytes.extend_from_slice(&beginning);
            steps.push(PieceStep::Logged);
        }
        for selection in self.shard().map(Rehearse::selections).unwrap_or_default() {
            proposal::put_selection(selection, &mut bytes);
            proposal::put(&Unit::Fence, &mut bytes);
            steps.push(PieceStep::Logged);
        }
        self.propose_with((None, None), (vec![Piece::of(reply, steps)], bytes, None), time, false);
    }

    /// Scripts and long pieces share no entry with fills, and would never get their turn if those went on.
    pub(super) fn guard(&self, piece: &mut Piece, units: &[u8]) {
        let is_plain = !piece.is_scripted()
            && units.len() + proposal::header_len() <= ENTRY_BYTES
            && piece.steps.len() <= ENTRY_UNITS;
        piece.guard = Some(self.pending_writes.note(is_plain.then_some(units)));
    }

    /// Sees to it that a fill's batch will leave.
    pub(crate) fn schedule_fills(self: &Arc<Self>, added: Added) {
        if added.is_full {
            self.hurry_fills(added.batch);
        } else if added.is_first {
            self.news.notify_one();
        }
    }

    /// Has a batch leave as soon as a write would. An empty piece asks for the entry.
    pub(crate) fn hurry_fills(self: &Arc<Self>, batch: BatchId) {
        if self.fills.hurry(batch) {
            self.submit(Piece::of(ReturnAddress::here().0, Vec::new()), Vec::new());
        }
    }

    /// Proposes the open batch, and behind it the pieces that fit.
    pub(super) fn propose_fills(
        self: &Arc<Self>,
        mut queue: MutexGuard<'_, Queue>,
        time: LogTime,
        for_part: bool,
    ) {
        let goes_alone = queue.has_scripts
            || queue.fence.term().is_some_and(|fenced| Some(fenced) != self.fills.open_term());
        let fitting = if goes_alone { 0 } else { fitting(&queue.waiting, 0) };
        let more = queue.waiting.iter().take(fitting).map(|(_, units)| units.len()).sum();
        let mut bytes = Vec::new();
        proposal::begin(self.version(), time, self.stamp.seed(), &mut bytes);
        let batch = self.fills.seal(&mut bytes, more);
        let steps = vec![PieceStep::Fills(batch.as_ref().map_or(0, |batch| batch.count))];
        let mut pieces = vec![Piece::of(ReturnAddress::here().0, steps)];
        pieces.extend(append(&mut queue.waiting, fitting, &mut bytes));
        drop(queue);
        let bytes = self.with_preamble(bytes, time);
        self.propose_with((batch, None), (pieces, bytes, None), time, for_part);
    }
}
