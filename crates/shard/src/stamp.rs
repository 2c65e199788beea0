//! What a leader stamps on an entry: the log's time, and a seed for random choices.
//!
//! An entry is applied at the time it was stamped with, however long it is under way. So reads do not run ahead of
//! the oldest entry under way: a key that a read has found past its deadline must not be alive for a later write
//! (EXPIRE, PERSIST, an EXEC with WATCH), or it would come back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotcast_base::log_clock::{LogClock, LogTime, Setback};
use slotcast_base::time::{Clock, Millis};

/// The step between two seeds: odd and irregular, so that they repeat after 2^64 (splitmix64's).
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// A shard's clock and seeds.
pub struct Stamper {
    /// The log's clock.
    pub clock: Arc<LogClock>,
    /// The latest time of the entries applied: replicated state.
    log_time: AtomicU64,
    /// The times of the entries under way: a few.
    under_way: Mutex<Vec<LogTime>>,
    /// The earliest of them; `u64::MAX`: none.
    oldest: AtomicU64,
    /// Whether the log's time was ever shifted.
    was_shifted: AtomicBool,
    seed: AtomicU64,
}

impl Stamper {
    /// On a node with this `clock`; `seed` starts the seeds.
    pub fn new(clock: Clock, seed: u64) -> Self {
        let (log_time, under_way, was_shifted) = Default::default();
        let (clock, oldest) = (Arc::new(LogClock::new(clock)), AtomicU64::new(u64::MAX));
        Self { clock, log_time, under_way, oldest, was_shifted, seed: AtomicU64::new(seed) }
    }

    /// Now, for whoever reads: see [`Stamper::for_read`].
    pub fn now(&self) -> Millis {
        self.for_read(self.clock.clock().now())
    }

    /// The moment at which a read happens that took the process's time then: not after the oldest entry under way, and never
    /// before the last one applied.
    #[inline]
    pub fn for_read(&self, process: Millis) -> Millis {
        let oldest = LogTime(self.oldest.load(Ordering::SeqCst));
        self.clock.at(process).min(oldest).max(self.applied()).millis()
    }

    /// Whether a time that was taken before a lock may be of no use behind it.
    #[inline]
    pub fn was_shifted(&self) -> bool {
        self.was_shifted.load(Ordering::Relaxed)
    }

    /// The time of an entry that sets out now. To be given back to [`Stamper::arrived`], once.
    pub fn departs(&self) -> LogTime {
        let now = || self.clock.at(self.clock.clock().now());
        let mut under_way = self.under_way.lock();
        if under_way.is_empty() {
            // Published before the entry takes its time: a read that misses it took its own time earlier still.
            self.oldest.store(now().0, Ordering::SeqCst);
        }
        self.clock.note_use();
        let time = now().max(self.applied());
        under_way.push(time);
        time
    }

    /// An entry of this time is applied, or nobody waits for it any more.
    pub fn arrived(&self, time: LogTime) {
        let mut under_way = self.under_way.lock();
        if let Some(at) = under_way.iter().position(|departed| *departed == time) {
            under_way.swap_remove(at);
        }
        self.oldest.store(under_way.iter().min().map_or(u64::MAX, |time| time.0), Ordering::SeqCst);
    }

    /// The latest time of the entries applied.
    #[inline]
    pub fn applied(&self) -> LogTime {
        LogTime(self.log_time.load(Ordering::Relaxed))
    }

    /// Moves the log's time on to an entry's and gives what holds for the entry.
    #[inline]
    pub fn advance(&self, entry: LogTime) -> Millis {
        // A look costs nothing; a change that changes nothing would cost other threads the line.
        if self.applied() < entry {
            self.log_time.fetch_max(entry.0, Ordering::Relaxed);
            self.clock.reach(entry);
        }
        self.applied().millis()
    }

    /// Goes on from the time of a shift or a snapshot.
    pub fn restart(&self, time: LogTime, setback: Setback) {
        self.was_shifted.fetch_or(time.shifts() > 0, Ordering::Relaxed);
        self.log_time.store(time.0, Ordering::Relaxed);
        self.clock.restart(time, setback);
    }

    /// A number that starts a unit's random sequence.
    pub fn seed(&self) -> u64 {
        self.seed.fetch_add(SEED_STEP, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_wait_for_the_oldest_entry_under_way() {
        let stamp = Stamper::new(Clock::Simulated { base: 1_000, start: Instant::now() }, 0);
        stamp.clock.agree(stamp.clock.own());
        let first = stamp.departs();
        advance(Duration::from_millis(5)).await;
        let second = stamp.departs();
        advance(Duration::from_millis(5)).await;
        assert_eq!((first.0, second.0, stamp.now()), (1_000, 1_005, 1_000));
        stamp.advance(first);
        stamp.arrived(first);
        assert_eq!(stamp.now(), 1_005);
        stamp.arrived(second);
        assert_eq!(stamp.now(), 1_010);
        stamp.advance(LogTime(2_000));
        assert_eq!((stamp.now(), stamp.departs().0), (2_000, 2_000), "never before the log's time");
        stamp.arrived(LogTime(2_000));
        advance(Duration::from_millis(51)).await;
        assert_eq!(stamp.now(), 2_050, "and on from there");
    }
}
