//! Notices that a machine stands still: committed entries wait, and none is applied. Heartbeats and the lease do not show it.

use std::time::Duration;

use tokio::time::Instant;

/// Shorter waits are a slow command.
const STALL: Duration = Duration::from_secs(3);

/// Told of a machine's progress a few times a second.
#[derive(Default)]
pub struct Stall {
    /// The last entry applied, while others wait; when that was first seen, and when last.
    waiting: Option<(u64, Instant, Instant)>,
}

impl Stall {
    /// So much is applied now, of so much that is committed.
    pub fn look(&mut self, applied: u64, committed: u64, now: Instant) {
        let since = self.waiting.filter(|(before, ..)| *before == applied).map_or(now, |(_, since, _)| since);
        self.waiting = (applied < committed).then_some((applied, since, now));
    }

    /// Since when it stands still.
    pub fn since(&self) -> Option<Instant> {
        self.waiting.filter(|(_, since, last)| *last - *since >= STALL).map(|(_, since, _)| since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_stands_still_if_it_has_work_and_does_none() {
        let (mut stall, start) = (Stall::default(), Instant::now());
        let mut look = |applied, committed, second| {
            stall.look(applied, committed, start + Duration::from_secs(second));
            stall.since().map(|since| (since - start).as_secs())
        };
        assert_eq!([look(5, 5, 0), look(5, 5, 10)], [None; 2], "idle");
        assert_eq!([look(5, 9, 11), look(6, 9, 13), look(7, 9, 15)], [None; 3], "slow");
        assert_eq!([look(7, 9, 17), look(7, 12, 18), look(8, 12, 19)], [None, Some(15), None]);
    }
}
