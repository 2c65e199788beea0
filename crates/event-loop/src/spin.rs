//! Whether a loop without a task polls its sockets again instead of sleeping. Pure: it is told what happens, and when.
//!
//! Under load the next request, or a follower's answer, is often less than a wake-up away. So the loop **spins** through the start
//! of a **gap** between tasks, and offers its core to other threads before each poll. One that computes would keep the core for a
//! whole time slice, whereas a sleeper gets it back at once. Beside such threads the loop does not spin.

use std::time::{Duration, Instant};

/// A gap is spun through for so long.
const WINDOW: Duration = Duration::from_micros(200);
/// What a poll costs at most. The rest of a longer one was other threads' time.
const POLL: Duration = Duration::from_micros(5);
/// Tasks earn the time for spinning: half of what they take beyond this part of all time.
const QUIET_PART: u32 = 20;
/// Spinning needs so much credit, and twice as much can be saved.
const RESERVE: Duration = Duration::from_millis(2);
/// A poll that took so long has lost its core to a thread that computes.
const SLICE: Duration = Duration::from_millis(1);
/// Each gap adds one to the trust, up to this, ...
const MAX_TRUST: u32 = 32;
/// ... and each lost core takes so much.
const LOSS: u32 = 5;
/// Without trust, spinning pauses for so long.
const PAUSE: Duration = Duration::from_millis(250);

/// See the module's documentation.
pub struct Spin {
    /// Processor time that spinning has taken, about.
    pub spent: Duration,
    credit: Duration,
    /// When the last gap began, and the time that all tasks had taken by then.
    gap: (Instant, Duration),
    /// The end of the spinning in that gap.
    until: Instant,
    /// When the poll under way began, if it spins.
    polling: Option<Instant>,
    trust: u32,
    paused_until: Instant,
}

impl Spin {
    /// Without credit.
    pub fn new(now: Instant) -> Spin {
        Spin {
            spent: Duration::ZERO,
            credit: Duration::ZERO,
            gap: (now, Duration::ZERO),
            until: now,
            polling: None,
            trust: 2 * LOSS,
            paused_until: now,
        }
    }

    /// Whether a poll that begins without a ready task spins. `busy`: the time that all tasks have taken so far.
    pub fn begin_poll(&mut self, busy: Duration, now: Instant) -> bool {
        if busy != self.gap.1 {
            self.begin_gap(busy, now);
        }
        self.polling = (now < self.until).then_some(now);
        self.polling.is_some()
    }

    fn begin_gap(&mut self, busy: Duration, now: Instant) {
        let (since, before) = std::mem::replace(&mut self.gap, (now, busy));
        let quiet = (now - since) / QUIET_PART;
        self.credit = (self.credit + (busy - before) / 2).saturating_sub(quiet / 2).min(2 * RESERVE);
        self.until = now;
        if self.credit >= RESERVE && now >= self.paused_until {
            self.until += WINDOW;
            self.trust = (self.trust + 1).min(MAX_TRUST);
        }
    }

    /// Any poll has ended.
    pub fn end_poll(&mut self, now: Instant) {
        let Some(begun) = self.polling.take() else { return };
        let took = now - begun;
        self.spent += took.min(POLL);
        self.credit = self.credit.saturating_sub(took.min(POLL));
        if took >= SLICE {
            self.trust = self.trust.saturating_sub(LOSS);
        }
        if self.trust == 0 {
            self.trust = LOSS;
            self.paused_until = now + PAUSE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The part of all time that is spun, if each task, gap and spinning poll takes so many microseconds.
    fn spun(task: u64, gap: u64, poll: u64) -> f64 {
        let [task, gap, poll] = [task, gap, poll].map(Duration::from_micros);
        let begun = Instant::now();
        let mut spin = Spin::new(begun);
        let mut now = begun;
        let mut spun = Duration::ZERO;
        for tasks in 1..20_000 {
            now += task;
            let next = now + gap;
            while now < next && spin.begin_poll(task * tasks, now) {
                now += poll;
                spun += poll;
                spin.end_poll(now);
            }
            now = now.max(next);
        }
        spun.div_duration_f64(now - begun)
    }

    #[test]
    fn a_busy_loop_spins_through_short_gaps_and_a_quiet_one_never() {
        assert!(spun(400, 100, 2) > 0.19);
        assert_eq!(spun(40, 960, 2), 0.0);
    }

    #[test]
    fn spinning_takes_under_half_of_the_tasks_time() {
        assert!((0.05..0.1).contains(&spun(40, 160, 2)));
    }

    #[test]
    fn little_time_is_lost_to_a_thread_that_computes() {
        assert!(spun(400, 100, 3000) < 0.03);
    }
}
