//! Wrong wall clocks for real processes, by libfaketime.

use std::path::{Path, PathBuf};

/// Variables that leave the monotonic clock alone. Without the second, timed waits on that clock end at once, and the allocator's
/// thread spins.
pub const WALL_CLOCK_ONLY: [&str; 2] = ["FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"];

/// The library, in its build for processes with threads. The program `faketime` could name it, but fails if a killed process with
/// its id has left a semaphore behind.
pub fn library() -> Option<PathBuf> {
    let folders = ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib"];
    let library = |folder: &str| Path::new(folder).join("faketime/libfaketimeMT.so.1");
    folders.into_iter().map(library).find(|library| library.exists())
}
