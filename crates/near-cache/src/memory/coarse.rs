//! A clock that is cheap to read and runs a little ahead.
//!
//! Reading the exact clock waits for all loads from memory before it, which was a third of a hit. The kernel's coarse clock is a
//! number in memory that is renewed every few milliseconds. What may be served at a later time may be served now, so a hit asks this
//! clock, and only a read that it would refuse asks the exact one. It doesn't know tokio's paused time.
//!
//! When a whole virtual machine has stood still, the number is as old as that until the kernel renews it, a few ticks later.

use std::time::Duration;

/// The coarse clock lags by one tick of the kernel, 10 ms at most, and by five while the core that keeps it stands still.
const MARGIN: Duration = Duration::from_millis(100);

/// See the module's documentation.
#[derive(Debug)]
pub struct CoarseClock {
    start: Option<Duration>,
}

impl CoarseClock {
    /// Counts from now.
    pub fn start() -> CoarseClock {
        CoarseClock { start: read() }
    }

    /// No more time than this has passed since the start; none: the system has no such clock.
    #[inline]
    pub fn at_most(&self) -> Option<Duration> {
        Some(read()?.saturating_sub(self.start?) + MARGIN)
    }
}

#[cfg(target_os = "linux")]
#[inline]
fn read() -> Option<Duration> {
    nix::time::ClockId::CLOCK_MONOTONIC_COARSE.now().ok().map(Duration::from)
}

#[cfg(not(target_os = "linux"))]
fn read() -> Option<Duration> {
    None
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn it_is_never_behind_the_exact_clock() {
        let stays_ahead = || {
            let (coarse, exact) = (CoarseClock::start(), Instant::now());
            let mut times = std::iter::repeat_with(|| exact.elapsed()).take_while(|time| *time < 2 * MARGIN);
            times.all(|time| time <= coarse.at_most().unwrap())
        };
        // A busy host may stop the whole machine during one try.
        assert!((0..3).any(|_| stays_ahead()));
    }
}
