//! How long requests take where they execute. The times go back with the replies, for SLOWLOG and the statistics.

use std::time::Duration;

// Virtual in the simulation, whose runs have to replay exactly.
use tokio::time::Instant;

/// Of the requests of a write batch or a transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Of all together.
    pub total: Duration,
    /// Of each, in order; empty if they were not timed one by one.
    pub each: Vec<Duration>,
}

impl From<Duration> for Times {
    fn from(total: Duration) -> Self {
        Times { total, each: Vec::new() }
    }
}

/// By default it does not run, and never reads the clock.
#[derive(Default)]
pub struct Stopwatch {
    lap_began: Option<Instant>,
    earlier: Duration,
    times: Times,
}

impl Stopwatch {
    /// One that runs.
    pub fn start() -> Self {
        Stopwatch { lap_began: Some(Instant::now()), ..Stopwatch::default() }
    }

    /// The request at hand has taken so long before, as a script has on its leader.
    pub fn add(&mut self, time: Duration) {
        self.earlier += time;
    }

    /// A request has ended.
    pub fn lap(&mut self) {
        let took = self.split();
        self.times.each.extend(took);
    }

    /// The step with this number has ended. If it is a transaction, the laps of its requests become one.
    pub fn end_step(&mut self, step: usize) {
        if let Some(took) = self.split() {
            let inner = self.times.each.drain(step.min(self.times.each.len())..).sum::<Duration>();
            self.times.each.push(took + inner);
        }
    }

    /// `None`: it has not run.
    pub fn stop(mut self) -> Option<Times> {
        self.split().map(|_| self.times)
    }

    fn split(&mut self) -> Option<Duration> {
        let began = self.lap_began.as_mut()?;
        let now = Instant::now();
        let took = now - std::mem::replace(began, now) + std::mem::take(&mut self.earlier);
        self.times.total += took;
        Some(took)
    }
}
