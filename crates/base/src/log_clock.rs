//! The clock by which a shard's keys expire.
//!
//! It runs by the process's monotonic time, from the latest time that it has seen in the log. No single machine's clock moves
//! it. The leader moves it forward as far as a majority's clocks agree. Where a majority says that it is ahead, only a log entry
//! can put it back, together with every deadline: a [`Shift`]. A shift also makes up for time that it has lacked while it was in use,
//! because the clocks disagreed: a jump would take that time from the keys that were written meanwhile.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

use parking_lot::Mutex;

use crate::time::{Clock, Millis};

/// Bits of a [`LogTime`] below its count of shifts.
const MILLIS_BITS: u32 = 48;
/// Shifts that a log can have.
const MAX_SHIFTS: u64 = (1 << 14) - 1;
/// A clock that is ahead by less is left alone: a leap second shifts nothing.
const TOLERANCE: i64 = 2_000;
/// A follower's clock that is ahead of what its leader's said by more than this, which a message may take, is put back.
const SLACK: i64 = 500;
/// Time that a clock lacks because the clocks disagreed is worth a shift if it is more than this. Where they agree, only more than
/// [`SLACK`] is: a message's delay explains the rest.
const SLIGHT: i64 = 20;
/// For so long a shift back is undone if the clocks return to where they were.
const UNDONE_WITHIN: Millis = 24 * 60 * 60 * 1000;
/// The offset of a clock that has seen no time yet.
const UNSET: i64 = i64::MIN;

/// A time in a log: how many shifts came before, then Unix milliseconds. So it only grows, and an entry that was stamped before
/// a shift and is applied after it moves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogTime(pub u64);

impl LogTime {
    /// Unix milliseconds.
    #[inline]
    pub fn millis(self) -> Millis {
        self.0 & ((1 << MILLIS_BITS) - 1)
    }

    /// How many shifts came before.
    pub fn shifts(self) -> u64 {
        self.0 >> MILLIS_BITS
    }

    /// These milliseconds after as many shifts.
    pub fn at(self, millis: Millis) -> LogTime {
        LogTime(self.shifts() << MILLIS_BITS | millis.min((1 << MILLIS_BITS) - 1))
    }

    /// What a shift makes of it; `None`: the shift was meant for another time, or came twice.
    pub fn shifted(self, shift: Shift) -> Option<LogTime> {
        let next = LogTime((self.shifts() + 1) << MILLIS_BITS);
        let fits = shift.after == self.shifts() && shift.after < MAX_SHIFTS;
        fits.then(|| next.at(self.millis().saturating_add_signed(shift.by)))
    }
}

/// Moves a log's time and all deadlines alike: every key keeps the time to live that it had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shift {
    /// How many shifts came before.
    pub after: u64,
    /// Milliseconds; negative: back.
    pub by: i64,
}

/// The last shift, if it went back. The clocks that asked for it may have been the wrong ones; if they are put right, a plain
/// jump forward would expire keys early by as much. Replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setback {
    /// Milliseconds; 0: there is none.
    pub by: Millis,
    /// The log's time after it.
    pub to: Millis,
}

/// Milliseconds by which some machines' clocks are ahead of this process's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    /// At least.
    pub least: i64,
    /// At most.
    pub most: i64,
}

/// See the module.
#[derive(Debug)]
pub struct LogClock {
    clock: Clock,
    /// Its time less the process's. On a leader it only grows.
    offset: AtomicI64,
    known: Mutex<Known>,
    /// Whether anything was stamped since its lag arose.
    is_used: AtomicBool,
}

/// What decides between a jump and a shift.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    setback: Setback,
    /// What a majority has said last.
    agreed: Option<Offsets>,
    /// Milliseconds by which the clock may be behind; 0: too few to matter.
    lag: i64,
}

impl LogClock {
    /// One that tells the process's time until it has seen another.
    pub fn new(clock: Clock) -> LogClock {
        LogClock {
            clock,
            offset: AtomicI64::new(UNSET),
            known: Mutex::default(),
            is_used: AtomicBool::new(false),
        }
    }

    /// The node's clock.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Its time at a moment of the process's.
    #[inline]
    pub fn at(&self, process: Millis) -> LogTime {
        match self.offset.load(SeqCst) {
            UNSET => LogTime(process),
            offset => LogTime(process.saturating_add_signed(offset)),
        }
    }

    /// Its time, once it has seen one.
    pub fn now(&self) -> Option<LogTime> {
        (self.offset.load(SeqCst) != UNSET).then(|| self.at(self.clock.now()))
    }

    /// The log has come to this time.
    pub fn reach(&self, time: LogTime) {
        self.note_use();
        // Rounded down, or each change of leader could gain a millisecond.
        self.raise(time, self.clock.now() + 1);
    }

    /// Something is stamped with its time.
    pub fn note_use(&self) {
        if !self.is_used.load(SeqCst) {
            self.is_used.store(true, SeqCst);
        }
    }

    fn set_lag(&self, known: &mut Known, lag: i64, ignored: i64) {
        let lag = if lag > ignored { lag } else { 0 };
        if std::mem::replace(&mut known.lag, lag) == 0 && lag > 0 {
            self.is_used.store(false, SeqCst);
        }
    }

