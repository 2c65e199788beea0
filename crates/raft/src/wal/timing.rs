//! How long the log's disk takes, and when it counts as stalled. Pure: it is told what happens, and when.

use std::time::Duration;

use tokio::time::Instant;

/// A disk lags while something has waited for it for so long.
pub const LAG: Duration = Duration::from_millis(100);
/// A node whose last sync took so long is no place to move a leadership to: the election would take as long as a failover.
pub const SLOW_SYNC: Duration = Duration::from_millis(500);
/// A write is late after this time,
const LATE_WRITE: Duration = Duration::from_millis(300);
/// a sync that somebody waits for after this,
const LATE_SYNC: Duration = Duration::from_secs(1);
/// and any other turn of the flusher after this.
const LATE_CALL: Duration = Duration::from_secs(3);
/// A disk is stalled once it has been seen late for so long. One look proves nothing: the process may have been paused.
const CONFIRMATION: Duration = Duration::from_millis(200);
/// A disk stays stalled for so long after it was last late, and is reported as bad for so long after it was full.
pub const RECOVERY: Duration = Duration::from_secs(2);
/// A write that takes so long moves the next ones off the event loop: two for each such time that it took,
const SLOW_WRITE: Duration = Duration::from_millis(1);
/// and at most so many.
const MAX_WRITES_ASIDE: u32 = 1000;

/// What a member says of its node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    /// Nothing is known against it, or there is none.
    #[default]
    Good = 0,
    /// Its syncs are slow: the node keeps its leaderships, and gets none back.
    Slow = 1,
    /// It is stalled, cramped or failed, or is or was just full: others should lead.
    Bad = 2,
}

/// The disk's speed at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTiming {
    /// The time that the last sync took.
    pub sync: Duration,
    /// The age of the flusher's present turn, or of the oldest write that waits.
    pub lag: Duration,
    /// The age of the oldest write that is not synced.
    pub unsynced: Duration,
    /// The bytes that wait for the disk.
    pub queued_bytes: usize,
}

/// The writes that one sync covers.
#[derive(Clone, Copy, Default)]
struct Unsynced {
    since: Option<Instant>,
    awaited_since: Option<Instant>,
}

/// What is under way at the disk.
#[derive(Default)]
pub struct Stopwatch {
    /// When the oldest record came that the writer has yet to deal with.
    pub unwritten_since: Option<Instant>,
    /// When the flusher began its present turn.
    pub turn_since: Option<Instant>,
    syncing: Unsynced,
    next: Unsynced,
    last_sync: Duration,
    writes_aside: u32,
    late_since: Option<Instant>,
    stalled_until: Option<Instant>,
}

impl Stopwatch {
    /// Records that came at `since` are written, and somebody may wait for their sync.
    pub fn wrote(&mut self, since: Instant, is_awaited: bool) {
        self.next.since.get_or_insert(since);
        if is_awaited {
            self.next.awaited_since.get_or_insert(since);
        }
    }

    /// A write has taken this time.
    pub fn note_write(&mut self, took: Duration) {
        let earned = (2 * (took.as_micros() / SLOW_WRITE.as_micros())).min(MAX_WRITES_ASIDE.into());
        self.writes_aside = self.writes_aside.saturating_sub(1).max(earned as u32);
    }

    /// Whether the next write may run on the event loop.
    pub fn is_quick(&self) -> bool {
        self.writes_aside == 0
    }

    /// A sync begins that covers all writes so far.
    pub fn begin_sync(&mut self) {
        self.syncing = std::mem::take(&mut self.next);
    }

    /// That sync has ended; `None`: there was nothing to sync.
    pub fn end_sync(&mut self, took: Option<Duration>) {
        self.syncing = Unsynced::default();
        self.last_sync = took.unwrap_or(self.last_sync);
    }

    /// Whether a write or a sync has been waited for since [`LAG`] ago.
    pub fn lags(&self, now: Instant) -> bool {
        age(self.unwritten_since, now).max(self.awaited(now)) >= LAG
    }

    fn awaited(&self, now: Instant) -> Duration {
        age(self.syncing.awaited_since.or(self.next.awaited_since), now)
    }

    /// Whether the disk is stalled; to be asked a few times a second.
    pub fn judge(&mut self, now: Instant) -> bool {
        let is_late = age(self.unwritten_since, now) >= LATE_WRITE
            || self.awaited(now) >= LATE_SYNC
            || age(self.turn_since, now) >= LATE_CALL;
        self.late_since = self.late_since.or(Some(now)).filter(|_| is_late);
        if age(self.late_since, now) >= CONFIRMATION {
            self.stalled_until = Some(now + RECOVERY);
        }
        self.stalled_until.is_some_and(|until| now < until)
    }

    /// The figures as of `now`.
    pub fn timing(&self, queued_bytes: usize, now: Instant) -> DiskTiming {
        DiskTiming {
            sync: self.last_sync,
            lag: age(self.unwritten_since, now).max(age(self.turn_since, now)),
            unsynced: age(self.syncing.since.or(self.next.since), now),
            queued_bytes,
        }
    }
}

fn age(since: Option<Instant>, now: Instant) -> Duration {
    since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_hangs_stalls_the_disk_and_a_pause_of_the_process_does_not() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut hung = Stopwatch { unwritten_since: Some(start), ..Stopwatch::default() };
        assert_eq!([100, 300, 499, 500].map(|ms| hung.judge(at(ms))), [false, false, false, true]);
        hung.unwritten_since = None;
        assert_eq!([2499, 2500].map(|ms| hung.judge(at(ms))), [true, false]);
        let mut paused = Stopwatch { unwritten_since: Some(start), ..Stopwatch::default() };
        assert!(!paused.judge(at(9000)));
        paused.unwritten_since = None;
        assert!(!paused.judge(at(9300)));
    }

    #[test]
    fn a_sync_that_nobody_waits_for_may_take_longer() {
        let start = Instant::now();
        for (is_awaited, expected) in [(true, 1200), (false, 3200)] {
            let mut watch = Stopwatch { turn_since: Some(start), ..Stopwatch::default() };
            watch.wrote(start, is_awaited);
            watch.begin_sync();
            let stalled = (0..9000).step_by(100).find(|ms| watch.judge(start + Duration::from_millis(*ms)));
            assert_eq!(stalled, Some(expected));
        }
    }

    #[test]
    fn writes_return_to_the_loop_only_after_quick_ones() {
        let mut watch = Stopwatch::default();
        let quick_after = [20, 1500, 1500, 20, 20].map(|micros| {
            watch.note_write(Duration::from_micros(micros));
            watch.is_quick()
        });
        assert_eq!(quick_after, [true, false, false, false, true]);
    }
}
