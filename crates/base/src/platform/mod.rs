//! All that the server needs and only Linux has.
//!
//! Each function has two sides. The Linux side is for production. The portable side uses what macOS has too, and the feature
//! `portable` selects it on Linux, for tests. It returns `None` for what it cannot know, and never a guess.
//! docs/internals/platforms.md lists the differences.

pub mod figures;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code))] // its tests also run beside the Linux side
mod portable;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::time::Duration;

use figures::{Running, Vitals};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use linux as side;
use nix::sys::statvfs::Statvfs;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use portable as side;

/// Whether jemalloc can return free pages from a thread of its own.
pub const HAS_ALLOCATOR_THREAD: bool = side::HAS_ALLOCATOR_THREAD;

/// The highest limit of open files to ask for, even if the hard limit is higher.
pub const MAX_OPEN_FILES: u64 = side::MAX_OPEN_FILES;

/// The system call with which tokio waits for sockets, on either side.
pub const POLLER: &str = if cfg!(target_os = "linux") { "epoll" } else { "kqueue" };

/// Time since a fixed moment, including the time that the machine was suspended. It never goes back.
#[inline]
pub fn uptime() -> Duration {
    side::uptime()
}

/// A number other than 0 that changes whenever the machine boots.
pub fn boot_id() -> Option<u128> {
    side::boot_id()
}

/// The bytes of memory that this process may have: its container's limit, or the machine's memory.
pub fn memory_limit() -> Option<u64> {
    side::memory_limit()
}

/// What the system says about this process now.
pub fn vitals() -> Vitals {
    side::vitals()
}

/// Turns transparent huge pages off for this process, where the system has them.
pub fn disable_huge_pages() -> io::Result<()> {
    side::disable_huge_pages()
}

/// The calling thread's id for [`is_thread_waiting`].
pub fn thread_id() -> Option<i32> {
    side::thread_id()
}

/// Whether a thread of this process waits for something other than a core.
pub fn is_thread_waiting(thread: i32) -> Option<bool> {
    side::is_thread_waiting(thread)
}

/// Looks a process up. `None`: there is no such process, or it has ended.
pub fn inspect(pid: i32) -> Option<Running> {
    side::inspect(pid)
}

/// The arguments of a process, without its program's name.
pub fn arguments(pid: i32) -> Option<Vec<OsString>> {
    side::arguments(pid)
}

/// Reserves disk space for these bytes of a file, whose length stays. Fails with [`io::ErrorKind::Unsupported`] where the system or
/// the file system cannot.
pub fn preallocate(file: &File, bytes: Range<u64>) -> io::Result<()> {
    side::preallocate(file, bytes)
}

/// Frees the disk space of these bytes of a file, whose length stays. Fails like [`preallocate`].
pub fn punch_hole(file: &File, bytes: Range<u64>) -> io::Result<()> {
    side::punch_hole(file, bytes)
}

/// Advises the system to drop a file from the page cache. Nothing may depend on it.
pub fn uncache(file: &File) {
    side::uncache(file);
}

/// The size of a file system.
pub fn total_bytes(disk: &Statvfs) -> u64 {
    bytes_of(disk.blocks(), disk)
}

/// The space on a file system that any user may take.
pub fn free_bytes(disk: &Statvfs) -> u64 {
    bytes_of(disk.blocks_available(), disk)
}

/// macOS counts blocks in 32 bits.
fn bytes_of(blocks: impl Into<u64>, disk: &Statvfs) -> u64 {
    blocks.into().saturating_mul(disk.fragment_size())
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;

    fn comes_true(condition: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        condition()
    }

    #[test]
    fn a_child_keeps_its_birth_while_paused_and_is_gone_before_it_is_reaped() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let pid = child.id() as i32;
        let first = inspect(pid).unwrap();
        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        let was_paused =
            comes_true(|| inspect(pid).is_some_and(|now| now.is_paused && now.birth == first.birth));
        child.kill().unwrap();
        let was_gone = comes_true(|| inspect(pid).is_none());
        child.wait().unwrap();
        assert!(!first.is_paused && !first.birth.contains(' '), "{first:?}");
        assert!(was_paused);
        assert!(was_gone);
    }
}
