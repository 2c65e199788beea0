//! Time that the machine spends suspended. Timers and [`Instant`] stand still then, while the other nodes go on: so what was
//! known of them before a suspension says nothing after it.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::time::Instant;

use crate::platform::uptime;

/// Less than this is noticed only when it has added up. A lease ends earlier than it must by more.
pub(crate) const NOTICED: Duration = Duration::from_millis(2);

static MACHINE: LazyLock<Suspensions> = LazyLock::new(|| {
    // In this order, so that a pause between the two is not taken for a suspension.
    let awake = std::time::Instant::now().into();
    Suspensions::new(awake, uptime())
});

/// Whether the machine may have been suspended since a moment. `now`: a moment ago.
#[inline]
pub fn was_suspended(since: Instant, now: Instant) -> bool {
    let machine = &*MACHINE;
    let uptime = uptime();
    if machine.unnoticed(now, uptime).is_some() {
        // `now` was read before the uptime: the thread may only have been held up in between.
        machine.note(std::time::Instant::now().into(), uptime);
    }
    machine.has_woken(since)
}

/// What is known of a machine's suspensions.
struct Suspensions {
    start: (Instant, Duration),
    /// Nanoseconds that it is known to have been suspended since the start.
    noticed: AtomicU64,
    /// Nanoseconds after the start at which the last suspension was noticed; 0: there was none.
    woken: AtomicU64,
}

impl Suspensions {
    fn new(awake: Instant, uptime: Duration) -> Suspensions {
        Suspensions { start: (awake, uptime), noticed: AtomicU64::new(0), woken: AtomicU64::new(0) }
    }

    /// All suspended time, if these two readings show more of it than is known.
    #[inline]
    fn unnoticed(&self, awake: Instant, uptime: Duration) -> Option<u64> {
        let passed = uptime.saturating_sub(self.start.1);
        let suspended =
            passed.saturating_sub(awake.saturating_duration_since(self.start.0)).as_nanos() as u64;
        (suspended > self.noticed.load(SeqCst) + NOTICED.as_nanos() as u64).then_some(suspended)
    }

    #[cold]
    fn note(&self, awake: Instant, uptime: Duration) {
        if let Some(suspended) = self.unnoticed(awake, uptime) {
            // In this order: a thread that finds the suspension noticed also finds when.
            self.woken.fetch_max(awake.saturating_duration_since(self.start.0).as_nanos() as u64 + 1, SeqCst);
            self.noticed.fetch_max(suspended, SeqCst);
        }
    }

    #[inline]
    fn has_woken(&self, since: Instant) -> bool {
        let woken = self.woken.load(SeqCst);
        woken > 0 && since < self.start.0 + Duration::from_nanos(woken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspension_outdates_all_moments_before_it_and_none_after() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let machine = Suspensions::new(start, ms(1_000));
        machine.note(start + ms(50), ms(1_051));
        assert!(!machine.has_woken(start), "one millisecond is within a lease's margin");
        machine.note(start + ms(60), ms(9_000));
        assert!(machine.has_woken(start + ms(59)));
        machine.note(start + ms(80), ms(9_020));
        assert!(!machine.has_woken(start + ms(61)));
    }

    #[test]
    fn a_thread_that_was_held_up_has_not_been_suspended() {
        assert!(!was_suspended(Instant::now(), Instant::now()));
        let now = Instant::now();
        std::thread::sleep(NOTICED * 5);
        assert!(!was_suspended(now, now));
    }
}
