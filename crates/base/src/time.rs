//! Time as the rest of the code sees it: one [`Clock`] a node, handed in at start.
//!
//! What decides takes the time as an argument; only the shell (server, node, proposer) asks a `Clock`. A simulated
//! clock follows tokio's timer, so a run in virtual time is a function of its seed. Keys do not expire by this clock, but by
//! their shard's [`LogClock`](crate::log_clock::LogClock).

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Sleep, sleep_until};

use crate::platform::uptime;

/// Unix time in milliseconds; deadlines (`expires_at`) are absolute values of it.
pub type Millis = u64;

/// Where time comes from. It tells two: the process's, which never jumps, and the machine's, which anybody may set.
#[derive(Clone, Copy, Debug)]
pub enum Clock {
    /// The real one.
    System,
    /// Virtual time: `base` at the moment `start` of tokio's timer.
    Simulated {
        /// Wall time at `start`.
        base: Millis,
        /// The timer's instant that stands for `base`.
        start: tokio::time::Instant,
    },
    /// The same on a machine whose clock a simulation sets: see [`Clock::told`].
    Told {
        /// The machine's time.
        machine: &'static AtomicU64,
        /// What it was at `start`.
        base: Millis,
        /// When the process began.
        start: tokio::time::Instant,
    },
}

impl Clock {
    /// Of a simulated process that begins now, on a machine whose time is `machine`.
    pub fn told(machine: &'static AtomicU64) -> Clock {
        Clock::Told { machine, base: machine.load(Ordering::Relaxed), start: tokio::time::Instant::now() }
    }

    /// The process's time: the machine's at the start, and what has passed since. For durations.
    pub fn now(&self) -> Millis {
        self.now_micros() / 1000
    }

    /// The process's time in microseconds.
    pub fn now_micros(&self) -> u64 {
        match self {
            Clock::System => BEGUN.0 + uptime().saturating_sub(BEGUN.1).as_micros() as u64,
            Clock::Simulated { base, start } | Clock::Told { base, start, .. } => {
                base * 1000 + start.elapsed().as_micros() as u64
            }
        }
    }

    /// The machine's time in microseconds.
    pub fn machine_micros(&self) -> u64 {
        match self {
            Clock::System => unix_micros(),
            Clock::Simulated { base, start } => base * 1000 + start.elapsed().as_micros() as u64,
            Clock::Told { machine, .. } => machine.load(Ordering::Relaxed) * 1000,
        }
    }

    /// The machine's time. For timestamps that people read.
    pub fn machine(&self) -> Millis {
        self.machine_micros() / 1000
    }

    /// What the machine's clock, as it is set now, calls a moment of the process's time.
    pub fn on_machine(&self, moment: Millis) -> Millis {
        let ahead = self.machine() as i64 - self.now() as i64;
        // The two are not read at once: a timestamp must not flicker by that.
        if ahead.abs() < SET_BY { moment } else { moment.saturating_add_signed(ahead) }
    }
}

/// A machine whose clock differs from the process's by so many milliseconds has been set.
const SET_BY: i64 = 1000;

/// A timer for deadlines that follow each other and hardly ever come. To set one of tokio's for each may cost a system call;
/// this one is put off only when it fires. So it may wake its task once in vain.
#[derive(Debug, Default)]
pub struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Ready once `deadline` has passed.
    pub fn poll(&mut self, deadline: tokio::time::Instant, context: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if deadline < sleep.deadline() {
            sleep.as_mut().reset(deadline);
        }
        while sleep.as_mut().poll(context).is_ready() {
            if tokio::time::Instant::now() >= deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
        Poll::Pending
    }

    /// What `work` comes to; `None`: it takes longer than `limit`.
    pub async fn within<T>(&mut self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        self.before(tokio::time::Instant::now() + limit, work).await
    }

    /// The same with a deadline.
    pub async fn before<T>(
        &mut self,
        deadline: tokio::time::Instant,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = poll_fn(|context| self.poll(deadline, context)) => None,
        }
    }
}

/// The machine's time in microseconds, and its uptime, when this process first asked.
static BEGUN: LazyLock<(u64, Duration)> = LazyLock::new(|| (unix_micros(), uptime()));

fn unix_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_process_s_time_does_not_jump_with_the_machine_s() {
        static MACHINE: AtomicU64 = AtomicU64::new(5_000);
        let clock = Clock::told(&MACHINE);
        tokio::time::advance(Duration::from_secs(1)).await;
        MACHINE.store(90_000, Ordering::Relaxed);
        assert_eq!((clock.now(), clock.machine(), clock.on_machine(5_000)), (6_000, 90_000, 89_000));
    }

    #[test]
    fn the_system_s_clock_is_the_machine_s() {
        let (now, machine) = (Clock::System.now() * 1000, unix_micros());
        assert!(now.abs_diff(machine) < 60_000_000, "{now} is not {machine}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_alarm_keeps_each_limit_whatever_the_one_before_was() {
        let mut alarm = Alarm::default();
        for (limit, work) in [(100, 10), (20, 50), (30, 10), (200, 150), (200, 250)] {
            let [limit, work] = [limit, work].map(Duration::from_millis);
            let begun = tokio::time::Instant::now();
            let done = alarm.within(limit, tokio::time::sleep(work)).await;
            assert_eq!((done.is_some(), begun.elapsed()), (work < limit, work.min(limit)));
        }
    }
}