    fn raise(&self, time: LogTime, process: Millis) {
        self.offset.fetch_max(i64::try_from(time.0).unwrap_or(i64::MAX) - process as i64, SeqCst);
    }

    /// The leader's clock has said so. It does not count before the shifts that it has seen are applied here.
    pub fn follow(&self, leader: LogTime) {
        let (mut known, process) = (self.known.lock(), self.clock.now() + 1);
        let own = self.at(process);
        if leader.shifts() != own.shifts() {
            return;
        }
        self.set_lag(&mut known, self.clock.machine() as i64 - leader.millis() as i64, SLACK);
        // Monotonic clocks differ in rate, the more so while a time server corrects one. What this one has gained must not
        // expire keys here, nor everywhere once it leads.
        match own.0 > leader.0.saturating_add_signed(SLACK) {
            true => self.offset.store(leader.0 as i64 - process as i64, SeqCst),
            false => self.raise(leader, process),
        }
    }

    /// Of a clock that said `machine`, at most `age` milliseconds ago.
    pub fn offsets(&self, machine: Millis, age: Millis) -> Offsets {
        let least = machine.min(1 << MILLIS_BITS) as i64 - self.clock.now() as i64;
        Offsets { least, most: least + age as i64 }
    }

    /// The same of another machine's. If that may be about what this one's says, it is taken to be nearer to it, by little: else
    /// a first answer that is slow would leave the log's clock behind, and the jump with the next would expire keys early.
    pub fn heard(&self, machine: Millis, age: Millis) -> Offsets {
        let (Offsets { least, most }, own) = (self.offsets(machine, age), self.own().least);
        Offsets {
            least: if own <= most + SLACK { own.clamp(least, most.min(least + SLACK)) } else { least },
            most,
        }
    }

    /// Of this machine's clock.
    pub fn own(&self) -> Offsets {
        let before = self.clock.now();
        let machine = self.clock.machine();
        self.offsets(machine, self.clock.now() - before)
    }

    /// A majority's clocks say that it is no earlier than the one, and a majority's that it is no later than the other.
    pub fn agree(&self, agreed: Offsets) {
        let mut known = self.known.lock();
        known.agreed = Some(agreed);
        // What a shift will make up for is left to it; the rest is time that has passed.
        let shifted = self.shift_for(*known).map_or(0, |shift| shift.by.max(0));
        let process = self.clock.now();
        let earliest = process.saturating_add_signed(agreed.least.saturating_sub(shifted));
        self.raise(self.at(process).at(earliest), process);
        if agreed.most != i64::MAX {
            let is_disputed = agreed.most.saturating_sub(agreed.least) > TOLERANCE;
            let ignored = if is_disputed || shifted > 0 { SLIGHT } else { SLACK };
            self.set_lag(
                &mut known,
                process as i64 + agreed.most - self.at(process).millis() as i64,
                ignored,
            );
        }
    }

    /// The shift that the leader has to propose.
    pub fn wanted_shift(&self) -> Option<Shift> {
        self.shift_for(*self.known.lock())
    }

    fn shift_for(&self, Known { setback, agreed, lag }: Known) -> Option<Shift> {
        let (time, agreed) = self.now().zip(agreed)?;
        let lag = if self.is_used.load(SeqCst) { lag } else { 0 };
        let offset = time.millis() as i64 - self.clock.now() as i64;
        let (behind, ahead) = (agreed.least.saturating_sub(offset), offset.saturating_sub(agreed.most));
        let is_undone = setback.by > 0
            && time.millis() < setback.to + UNDONE_WITHIN
            && behind > (setback.by as i64 - TOLERANCE).max(TOLERANCE / 2);
        let by = match ahead > TOLERANCE {
            true => -ahead,
            false if is_undone => behind.min(lag.max(setback.by as i64)),
            // A shift forward makes the setback forgotten, which a few milliseconds are not worth.
            false if behind.min(lag) > if setback.by == 0 { SLIGHT } else { SLACK } => behind.min(lag),
            false => return None,
        };
        Some(Shift { after: time.shifts(), by })
    }

    /// The last setback.
    pub fn setback(&self) -> Setback {
        self.known.lock().setback
    }

    /// A shift, or a snapshot, has brought the log to this time.
    pub fn restart(&self, time: LogTime, setback: Setback) {
        let mut known = self.known.lock();
        known.setback = setback;
        if self.now().is_some_and(|before| before.shifts() < time.shifts()) {
            known.lag = 0;
        }
        self.reach(time);
    }

