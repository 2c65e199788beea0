//! One budget of processor time for a node's **chores**: snapshots, defragmentation, and telling replicas which keys were read.
//!
//! A chore works in steps. It has each step [measured](measure), and asks for its [`rest`] before the next one. [`Budget`] decides,
//! and is told the time. The process has one, because it goes by the process's clock. Until [`start`] nothing rests, so a
//! simulation does not depend on that clock.

use std::time::{Duration, Instant};

use nix::time::ClockId;
use parking_lot::Mutex;

/// Chores get so much for each second of a busy node's other work. That stays below a tenth of both together, which leaves room for
/// the wake-ups between the steps.
const SHARE: f64 = 0.1;
/// A node is busy while its other work takes so many cores.
const BUSY_CORES: f64 = 0.2;
/// The other work is averaged over at least so long.
const WINDOW: Duration = Duration::from_millis(200);
/// No rest is longer, so that one costly step stops no chore for long.
const MAX_REST: Duration = Duration::from_millis(250);

/// With the moment from which it counts time.
static BUDGET: Mutex<Option<(Budget, Instant)>> = Mutex::new(None);

/// Background work that shares the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chore {
    /// Encoding snapshots, and writing their files.
    Snapshots,
    /// Closing the allocator's gaps.
    Defrag,
    /// Telling other replicas which keys were read, and hearing it from them.
    AccessTimes,
}

/// For INFO and /metrics, in the order of [`Chore`].
const NAMES: [&str; 3] = ["snapshots", "defrag", "access_times"];

/// Spaces steps as a leaky bucket does: each moves one shared moment ahead by the time that earns its cost, and rests until then.
#[derive(Debug, Default)]
struct Budget {
    /// By chore: all processor time, and the part of it since the chore's last rest.
    spent: [Duration; NAMES.len()],
    unpaid: [Duration; NAMES.len()],
    paid_at: Duration,
    /// When the window began, and the processor time of the other work until then.
    window_start: Duration,
    other_work: Duration,
    /// What the other work took in the last window.
    cores: f64,
    /// How many [`Haste`]s there are.
    hastes: usize,
}

impl Budget {
    fn charge(&mut self, chore: Chore, cost: Duration) {
        self.spent[chore as usize] += cost;
        self.unpaid[chore as usize] += cost;
    }

    /// Follows the load. `used` reads the processor time of the whole process.
    fn observe(&mut self, now: Duration, used: impl FnOnce() -> Duration) {
        let window = now.saturating_sub(self.window_start);
        if window >= WINDOW {
            let other_work = used().saturating_sub(self.spent.iter().sum());
            self.cores = other_work.saturating_sub(self.other_work).div_duration_f64(window);
            self.other_work = other_work;
            self.window_start = now;
        }
    }

    fn rest(&mut self, chore: Chore, is_pressing: bool, now: Duration) -> Duration {
        let cost = std::mem::take(&mut self.unpaid[chore as usize]);
        let is_awaited = chore == Chore::Snapshots && self.hastes > 0;
        if is_pressing || is_awaited || self.cores < BUSY_CORES {
            return Duration::ZERO;
        }
        let rest = (self.paid_at.saturating_sub(now) + cost.div_f64(SHARE * self.cores)).min(MAX_REST);
        self.paid_at = now + rest;
        rest
    }
}

/// Gives this process its budget.
pub fn start() {
    BUDGET.lock().get_or_insert_with(|| (Budget::default(), Instant::now()));
}

fn with_budget<R: Default>(f: impl FnOnce(&mut Budget, Duration) -> R) -> R {
    BUDGET.lock().as_mut().map(|(budget, started)| f(budget, started.elapsed())).unwrap_or_default()
}

/// Zero where the system does not tell.
fn read(clock: ClockId) -> Duration {
    clock.now().map(Duration::from).unwrap_or_default()
}

