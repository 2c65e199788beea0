//! When writes wait for evictions, and when they are refused instead. Pure: it is told how full the nodes are, and when.

use std::time::Duration;

use tokio::time::Instant;

use crate::server::budget::Fill;

/// Writes that have waited so long without any room being made are refused. Longer than a failover takes.
const PATIENCE: Duration = Duration::from_secs(3);

/// What is remembered from look to look.
#[derive(Debug, Default)]
pub struct Pressure {
    /// The lowest limit; `None`: there was none.
    limit: Option<u64>,
    /// Bytes above the hard limit.
    excess: u64,
    /// Of these, how many writes do not wait for.
    leeway: u64,
    /// Since when writes have waited and the excess has not shrunk.
    stalled: Option<Instant>,
}

impl Pressure {
    /// Takes in how it is now, and how many bytes were evicted since the last look.
    pub fn observe(&mut self, fills: &[Fill<'_>], evicted: u64, now: Instant) {
        let limit = fills.iter().map(|fill| fill.limit).min();
        let excess = fills.iter().map(|fill| fill.used.saturating_sub(fill.hard_limit())).max().unwrap_or(0);
        // It may take many seconds to come down to a lower limit. Meanwhile writes get half of the room that is made.
        self.leeway = match limit.is_some() && self.limit.is_none_or(|before| limit < Some(before)) {
            true => excess,
            false => self.leeway.saturating_sub(evicted / 2),
        };
        self.leeway = if excess == 0 { 0 } else { self.leeway };
        let is_stalled = excess > self.leeway && excess >= self.excess;
        self.stalled = is_stalled.then(|| self.stalled.unwrap_or(now));
        (self.limit, self.excess) = (limit, excess);
    }

    /// Bytes above the hard limit at which writes do not wait yet.
    pub fn leeway(&self) -> u64 {
        self.leeway
    }

    /// Whether writes are to be refused rather than wait.
    pub fn is_stuck(&self, now: Instant) -> bool {
        self.stalled.is_some_and(|since| since + PATIENCE <= now)
    }

    /// Whether there is a reason for all writes to go on waiting.
    pub fn holds_writes(&self, now: Instant) -> bool {
        self.excess > self.leeway && !self.is_stuck(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(limit: u64, used: u64) -> [Fill<'static>; 1] {
        [Fill { limit, used, peer: None }]
    }

    #[test]
    fn a_lowered_limit_slows_writes_down_and_does_not_stop_them() {
        let (mut pressure, now) = (Pressure::default(), Instant::now());
        pressure.observe(&fill(64_000, 60_000), 0, now);
        pressure.observe(&fill(6_400, 60_000), 0, now);
        assert_eq!((pressure.leeway(), pressure.holds_writes(now)), (53_500, false));
        pressure.observe(&fill(6_400, 60_000), 1_000, now);
        assert_eq!((pressure.leeway(), pressure.holds_writes(now)), (53_000, true), "they took all the room");
        pressure.observe(&fill(6_400, 6_500), 1_000, now);
        assert_eq!(pressure.leeway(), 0);
    }

    #[test]
    fn writes_wait_only_while_room_is_being_made() {
        let (mut pressure, begun) = (Pressure::default(), Instant::now());
        pressure.observe(&fill(6_400, 0), 0, begun);
        for (seconds, used, is_stuck) in
            [(0, 9_000, false), (4, 8_000, false), (5, 8_000, false), (8, 8_000, true), (9, 7_000, false)]
        {
            let now = begun + Duration::from_secs(seconds);
            pressure.observe(&fill(6_400, used), 0, now);
            assert_eq!(
                (pressure.is_stuck(now), pressure.holds_writes(now)),
                (is_stuck, !is_stuck),
                "{seconds}"
            );
        }
    }
}
