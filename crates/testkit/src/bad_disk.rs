//! Makes the files below a folder slow, hung or full for a real process, without special rights.
//!
//! The process preloads `bad_disk.c`, which maps a control file that [`BadDisk`] writes. So a change counts at once, and
//! lasts through restarts. Other processes, the test among them, see a healthy folder.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The library that the process must preload.
pub const LIBRARY: &str = concat!(env!("OUT_DIR"), "/bad_disk.so");

/// The unit of a file's `blocks`.
const SECTOR: u64 = 512;

/// The 64-bit words of the control file, in the order of `struct controls`.
#[derive(Clone, Copy)]
enum Control {
    Hung,
    BytesPerSecond,
    SyncNanos,
    Capacity,
    HoldsOutput,
    BusyUntil,
}

/// The handle of one folder's disk. It is healthy at first, and again when dropped. Faults add up.
pub struct BadDisk {
    folder: PathBuf,
    controls: File,
    controls_path: PathBuf,
}

impl BadDisk {
    /// Creates `folder` if it is missing.
    pub fn new(folder: &Path) -> BadDisk {
        static DISKS: AtomicUsize = AtomicUsize::new(0);
        fs::create_dir_all(folder).expect("a folder for the disk");
        let folder = std::path::absolute(folder).expect("a working directory");
        let number = DISKS.fetch_add(1, Ordering::Relaxed);
        let controls_path = std::env::temp_dir().join(format!("bad-disk-{}-{number}", std::process::id()));
        let controls = File::create(&controls_path).expect("a control file");
        let disk = BadDisk { folder, controls, controls_path };
        disk.heal();
        disk
    }

    /// The environment that puts a process on this disk, for `Command::envs`.
    pub fn environment(&self) -> [(&'static str, String); 3] {
        [
            ("LD_PRELOAD", LIBRARY.to_owned()),
            ("BAD_DISK_FOLDER", self.folder.display().to_string()),
            ("BAD_DISK_CONTROLS", self.controls_path.display().to_string()),
        ]
    }

    /// The same environment as words in front of a command line.
    pub fn prefix(&self) -> Vec<String> {
        let variables = self.environment().map(|(name, value)| format!("{name}={value}"));
        std::iter::once("env".to_owned()).chain(variables).collect()
    }

    /// Puts the standard output and error on this disk too. Otherwise they are spared, so that a test can read the log.
    pub fn hold_output(&self) {
        self.set(Control::HoldsOutput, 1);
    }

    /// Limits the throughput of all writes together.
    pub fn throttle(&self, bytes_per_second: u64) {
        self.set(Control::BytesPerSecond, bytes_per_second);
    }

    /// Makes every sync take this much longer.
    pub fn delay_syncs(&self, delay: Duration) {
        self.set(Control::SyncNanos, delay.as_nanos() as u64);
    }

    /// No call on a file or folder returns until [`BadDisk::heal`].
    pub fn hang(&self) {
        self.set(Control::Hung, 1);
    }

    /// Gives the volume a size, which `statvfs` reports. A call that needs blocks beyond it fails with `ENOSPC`. As on a real
    /// volume, allocated blocks can still be written, and removing a file makes room.
    pub fn set_capacity(&self, bytes: u64) {
        self.set(Control::Capacity, bytes.max(1));
    }

    /// Shrinks the volume to what its files take now.
    pub fn fill(&self) {
        self.set_capacity(self.used());
    }

    /// The bytes allocated to the files below the folder.
    pub fn used(&self) -> u64 {
        allocated(&self.folder)
    }

    /// Ends all faults, also for the calls that are waiting.
    pub fn heal(&self) {
        use Control::{BusyUntil, BytesPerSecond, Capacity, Hung, SyncNanos};
        for control in [Capacity, BytesPerSecond, BusyUntil, SyncNanos, Hung] {
            self.set(control, 0);
        }
    }

    fn set(&self, control: Control, value: u64) {
        let offset = control as u64 * size_of::<u64>() as u64;
        self.controls.write_all_at(&value.to_ne_bytes(), offset).expect("a writable control file");
    }
}

impl Drop for BadDisk {
    fn drop(&mut self) {
        self.heal();
        let _ = fs::remove_file(&self.controls_path);
    }
}

/// A file that vanishes during the walk counts as empty.
fn allocated(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * SECTOR),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    const DELAY: Duration = Duration::from_millis(300);

    fn with_disk(name: &str, test: impl FnOnce(&BadDisk)) {
        let folder = std::env::temp_dir().join(format!("bad-disk-{name}-{}", std::process::id()));
        let disk = BadDisk::new(&folder);
        for file in ["a", "b", "c"] {
            fs::write(folder.join(file), vec![1; 1 << 16]).unwrap();
        }
        // dd writes through its standard output.
        disk.hold_output();
        test(&disk);
        fs::remove_dir_all(folder).unwrap();
    }

    fn command(disk: &BadDisk, line: &str) -> Command {
        let mut command = Command::new("env");
        command.args(disk.prefix()).args(line.split(' ')).current_dir(&disk.folder);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn succeeds(disk: &BadDisk, line: &str) -> bool {
        command(disk, line).status().unwrap().success()
    }

    #[test]
    fn calls_below_the_folder_hang_until_the_disk_is_healed() {
        with_disk("hung", |disk| {
            disk.hang();
            let lines = ["test -e a", "truncate -s 1 b", "unlink c", "mkdir d", "ls"];
            let mut children = lines.map(|line| command(disk, line).spawn().unwrap());
            assert!(succeeds(disk, "test -e /"));
            std::thread::sleep(DELAY);
            assert_eq!(children.each_mut().map(|child| child.try_wait().unwrap()), [None; 5]);
            disk.heal();
            assert_eq!(children.map(|mut child| child.wait().unwrap().success()), [true; 5]);
        });
    }

    #[test]
    fn writes_and_syncs_take_their_time() {
        with_disk("slow", |disk| {
            disk.throttle(100_000);
            disk.delay_syncs(DELAY);
            let begun = Instant::now();
            assert!(succeeds(disk, "dd if=a of=d bs=10000 count=3 conv=fsync"));
            assert!(begun.elapsed() >= 2 * DELAY);
        });
    }

    #[test]
    fn a_full_disk_refuses_only_new_blocks() {
        with_disk("full", |disk| {
            disk.fill();
            assert!(!succeeds(disk, "dd if=a of=d"));
            assert!(!succeeds(disk, "fallocate -l 4096 d"));
            assert!(succeeds(disk, "dd if=a of=b conv=notrunc"));
            let mut df = command(disk, "df --output=avail .");
            assert!(df.stdout(Stdio::piped()).output().unwrap().stdout.ends_with(b" 0\n"));
            assert!(succeeds(disk, "unlink c"));
            assert!(succeeds(disk, "dd if=a of=d"));
        });
    }
}
