//! What a process uses, as Linux reports it in `/proc`.

use std::fs;
use std::path::Path;

/// Bytes of memory by their name in `status`, such as `VmHWM`. A process that has ended has none.
pub fn memory(pid: u32, name: &str) -> Option<usize> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kilobytes =
        status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.strip_suffix("kB"))?;
    Some(kilobytes.trim().parse::<usize>().ok()? << 10)
}

/// Clock ticks that a process or a thread has computed, by its folder in `/proc`; 0 once it is gone.
pub fn processor_time(folder: &Path) -> i64 {
    let stat = fs::read_to_string(folder.join("stat")).unwrap_or_default();
    let behind_name = stat.rsplit(')').next().unwrap_or_default();
    behind_name.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<i64>().unwrap()).sum()
}