/// Does a step of a chore on this thread. Time in which the thread waits costs nothing.
pub fn measure<R>(chore: Chore, step: impl FnOnce() -> R) -> R {
    let begun = read(ClockId::CLOCK_THREAD_CPUTIME_ID);
    let result = step();
    let cost = read(ClockId::CLOCK_THREAD_CPUTIME_ID).saturating_sub(begun);
    with_budget(|budget, _| budget.charge(chore, cost));
    result
}

/// Takes the place of [`measure`] for a chore that is all that the calling thread has ever done.
pub fn measure_thread(chore: Chore) {
    let used = read(ClockId::CLOCK_THREAD_CPUTIME_ID);
    with_budget(|budget, _| budget.charge(chore, used.saturating_sub(budget.spent[chore as usize])));
}

/// How long a chore is to rest for its steps since it last asked. If memory or the disk `is_pressing`, those steps are outside the
/// budget: they delay neither this chore nor another.
pub fn rest(chore: Chore, is_pressing: bool) -> Duration {
    with_budget(|budget, now| {
        budget.observe(now, || read(ClockId::CLOCK_PROCESS_CPUTIME_ID));
        budget.rest(chore, is_pressing, now)
    })
}

/// Each chore's name, and its processor time since the start.
pub fn spent() -> Vec<(&'static str, Duration)> {
    NAMES.into_iter().zip(with_budget(|budget, _| budget.spent)).collect()
}

/// While one exists, all snapshots are outside the budget: the one that is needed may wait for its turn behind any other.
#[must_use]
pub struct Haste(());

impl Haste {
    /// Lasts until it is dropped.
    pub fn begin() -> Self {
        with_budget(|budget, _| budget.hastes += 1);
        Self(())
    }
}

impl Drop for Haste {
    fn drop(&mut self) {
        with_budget(|budget, _| budget.hastes = budget.hastes.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(500);
    const RUN: Duration = Duration::from_secs(20);

    /// The cores that each of three endless chores gets beside other work of so many.
    fn cores_beside(other: f64, pressing: Option<Chore>, hastes: usize) -> [f64; 3] {
        let mut budget = Budget { cores: other, hastes, ..Budget::default() };
        let mut steps = [Chore::Snapshots, Chore::Defrag, Chore::AccessTimes].map(|chore| (STEP, chore));
        while let Some((now, chore)) = steps.iter_mut().filter(|step| step.0 <= RUN).min_by_key(|step| step.0)
        {
            budget.charge(*chore, STEP);
            let used = now.mul_f64(other) + budget.spent.iter().sum();
            budget.observe(*now, || used);
            *now += budget.rest(*chore, pressing == Some(*chore), *now) + STEP;
        }
        budget.spent.map(|spent| spent.div_duration_f64(RUN))
    }

    #[test]
    fn chores_share_a_tenth_of_a_busy_node() {
        for other in [0.25, 1.0, 8.0] {
            let each = cores_beside(other, None, 0);
            let all: f64 = each.iter().sum();
            assert!((0.08..0.1).contains(&(all / (all + other))), "{each:?} beside {other}");
            assert!(each.iter().all(|cores| *cores > all / 4.0), "{each:?}");
        }
    }

    #[test]
    fn chores_alone_make_no_node_busy() {
        assert_eq!(cores_beside(0.1, None, 0), [1.0; 3]);
    }

    #[test]
    fn a_chore_that_is_needed_neither_rests_nor_starves_the_others() {
        let percent = |each: [f64; 3]| each.map(|cores| (cores * 100.0).round());
        assert_eq!(percent(cores_beside(1.0, Some(Chore::Defrag), 0)), [5.0, 100.0, 5.0]);
        assert_eq!(percent(cores_beside(1.0, None, 1)), [100.0, 5.0, 5.0]);
    }

    #[test]
    fn rests_are_bounded_and_end_with_the_load() {
        let mut budget = Budget::default();
        budget.observe(RUN, || RUN);
        budget.charge(Chore::Defrag, RUN);
        assert_eq!(budget.rest(Chore::Defrag, false, RUN), MAX_REST);
        budget.observe(RUN + WINDOW, || 2 * RUN);
        assert_eq!(budget.rest(Chore::Defrag, false, RUN + WINDOW), Duration::ZERO);
    }
}
