//! How much memory this process may have: its container's limit, or the machine's memory. For `maxmemory 75%`.

/// Bytes; `None` where the system does not say.
pub fn memory() -> Option<u64> {
    memory_by(|path| std::fs::read_to_string(path).ok())
}

/// The lowest of the machine's memory and the limits of the process's control group and all above it.
fn memory_by(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let machine = read("/proc/meminfo").and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
    });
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
}
