//! How often each command was called, how often that failed, and how long it took: INFO's commandstats and latencystats.
//!
//! Counted on every call, so each thread has figures of its own and writes them without a locked instruction. A clock reading
//! costs as much as a quick command: those that may be slow are timed each time, of the others one call in [`SAMPLED`], which
//! stands for all. It knows commands by number only.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

/// One in so many calls of a quick command is timed.
pub const SAMPLED: u64 = 64;
/// Commands told apart: more than there are. Further ones are counted as the last.
const COMMANDS: usize = 1024;
/// Threads with figures of their own; those beyond share, and may lose a call.
const STRIPES: usize = 64;
/// Durations are told apart by their power of two in nanoseconds, and four steps within it.
const BUCKETS: usize = 4 * 40;

/// Of one command on one thread.
#[derive(Debug, Default)]
pub struct Figures {
    /// Those that have executed.
    calls: AtomicU64,
    failures: AtomicU64,
    rejections: AtomicU64,
    /// Nanoseconds of the calls that were timed, each as often as it stands for others.
    time: AtomicU64,
    durations: OnceLock<Box<[AtomicU64; BUCKETS]>>,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Calls(Box<[OnceLock<Box<[Figures]>>]>);

/// Sums over all threads, of a command or of several.
#[derive(Clone, Debug, PartialEq)]
pub struct Sums {
    /// Calls.
    pub calls: u64,
    /// Of these, answered with an error.
    pub failures: u64,
    /// Requests that were refused before they could execute; they are no calls.
    pub rejections: u64,
    /// How long those took that were timed, and those that they stand for. It only grows.
    pub timed: Duration,
    durations: Vec<u64>,
}

/// How many threads write to each stripe.
static WRITERS: Mutex<[usize; STRIPES]> = Mutex::new([0; STRIPES]);

/// A thread's stripe. Threads come and go with the load, so each gives its own back.
struct Stripe(usize);

impl Stripe {
    fn take() -> Stripe {
        let mut writers = WRITERS.lock();
        let stripe = (0..STRIPES).min_by_key(|stripe| writers[*stripe]).unwrap_or(0);
        writers[stripe] += 1;
        Stripe(stripe)
    }
}

impl Drop for Stripe {
    fn drop(&mut self) {
        WRITERS.lock()[self.0] -= 1;
    }
}

fn add(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Relaxed).wrapping_add(by), Relaxed);
}

impl Figures {
    /// Counts a call; how many there were before.
    #[inline]
    pub fn call(&self) -> u64 {
        let before = self.calls.load(Relaxed);
        self.calls.store(before + 1, Relaxed);
        before
    }

    /// Whether the next call is the one in [`SAMPLED`] that is timed.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.calls.load(Relaxed).is_multiple_of(SAMPLED)
    }

    /// A call was answered with an error.
    pub fn fail(&self) {
        add(&self.failures, 1);
    }

    /// A request was refused before it could execute.
    pub fn reject(&self) {
        add(&self.rejections, 1);
    }

    /// A call took so long. If it was one in [`SAMPLED`] it stands for those before it too.
    pub fn took(&self, time: Duration, is_sampled: bool) {
        let is_first = self.calls.load(Relaxed) <= 1;
        let stands_for = if is_sampled && !is_first { SAMPLED } else { 1 };
        let nanos = time.as_nanos() as u64;
        add(&self.time, nanos.saturating_mul(stands_for));
        let durations = self.durations.get_or_init(|| Box::new([const { AtomicU64::new(0) }; BUCKETS]));
        add(&durations[bucket(nanos)], stands_for);
    }
}

fn bucket(nanos: u64) -> usize {
    let nanos = nanos.max(4);
    let power = nanos.ilog2();
    let quarter = nanos >> (power - 2) & 3;
    ((power as usize - 2) * 4 + quarter as usize).min(BUCKETS - 1)
}

/// The longest duration of a bucket, in nanoseconds.
fn longest(bucket: usize) -> u64 {
    let (power, quarter) = (bucket / 4 + 2, bucket as u64 % 4);
    (5 + quarter) << (power - 2)
}

impl Default for Calls {
    fn default() -> Self {
        Self((0..STRIPES).map(|_| OnceLock::new()).collect())
    }
}

impl Calls {
    /// The figures of the calling thread, by command.
    #[inline]
    pub fn here(&self) -> &[Figures] {
        thread_local!(static STRIPE: Stripe = Stripe::take());
        let stripe = STRIPE.with(|stripe| stripe.0);
        self.0[stripe].get_or_init(|| (0..COMMANDS).map(|_| Figures::default()).collect())
    }

    /// One command's, of the figures of a thread.
    #[inline]
    pub fn of(here: &[Figures], command: u16) -> &Figures {
        &here[(command as usize).min(COMMANDS - 1)]
    }

    /// A command's sums.
    pub fn sums(&self, command: u16) -> Sums {
        let mut sums = Sums::default();
        for figures in self.0.iter().filter_map(OnceLock::get).map(|here| Self::of(here, command)) {
            sums.calls += figures.calls.load(Relaxed);
            sums.rejections += figures.rejections.load(Relaxed);
            sums.failures += figures.failures.load(Relaxed);
            sums.timed += Duration::from_nanos(figures.time.load(Relaxed));
            for (sum, count) in
                sums.durations.iter_mut().zip(figures.durations.get().into_iter().flat_map(|all| all.iter()))
            {
                *sum += count.load(Relaxed);
            }
        }
        sums
    }