    /// Milliseconds by which this machine's clock is ahead of it.
    pub fn skew(&self) -> Option<i64> {
        Some(self.clock.machine() as i64 - self.now()?.millis() as i64)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::*;

    const NOW: Millis = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn clock() -> LogClock {
        LogClock::new(Clock::Simulated { base: NOW, start: Instant::now() })
    }

    fn between(least: i64, most: i64) -> Offsets {
        Offsets { least, most }
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_by_itself_and_jumps_only_as_far_as_a_majority_is_sure() {
        let clock = clock();
        assert_eq!(clock.now(), None);
        clock.reach(LogTime(NOW - 5_000));
        advance(Duration::from_millis(101)).await;
        assert_eq!(clock.now(), Some(LogTime(NOW - 4_900)));
        clock.agree(between(0, HOUR));
        assert_eq!((clock.now(), clock.wanted_shift()), (Some(LogTime(NOW + 101)), None));
        clock.agree(between(-HOUR, 0));
        assert_eq!((clock.now(), clock.wanted_shift()), (Some(LogTime(NOW + 101)), None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_of_a_clock_that_agrees_leaves_it_no_jump_to_make() {
        let clock = clock();
        assert_eq!(clock.heard(NOW - 80, 100), between(0, 20));
        assert_eq!(clock.heard(NOW - 120, 100), between(-20, -20), "a little behind");
        assert_eq!(
            clock.heard(NOW - 3_000, 3_000),
            between(SLACK - 3_000, 0),
            "this one must not count twice"
        );
        assert_eq!(clock.heard(NOW - HOUR as u64, 100), between(-HOUR, 100 - HOUR), "either may be wrong");
    }

    #[tokio::test(start_paused = true)]
    async fn time_that_it_lacked_while_in_use_is_made_up_for_by_a_shift() {
        let (leader, follower) = (clock(), clock());
        leader.reach(LogTime(NOW - 60_000 + 1));
        leader.agree(between(-HOUR, 0));
        follower.follow(LogTime(NOW - 60_000 + 1));
        for clock in [leader, follower] {
            clock.note_use();
            clock.agree(between(0, 0));
            let (time, shift) = clock.now().zip(clock.wanted_shift()).unwrap();
            assert!(time.millis().abs_diff(NOW - 60_000) <= 1 && shift.by.abs_diff(60_000) <= 1, "{shift:?}");
            clock.restart(time.shifted(shift).unwrap(), Setback::default());
            clock.agree(between(HOUR, HOUR));
            assert_eq!((clock.now().unwrap().millis(), clock.wanted_shift()), (NOW + HOUR as u64, None));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn so_is_a_fraction_of_a_second_unless_a_slow_answer_explains_it() {
        for (first, by) in [(between(-HOUR, 0), Some(300)), (between(-300, 0), None)] {
            let clock = clock();
            clock.reach(LogTime(NOW - 300 + 1));
            clock.agree(first);
            clock.note_use();
            (0..2).for_each(|_| clock.agree(between(0, 0)));
            assert_eq!(clock.wanted_shift().map(|shift| shift.by), by);
            assert_eq!(clock.now(), Some(LogTime(NOW - by.unwrap_or(0) as u64)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_that_it_lacked_while_nothing_was_written_has_passed() {
        let clock = clock();
        clock.reach(LogTime(NOW - 60_000));
        clock.agree(between(-HOUR, 0));
        clock.agree(between(0, 0));
        assert_eq!((clock.now(), clock.wanted_shift()), (Some(LogTime(NOW)), None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_that_is_ahead_is_shifted_back_and_entries_from_before_move_it_no_more() {
        let (clock, ahead) = (clock(), LogTime(NOW + HOUR as u64 + 1));
        clock.reach(ahead);
        clock.agree(between(0, 0));
        let shift = clock.wanted_shift().unwrap();
        assert_eq!(shift, Shift { after: 0, by: -HOUR });
        let shifted = ahead.shifted(shift).unwrap();
        clock.restart(shifted, Setback::default());
        clock.reach(ahead);
        clock.follow(ahead);
        assert_eq!((clock.now().unwrap().millis(), clock.wanted_shift()), (NOW, None));
        assert_eq!(shifted.shifted(shift), None, "proposed twice");
    }

    #[tokio::test(start_paused = true)]
    async fn clocks_that_return_from_a_setback_undo_it_instead_of_expiring_keys() {
        let (clock, to) = (clock(), NOW - HOUR as u64);
        let shifted = LogTime(NOW + 1).shifted(Shift { after: 0, by: -HOUR }).unwrap();
        clock.restart(shifted, Setback { by: HOUR as u64, to });
        clock.agree(between(60_000 - HOUR, 60_000 - HOUR));
        assert_eq!(clock.now().unwrap().millis(), to + 60_000, "a shorter jump is time that has passed");
        clock.agree(between(90_000, 90_000));
        assert_eq!(clock.now().unwrap().millis(), to + 90_000, "and so is what goes beyond the setback");
        assert_eq!(clock.wanted_shift(), Some(Shift { after: 1, by: HOUR }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_whose_time_runs_faster_than_its_leader_s_keeps_nothing_of_that() {
        let clock = clock();
        clock.follow(LogTime(NOW));
        advance(Duration::from_secs(60)).await;
        clock.follow(LogTime(NOW + 59_900));
        assert_eq!(clock.now(), Some(LogTime(NOW + 59_999)), "a message takes its time");
        clock.follow(LogTime(NOW + 55_000));
        assert_eq!(clock.now(), Some(LogTime(NOW + 54_999)));
    }
}
