//! When writes wait for one node's limit, and when they are refused instead. It is told how full that node is, and when.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Writes wait at this part of the limit above it.
const GRACE_PART: u64 = 64;
const MAX_GRACE: u64 = 32 << 20;
/// Writes that have waited so long without any room being made are refused. Longer than a failover takes.
pub const PATIENCE: Duration = Duration::from_secs(3);

/// Of one limit: the task that evicts observes, and writes ask.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Bytes above the hard limit at which writes do not wait yet.
    leeway: AtomicU64,
    /// The limit at which writes have waited in vain, or 0. The limit may change before the next look, as when an import ends.
    stuck_at: AtomicU64,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// The limit; 0: there was none.
    limit: u64,
    /// While writes wait: since when no room has been made, and the least that was used.
    stall: Option<(Instant, u64)>,
}

/// What was evicted between two looks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Bytes, of all replicas here.
    pub bytes: u64,
    /// Whether this node has chosen any of it.
    pub is_own: bool,
}

impl Pressure {
    /// Takes in how it is now.
    pub fn observe(&self, (limit, used): (u64, u64), evicted: Progress, now: Instant) {
        let mut seen = self.seen.lock();
        let excess = used.saturating_sub(hard(limit));
        // It may take many seconds to come down to a lower limit. Meanwhile writes get half of the room that is made.
        let leeway = match seen.limit == 0 || limit < seen.limit || excess == 0 {
            true => excess,
            false => self.leeway.load(Relaxed).saturating_sub(evicted.bytes / 2),
        };
        let stall = seen.stall.filter(|(_, least)| used >= *least && !evicted.is_own).unwrap_or((now, used));
        *seen = Seen { limit, stall: (excess > leeway).then_some(stall) };
        self.leeway.store(leeway, Relaxed);
        let is_stuck = seen.stall.is_some_and(|(since, _)| since + PATIENCE <= now);
        self.stuck_at.store(if is_stuck { limit } else { 0 }, Relaxed);
    }

    /// There is no limit any more.
    pub fn lift(&self) {
        *self.seen.lock() = Seen::default();
        self.stuck_at.store(0, Relaxed);
    }

    /// The bytes above which writes wait for evictions; `None`: they have waited in vain, and are refused at the limit.
    #[inline]
    pub fn hard_limit(&self, limit: u64) -> Option<u64> {
        (self.stuck_at.load(Relaxed) != limit).then(|| hard(limit).saturating_add(self.leeway.load(Relaxed)))
    }
}

fn hard(limit: u64) -> u64 {
    limit.saturating_add((limit / GRACE_PART).min(MAX_GRACE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lowered_limit_slows_writes_down_and_does_not_stop_them() {
        let (pressure, now) = (Pressure::default(), Instant::now());
        let after = |limit, used, bytes| {
            pressure.observe((limit, used), Progress { bytes, is_own: bytes > 0 }, now);
            pressure.hard_limit(limit)
        };
        assert_eq!(after(64_000, 60_000, 0), Some(65_000));
        assert_eq!(after(6_400, 60_000, 0), Some(60_000));
        assert_eq!(after(6_400, 59_000, 1_000), Some(59_500));
        assert_eq!(after(6_400, 6_500, 1_000), Some(6_500));
        assert_eq!(after(u64::MAX, 0, 0), Some(u64::MAX));
    }

    #[test]
    fn writes_wait_only_while_room_is_being_made() {
        let (pressure, begun) = (Pressure::default(), Instant::now());
        let waits = |seconds, used, is_own| {
            pressure.observe(
                (6_400, used),
                Progress { bytes: 0, is_own },
                begun + Duration::from_secs(seconds),
            );
            pressure.hard_limit(6_400).is_some()
        };
        assert!(
            waits(0, 0, false) && waits(0, 9_000, false) && waits(4, 8_000, false) && waits(5, 8_500, false)
        );
        assert!(!waits(7, 8_200, false), "other leaders' keys come and go");
        assert!(pressure.hard_limit(5_000).is_some(), "nobody has waited at a new limit");
        assert!(waits(8, 8_200, true) && !waits(11, 8_200, false) && waits(12, 7_000, false));
    }
}
