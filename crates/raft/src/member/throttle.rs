//! Slows a leader's proposals while its log, which has no files, grows for a follower that is sent a snapshot.
//!
//! At its limit the log is purged, and the follower needs the next snapshot as soon as it has this one. So the less room is left,
//! the fewer bytes a second are proposed, and fewer still after a transfer for which the room was not enough.
//! They never stop: a follower that is too slow even for the least rate must cause no outage.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The rate is that at which the room would last for so many seconds ...
const HORIZON: u64 = 10;
/// ... and at least so many bytes a second.
const MIN_RATE: u64 = 4 << 20;
/// Each overflow divides both by four, so many times at most.
const MAX_OVERFLOWS: u64 = 3;
/// No entry, however long, holds the next one up for longer.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// One member's. It is told the time.
#[derive(Default)]
pub struct Throttle {
    /// Bytes a second; 0: any.
    rate: AtomicU64,
    /// How often the log has reached its limit since no follower needed a snapshot.
    overflows: AtomicU64,
    until: Mutex<Option<Instant>>,
}

impl Throttle {
    /// The log may grow by so many more bytes; `None`: no follower waits for it.
    pub fn set_room(&self, room: Option<usize>) {
        let rate = room.map_or(0, |room| (room as u64 / HORIZON).max(MIN_RATE));
        self.rate.store(rate >> (2 * self.overflows.load(Relaxed).min(MAX_OVERFLOWS)), Relaxed);
    }

    /// The log has reached its limit, so slowing writes for this transfer is in vain.
    pub fn overflow(&self) {
        self.overflows.fetch_add(u64::from(self.rate.swap(0, Relaxed) > 0), Relaxed);
    }

    /// No follower gets a snapshot, or has just got one.
    pub fn reset(&self) {
        self.rate.store(0, Relaxed);
        self.overflows.store(0, Relaxed);
    }

    /// An entry of so many bytes is proposed.
    pub fn spend(&self, bytes: usize, now: impl FnOnce() -> Instant) {
        if let Some(micros) = (bytes as u64 * 1_000_000).checked_div(self.rate.load(Relaxed)) {
            let (mut until, now) = (self.until.lock(), now());
            let paid = until.map_or(now, |until| until.max(now)) + Duration::from_micros(micros);
            *until = Some(paid.min(now + MAX_PAUSE));
        }
    }

    /// The next entry should not be proposed before this.
    pub fn until(&self) -> Option<Instant> {
        if self.rate.load(Relaxed) == 0 { None } else { *self.until.lock() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_transfer_after_one_that_was_too_slow_gets_more_time() {
        let throttle = Throttle::default();
        let attempt = |()| {
            throttle.set_room(Some(0));
            let rate = throttle.rate.load(Relaxed);
            (0..2).for_each(|_| throttle.overflow());
            rate >> 10
        };
        assert_eq!([(); 5].map(attempt), [4096, 1024, 256, 64, 64]);
        throttle.reset();
        assert_eq!(attempt(()), 4096);
    }

    #[test]
    fn pauses_grow_as_the_room_shrinks_up_to_a_limit() {
        let pause = |room: Option<usize>, entries| {
            let (throttle, now) = (Throttle::default(), Instant::now());
            throttle.set_room(room.map(|megabytes| megabytes << 20));
            (0..entries).for_each(|_| throttle.spend(1 << 20, || now));
            throttle.until().map(|until| (until - now).as_millis())
        };
        assert_eq!(pause(None, 1), None);
        assert_eq!([1000, 100, 0].map(|room| pause(Some(room), 1)), [10, 100, 250].map(Some));
        assert_eq!([2, 50].map(|entries| pause(Some(100), entries)), [200, 500].map(Some));
    }
}