    /// Back to zero.
    pub fn reset(&self) {
        for figures in self.0.iter().filter_map(OnceLock::get).flat_map(|here| here.iter()) {
            [&figures.calls, &figures.failures, &figures.rejections, &figures.time]
                .iter()
                .for_each(|figure| figure.store(0, Relaxed));
            figures
                .durations
                .get()
                .into_iter()
                .flat_map(|all| all.iter())
                .for_each(|count| count.store(0, Relaxed));
        }
    }
}

impl Default for Sums {
    fn default() -> Self {
        Self { calls: 0, failures: 0, rejections: 0, timed: Duration::ZERO, durations: vec![0; BUCKETS] }
    }
}

impl Sums {
    /// Whether nothing was counted.
    pub fn is_empty(&self) -> bool {
        self.calls == 0 && self.failures == 0 && self.rejections == 0
    }

    /// How long all calls took: those that were timed stand for all.
    pub fn time(&self) -> Duration {
        let timed: u64 = self.durations.iter().sum();
        self.timed.mul_f64(self.calls as f64 / timed.max(1) as f64)
    }

    /// Takes another command's in.
    pub fn take_in(&mut self, other: &Sums) {
        self.calls += other.calls;
        self.failures += other.failures;
        self.rejections += other.rejections;
        self.timed += other.timed;
        self.durations.iter_mut().zip(&other.durations).for_each(|(sum, more)| *sum += more);
    }

    /// How many calls took less than each power of two nanoseconds from `first` up to `last`, and no less than the one
    /// before; at the end those that took longer. They only grow, as what scrapes them expects.
    pub fn by_powers(&self, first: u32, last: u32) -> Vec<(Option<Duration>, u64)> {
        let limits = (first..=last).map(|power| Some(bucket(1 << power)));
        let mut from = 0;
        let count = |limit: Option<usize>| {
            let to = limit.unwrap_or(BUCKETS);
            self.durations[std::mem::replace(&mut from, to)..to].iter().sum()
        };
        let counts: Vec<u64> = limits.chain([None]).map(count).collect();
        let bounds = (first..=last).map(|power| Some(Duration::from_nanos(1 << power))).chain([None]);
        bounds.zip(counts).collect()
    }

    /// How many calls took no longer than so many microseconds, for each power of two at which there are more. Where only some
    /// were timed they stand for all.
    pub fn histogram(&self) -> Vec<(u64, u64)> {
        let timed: u64 = self.durations.iter().sum();
        let (mut steps, mut seen) = (Vec::<(u64, u64)>::new(), 0);
        for (bucket, count) in self.durations.iter().enumerate().filter(|(_, count)| **count > 0) {
            seen += count;
            let micros = (longest(bucket) >> 10).next_power_of_two();
            let calls = (u128::from(self.calls) * u128::from(seen) / u128::from(timed)) as u64;
            match steps.last_mut().filter(|(step, _)| *step == micros) {
                Some(step) => step.1 = calls,
                None => steps.push((micros, calls)),
            }
        }
        steps
    }

    /// The time within which so many of a hundred timed calls were done; none: no call was timed.
    pub fn percentile(&self, percent: f64) -> Option<Duration> {
        let timed: u64 = self.durations.iter().sum();
        let wanted = (timed as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        let reached = self.durations.iter().position(|count| {
            seen += count;
            seen >= wanted.max(1)
        });
        reached.map(|bucket| Duration::from_nanos(longest(bucket)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_all_threads_are_summed() {
        let (calls, all) = (Calls::default(), std::sync::Barrier::new(3));
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let figures = Calls::of(calls.here(), 7);
                    // A thread that has ended leaves its figures to the next.
                    all.wait();
                    (0..100).for_each(|n| assert_eq!(figures.call(), n));
                    figures.fail();
                    figures.took(Duration::from_micros(10), false);
                });
            }
        });
        let sums = calls.sums(7);
        assert_eq!((sums.calls, sums.failures, sums.time()), (300, 3, Duration::from_millis(3)));
        assert_eq!(calls.sums(8).calls, 0);
        calls.reset();
        assert_eq!((calls.sums(7).calls, calls.sums(7).percentile(50.0)), (0, None));
    }

    #[test]
    fn percentiles_are_right_within_a_quarter() {
        let calls = Calls::default();
        let figures = Calls::of(calls.here(), u16::MAX);
        (1..=1000).for_each(|micros| figures.took(Duration::from_micros(micros), false));
        let histogram = calls.sums(u16::MAX).histogram();
        assert_eq!(histogram.last(), Some(&(1024, 0)), "none was counted");
        for (percent, micros) in [(50.0, 500.0), (99.0, 990.0), (99.9, 999.0)] {
            let found = calls.sums(u16::MAX).percentile(percent).unwrap().as_nanos() as f64 / 1000.0;
            assert!((1.0..1.25).contains(&(found / micros)), "{percent}: {found}");
        }
    }

    #[test]
    fn what_is_scraped_counts_each_call_once_and_only_grows() {
        let calls = Calls::default();
        let figures = Calls::of(calls.here(), 1);
        for _ in 0..=SAMPLED {
            if figures.call().is_multiple_of(SAMPLED) {
                figures.took(Duration::from_nanos(1023), true);
            }
        }
        figures.took(Duration::from_nanos(1024), false);
        figures.took(Duration::from_secs(60), false);
        let mut sums = calls.sums(1);
        let counts = |sums: &Sums| sums.by_powers(10, 12).iter().map(|(_, count)| *count).collect::<Vec<_>>();
        assert_eq!(counts(&sums), [SAMPLED + 1, 1, 0, 1]);
        sums.take_in(&calls.sums(1));
        assert_eq!(counts(&sums), [2 * SAMPLED + 2, 2, 0, 2]);
    }
}
