//! The portable side: only what macOS and Linux both have. The parent module documents each function.

use std::env::consts::{ARCH, OS};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use parking_lot::Mutex;

use crate::platform::figures::{Running, Vitals};

pub const HAS_ALLOCATOR_THREAD: bool = false;

/// `OPEN_MAX` of macOS, which may refuse more even under an unlimited hard limit.
pub const MAX_OPEN_FILES: u64 = 10_240;

/// A wall clock that gains no more than this between two readings only runs at another rate. No suspension is so short.
const MAX_DRIFT: Duration = Duration::from_millis(2);

/// A wall clock that was set back may hide a suspension, so that counts as one of this length: enough to end all leases,
/// the fence's too.
const SET_BACK: Duration = Duration::from_secs(1);

/// The wall clock, read between two readings of the monotonic clock, since the thread may be held up at any point.
#[derive(Clone, Copy)]
struct Reading {
    before: Instant,
    wall: SystemTime,
    after: Instant,
}

impl Reading {
    fn now() -> Self {
        Self { before: Instant::now(), wall: SystemTime::now(), after: Instant::now() }
    }
}

/// The monotonic clock, plus every jump of the wall clock.
///
/// Only the wall clock is sure to go on during a suspension, and a suspension cannot be told from a clock that was set forward. Both
/// count as time that has passed, so leases, the fence and bounds of staleness run out early rather than late.
struct Uptime {
    last: Reading,
    total: Duration,
}

impl Uptime {
    fn advance(&mut self, now: Reading) -> Duration {
        let jump = match now.wall.duration_since(self.last.wall) {
            Ok(passed) => passed.saturating_sub(now.after - self.last.before),
            Err(_) => SET_BACK,
        };
        if jump > MAX_DRIFT {
            self.total += jump;
        }
        self.total += now.after - self.last.after;
        self.last = now;
        self.total
    }
}

pub fn uptime() -> Duration {
    static UPTIME: LazyLock<Mutex<Uptime>> =
        LazyLock::new(|| Mutex::new(Uptime { last: Reading::now(), total: Duration::ZERO }));
    // The clocks are read under the lock, so that the readings are in order.
    let mut uptime = UPTIME.lock();
    uptime.advance(Reading::now())
}

pub fn boot_id() -> Option<u128> {
    None
}

pub fn memory_limit() -> Option<u64> {
    None
}

pub fn vitals() -> Vitals {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok();
    let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
    Vitals {
        cpu_user: usage.map(|usage| seconds(usage.user_time())),
        cpu_system: usage.map(|usage| seconds(usage.system_time())),
        os: format!("{OS} {ARCH}"),
        ..Vitals::default()
    }
}

/// macOS has no transparent huge pages.
pub fn disable_huge_pages() -> io::Result<()> {
    Ok(())
}

pub fn thread_id() -> Option<i32> {
    None
}

pub fn is_thread_waiting(_thread: i32) -> Option<bool> {
    None
}

pub fn inspect(pid: i32) -> Option<Running> {
    let mut ps = Command::new("ps");
    ps.args(["-o", "stat=", "-o", "lstart=", "-p", &pid.to_string()]);
    // The start time has to read the same from every shell.
    ps.env("LC_ALL", "C").env("TZ", "UTC0").env_remove("COLUMNS");
    parse_ps(&String::from_utf8_lossy(&ps.output().ok()?.stdout))
}

fn parse_ps(line: &str) -> Option<Running> {
    let mut words = line.split_whitespace();
    let state = words.next()?;
    // With `l`, other threads of the zombie still hold its ports and locks.
    let has_ended = state.starts_with('Z') && !state.contains('l');
    (!has_ended)
        .then(|| Running { is_paused: state.starts_with('T'), birth: Vec::from_iter(words).join("-") })
}

/// `ps` does not show where one argument ends and the next begins.
pub fn arguments(_pid: i32) -> Option<Vec<OsString>> {
    None
}

pub fn preallocate(_file: &File, _bytes: Range<u64>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn punch_hole(_file: &File, _bytes: Range<u64>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn uncache(_file: &File) {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suspend::NOTICED;

    /// The uptime after each reading of `[before, wall, after]`, all in milliseconds. The wall clock begins at 1000.
    fn uptimes(readings: &[[u64; 3]]) -> Vec<u128> {
        let start = Instant::now();
        let reading = |times: [u64; 3]| {
            let [before, wall, after] = times.map(Duration::from_millis);
            Reading { before: start + before, wall: SystemTime::UNIX_EPOCH + wall, after: start + after }
        };
        let mut uptime = Uptime { last: reading([0, 1000, 0]), total: Duration::ZERO };
        readings.iter().map(|times| uptime.advance(reading(*times)).as_millis()).collect()
    }

    #[test]
    fn a_suspension_counts_in_full_and_once() {
        assert_eq!(uptimes(&[[10, 1010, 10], [20, 6020, 20], [30, 6030, 30]]), [10, 5020, 5030]);
    }

    #[test]
    fn a_clock_that_is_set_back_ends_leases_and_hides_no_later_suspension() {
        let times = uptimes(&[[10, 0, 10], [20, 510, 20]]);
        assert!(times[0] > 10 + NOTICED.as_millis());
        assert_eq!(times[1] - times[0], 510);
    }

    #[test]
    fn neither_drift_nor_a_thread_that_was_held_up_is_a_suspension() {
        assert_eq!(uptimes(&[[100, 1102, 100], [200, 1204, 200], [300, 1306, 300]]), [100, 200, 300]);
        assert_eq!(uptimes(&[[10, 1500, 500], [510, 1510, 900], [910, 1910, 910]]), [500, 900, 910]);
    }

    #[test]
    fn the_states_of_ps_are_read() {
        let paused = Running { is_paused: true, birth: "Sat-Jan-2-10:00:00-2027".to_owned() };
        assert_eq!(parse_ps("T+   Sat Jan  2 10:00:00 2027  \n"), Some(paused));
        assert!(parse_ps("Zl Sat Jan  2 10:00:00 2027").is_some());
        assert_eq!(parse_ps("Z+ Sat Jan  2 10:00:00 2027"), None);
        assert_eq!(parse_ps(""), None);
    }
}
