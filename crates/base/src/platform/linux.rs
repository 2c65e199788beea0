//! The Linux side. The parent module documents each function.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::time::{ClockId, clock_gettime};

use crate::platform::figures::{Running, Vitals};

pub const HAS_ALLOCATOR_THREAD: bool = true;

/// A descriptor is a C `int`.
pub const MAX_OPEN_FILES: u64 = i32::MAX as u64;

/// Clock ticks a second in `/proc/self/stat`: Linux's USER_HZ, the same on every architecture we build for.
const TICKS: f64 = 100.0;

/// Fields of `/proc/PID/stat`, numbered as in proc(5).
const STATE: usize = 3;
const USER_TICKS: usize = 14;
const SYSTEM_TICKS: usize = 15;
const THREADS: usize = 20;
const START_TIME: usize = 22;

#[inline]
pub fn uptime() -> Duration {
    // Linux has had this clock since 2.6.39.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

pub fn boot_id() -> Option<u128> {
    let digits = read("/proc/sys/kernel/random/boot_id")?.trim().replace('-', "");
    u128::from_str_radix(&digits, 16).ok().filter(|boot| *boot != 0)
}

pub fn memory_limit() -> Option<u64> {
    memory_by(read)
}

/// The lowest of the machine's memory and the limits of the process's control group and all above it.
fn memory_by(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let machine = read("/proc/meminfo").and_then(|text| kilobytes(&text, "MemTotal:"));
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let files = groups.lines().filter_map(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", path] => Some(("/sys/fs/cgroup", path, "memory.max")),
        [_, controllers, path] if controllers.split(',').any(|name| name == "memory") => {
            Some(("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"))
        }
        _ => None,
    });
    // A container may see its own group at the root, under a path that only the host has.
    let limits = files.flat_map(|(root, path, file)| {
        let groups = std::path::Path::new(path).ancestors();
        groups.map(move |group| format!("{root}{}/{file}", group.to_string_lossy().trim_end_matches('/')))
    });
    limits.filter_map(|path| read(&path)?.trim().parse().ok()).chain(machine).min()
}

pub fn vitals() -> Vitals {
    let status = read("/proc/self/status").unwrap_or_default();
    let memory = read("/proc/meminfo").unwrap_or_default();
    let stat = read("/proc/self/stat").unwrap_or_default();
    let release = read("/proc/sys/kernel/osrelease").unwrap_or_default();
    // Programs expect every field of INFO on Linux, also where a sandbox hides parts of /proc.
    let size = |text: &str, name| Some(kilobytes(text, name).unwrap_or(0));
    Vitals {
        resident: size(&status, "VmRSS:"),
        resident_files: size(&status, "RssFile:"),
        resident_peak: size(&status, "VmHWM:"),
        cpu_user: seconds(&stat, USER_TICKS).or(Some(0.0)),
        cpu_system: seconds(&stat, SYSTEM_TICKS).or(Some(0.0)),
        machine_memory: size(&memory, "MemTotal:"),
        os: format!("Linux {} {}", release.trim(), std::env::consts::ARCH),
    }
}

pub fn disable_huge_pages() -> io::Result<()> {
    Ok(nix::sys::prctl::set_thp_disable(true)?)
}

pub fn thread_id() -> Option<i32> {
    Some(nix::unistd::gettid().as_raw())
}

pub fn is_thread_waiting(thread: i32) -> Option<bool> {
    let stat = read(&format!("/proc/self/task/{thread}/stat"))?;
    Some(matches!(field(&stat, STATE)?, "S" | "D"))
}

pub fn inspect(pid: i32) -> Option<Running> {
    let stat = read(&format!("/proc/{pid}/stat"))?;
    let state = field(&stat, STATE)?;
    // The first thread shows as ended while others still hold the process's ports and locks.
    if state == "Z" && field(&stat, THREADS)? == "1" {
        return None;
    }
    Some(Running { is_paused: state == "T", birth: field(&stat, START_TIME)?.to_owned() })
}

pub fn arguments(pid: i32) -> Option<Vec<OsString>> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let words = line.strip_suffix(&[0])?.split(|byte| *byte == 0).skip(1);
    Some(words.map(|word| OsString::from_vec(word.to_vec())).collect())
}

pub fn preallocate(file: &File, bytes: Range<u64>) -> io::Result<()> {
    change_space(file, FallocateFlags::empty(), bytes)
}

pub fn punch_hole(file: &File, bytes: Range<u64>) -> io::Result<()> {
    change_space(file, FallocateFlags::FALLOC_FL_PUNCH_HOLE, bytes)
}

fn change_space(file: &File, flags: FallocateFlags, bytes: Range<u64>) -> io::Result<()> {
    let start = i64::try_from(bytes.start).map_err(io::Error::other)?;
    let end = i64::try_from(bytes.end).map_err(io::Error::other)?;
    match fallocate(file, flags | FallocateFlags::FALLOC_FL_KEEP_SIZE, start, end - start) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Err(io::ErrorKind::Unsupported.into()),
        done => Ok(done?),
    }
}

pub fn uncache(file: &File) {
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

/// A program's name in these files need not be UTF-8.
fn read(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// The value of a line `name   123 kB`, in bytes.
fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// A field behind the program's name, which stands in parentheses and may hold blanks.
fn field(stat: &str, number: usize) -> Option<&str> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number - STATE)
}

fn seconds(stat: &str, number: usize) -> Option<f64> {
    Some(field(stat, number)?.parse::<f64>().ok()? / TICKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> Option<u64> {
        let machine = [("/proc/meminfo", "MemTotal:   8 kB\nMemFree: 1 kB\n")];
        memory_by(|path| {
            files.iter().chain(&machine).find(|file| file.0 == path).map(|file| file.1.to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        assert_eq!((with(&[]), memory_by(|_| None)), (Some(8192), None));
        let pod = [
            ("/proc/self/cgroup", "0::/pod/container\n"),
            ("/sys/fs/cgroup/pod/container/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/memory.max", "5000\n"),
        ];
        assert_eq!((with(&pod), with(&pod[..2])), (Some(5000), Some(8192)));
        assert_eq!(
            with(&[("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/memory.max", "700\n")]),
            Some(700)
        );
        let first_version = [
            ("/proc/self/cgroup", "5:cpu:/a\n4:memory:/docker/a\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "600\n"),
        ];
        assert_eq!(with(&first_version), Some(600));
    }

    #[test]
    fn the_texts_of_the_kernel_are_read() {
        assert_eq!(kilobytes("Name:\tx\nVmHWM:\t    10 kB\nVmRSS:\t     7 kB\n", "VmRSS:"), Some(7168));
        assert_eq!(kilobytes("", "VmRSS:"), None);
        let stat = "7 (a ) b) S 1 2 3 4 5 6 7 8 9 10 150 25 0";
        assert_eq!(seconds(stat, USER_TICKS), Some(1.5));
        assert_eq!(seconds(stat, SYSTEM_TICKS), Some(0.25));
        assert_eq!(seconds("", USER_TICKS), None);
    }

    #[test]
    fn a_running_thread_is_not_waiting() {
        assert_eq!(thread_id().and_then(is_thread_waiting), Some(false));
    }
}
