//! The way of pieces through the [turnstile](crate::two_phase::turnstile), while slots are held.

use std::time::Duration;

use tokio::time::Instant;

use crate::forwarding::tag::Tag;
use crate::log::piece::Piece;
use crate::log::proposer::Proposer;
use crate::two_phase::holds::Holds;

/// Between two looks at those who wait, unless an entry comes back before. A script's end and a former leader's entries tell nobody.
const LOOK: Duration = Duration::from_millis(10);

impl Proposer {
    /// The shard's holds, if these units may have to wait for any.
    #[inline]
    pub(super) fn holds_before(&self, units: &[u8]) -> Option<&Holds> {
        let (holds, _) = self.contended.get()?;
        self.turnstile.concerns(holds, units).then_some(holds)
    }

    #[inline(never)]
    pub(super) fn enter_turnstile(&self, holds: &Holds, piece: Piece, units: Vec<u8>) {
        self.turnstile
            .enter(holds, (piece, units), Instant::now(), |piece, units| self.enqueue(piece, units));
    }

    /// Queues the pieces whose turn has come; when to look again.
    #[inline]
    pub(super) fn advance_turnstile(&self, now: Instant) -> Option<Instant> {
        let (holds, keyspace) = self.contended.get().filter(|_| self.turnstile.has_waiters())?;
        let led = self.group.led_term().map(|_| now);
        self.turnstile.advance((holds, &keyspace.reserved), led, |piece, units| self.enqueue(piece, units));
        Some(now + LOOK)
    }

    /// Whether the forwarded batch with this tag waits for held slots.
    pub fn waits_for_holds(&self, tag: &Tag) -> bool {
        self.turnstile.has(tag)
    }
}
