//! When a shard's next log entry may leave.
//!
//! An entry costs the same for one write as for a hundred: a message and an answer for every replica. So while one is under way
//! the next one gathers. Over a slow network it leaves before the first is back, or a write that just missed an entry would wait
//! for two round trips.
//!
//! Where entry after entry finds as many writers, they are most likely the same ones, and all of them are waited for, two round trips
//! at most: who missed the entry would wait that long for an answer. Writers that go from shard to shard are not waited
//! for like this, since the missing ones may be waiting at another shard.
//!
//! Pure: it is told what happens, and when.

use std::cmp::Ordering;
use std::time::Duration;

use tokio::time::Instant;

/// Entries on their way at once; with as many, the next one waits until one is back.
const IN_FLIGHT: usize = 16;
/// An entry that is not back after so long does not hold up the next one.
const SPACING: Duration = Duration::from_millis(2);
/// Fewer writers are not waited for: little would be gained, and among so few it may take long until the next one writes.
const FEW: usize = 8;
/// Writers count as the same ones when their number was the usual one so much more often than not ...
const STEADY: u32 = 3;
/// ... counted up to this, so that a change is noticed soon.
const STEADIEST: u32 = 6;

/// See the module's documentation.
#[derive(Debug)]
pub struct Pace {
    in_flight: usize,
    /// When the last entry left.
    left: Instant,
    /// When the last one came back.
    back: Instant,
    /// Who wrote then or was waiting already: most of them will write again.
    expected: usize,
    /// What that number mostly is, and how much more often than not.
    usual: usize,
    repeated: u32,
}

impl Pace {
    /// Begins with nothing under way.
    pub fn new(now: Instant) -> Pace {
        Pace { in_flight: 0, left: now, back: now, expected: 0, usual: 0, repeated: 0 }
    }

    /// Whether no entry is under way.
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// An entry leaves.
    pub fn leaves(&mut self, now: Instant) {
        self.in_flight += 1;
        self.left = now;
    }

    /// An entry with that many pieces is back, and so many others wait.
    pub fn returns(&mut self, pieces: usize, waiting: usize, now: Instant) {
        self.in_flight -= 1;
        self.back = now;
        self.expected = pieces + waiting;
        (self.usual, self.repeated) = match self.expected.cmp(&self.usual) {
            Ordering::Equal => (self.usual, (self.repeated + 1).min(STEADIEST)),
            // Somebody is late.
            Ordering::Less if self.repeated > 0 => (self.usual, self.repeated - 1),
            _ => (self.expected, 0),
        };
    }

    /// Whether a look at the sockets may find more than so many pieces, which are not waited for: clients
    /// write again as soon as they have their replies.
    pub fn expects_more_than(&self, waiting: usize) -> bool {
        self.is_idle() && waiting < self.expected && !self.is_steady()
    }

    fn is_steady(&self) -> bool {
        self.expected >= FEW && self.repeated >= STEADY
    }

    /// When the next entry may leave if `waiting` pieces wait for it and no more come. `None`: when one is back.
    pub fn due(&self, waiting: usize) -> Option<Instant> {
        match self.in_flight {
            0 if self.is_steady() && waiting < self.expected => {
                Some(self.back + (2 * (self.back - self.left)).min(SPACING))
            }
            0 => Some(self.left),
            IN_FLIGHT.. => None,
            _ => Some(self.left + SPACING),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_wrote_last_are_expected_and_a_lone_writer_never_waits() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        pace.leaves(now);
        pace.returns(6, 4, now);
        assert!(pace.expects_more_than(9) && !pace.expects_more_than(10));
        pace.leaves(now);
        pace.returns(1, 0, now);
        assert_eq!((pace.expects_more_than(1), pace.due(1)), (false, Some(now)));
    }

    #[test]
    fn the_same_writers_are_all_waited_for_until_their_number_changes() {
        let (mut now, round_trip) = (Instant::now(), Duration::from_micros(400));
        let mut pace = Pace::new(now);
        for _ in 0..=STEADY {
            assert!(pace.due(9).unwrap() <= now);
            pace.leaves(now);
            now += round_trip;
            pace.returns(8, 2, now);
        }
        assert_eq!((pace.due(9), pace.due(10)), (Some(now + 2 * round_trip), Some(now - round_trip)));
        pace.leaves(now);
        pace.returns(9, 0, now);
        assert_eq!(pace.due(8), Some(now));
    }

    #[test]
    fn an_entry_under_way_holds_up_the_next_one_for_a_while_only() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        for _ in 0..IN_FLIGHT {
            pace.leaves(now);
            assert!(pace.due(50).is_none_or(|due| due == now + SPACING));
        }
        assert_eq!(pace.due(50), None);
        pace.returns(1, 50, now);
        assert_eq!(pace.due(50), Some(now + SPACING));
    }
}
