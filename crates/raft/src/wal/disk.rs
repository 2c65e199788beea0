//! What the log (and snapshots) ask of a disk, and the real one: files in one directory.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use slotcast_base::{durable, platform};
use tokio::task::spawn_blocking;

use crate::wal::speed::Speed;

/// Before what has met a shortage is tried again.
pub const SHORTAGE_PAUSE: Duration = Duration::from_millis(100);

/// Whether an error says that the system lacks something for now, and nothing about the disk. An fsync that fails so has failed
/// all the same: nobody knows what it has written.
pub fn is_shortage(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOBUFS))
        || matches!(
            error.kind(),
            io::ErrorKind::OutOfMemory | io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
        )
}

/// Does work on a thread that may wait for the disk.
pub async fn off_loop<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let disk = disk.clone();
    if disk.blocks() { spawn_blocking(move || work(&*disk)).await? } else { work(&*disk) }
}

/// The unit in which `stat` counts a file's blocks.
const STAT_BLOCK: u64 = 512;
/// Some network file systems claim to be endless. They count as so many bytes, so that sums do not overflow.
const MAX_VOLUME: u64 = 1 << 60;

/// The file system that a directory is on.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// Tells it from others.
    pub device: u64,
    /// Its bytes.
    pub size: u64,
    /// Those that are free.
    pub free: u64,
}

/// A directory of files. Each call blocks until it is done.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Whether calls take time, so that a thread has to be found that may wait for them.
    fn blocks(&self) -> bool;
    /// The time that callers have to spend for a disk that does not block.
    fn speed(&self) -> Speed {
        Speed::default()
    }
    /// Where a file is, for people.
    fn place(&self, name: &str) -> String;
    /// The names of the files there are.
    fn list(&self) -> io::Result<Vec<String>>;
    /// A file that is there.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// A new, empty file; one of that name is emptied.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Gives a file another name; one that had it is gone. A power loss undoes it until [`Disk::sync_names`].
    fn rename_unsynced(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Moves a file to where only an operator looks for it.
    fn set_aside(&self, name: &str) -> io::Result<()>;
    /// Where such files are, for people, as long as there are any.
    fn aside(&self) -> Option<String>;
    /// Makes all of the above outlast a power loss.
    fn sync_names(&self) -> io::Result<()>;
    /// Renames a file and syncs the directory: [`durable::rename`] for a disk that may be simulated.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename_unsynced(from, to)?;
        self.sync_names()
    }
    /// Bytes that are free, if that is known.
    fn free(&self) -> Option<u64> {
        self.volume().map(|volume| volume.free)
    }
    /// Its file system, if that has a size.
    fn volume(&self) -> Option<Volume> {
        None
    }
    /// The files, each with the bytes that it takes of the [volume](Disk::volume).
    fn allocated(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }
}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Its length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// All bytes.
    fn read(&self) -> io::Result<Vec<u8>> {
        self.read_at(0, usize::try_from(self.length()?).map_err(io::Error::other)?)
    }
    /// So many bytes from `at`; fewer: an error.
    fn read_at(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_into(at, &mut bytes)?;
        Ok(bytes)
    }
    /// The same into memory that is there. For who reads much: fresh memory costs more than the read.
    fn read_into(&self, at: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `at`, or fails, perhaps having written some of them.
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Has the disk keep room for these bytes of the file, which stays as long as it is: a later write there finds some.
    /// Nothing happens where the disk cannot promise that.
    fn take_room(&self, bytes: Range<u64>) -> io::Result<()>;
    /// Cuts the file, and lets go of the room behind its end.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Makes what was written outlast a power loss (fdatasync).
    fn sync(&self) -> io::Result<()>;
    /// Says that what is on the disk of it need not stay in memory.
    fn uncache(&self) {}
}

/// A real directory.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Kept open, so that a sync needs no descriptor.
    file: File,
    /// Where this process sets files aside; earlier ones have used its siblings.
    aside: PathBuf,
}

impl Directory {
    /// The directory at `path`, made if it is not there. Files are set aside into one of the same name below `aside`.
    pub fn open(path: &Path, aside: &Path) -> io::Result<Directory> {
        fs::create_dir_all(path)?;
        if let Some(parent) = path.parent() {
            File::open(parent)?.sync_all()?;
        }
        Ok(Directory { path: path.to_owned(), file: File::open(path)?, aside: aside.to_owned() })
    }
}

impl Disk for Directory {
    fn blocks(&self) -> bool {
        true
    }

    fn place(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        fs::read_dir(&self.path)?.map(name).collect()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(self.path.join(name))?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        Ok(Arc::new(options.read(true).write(true).create(true).truncate(true).open(self.path.join(name))?))
    }

    fn rename_unsynced(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn set_aside(&self, name: &str) -> io::Result<()> {
        let to = self.aside.join(self.path.file_name().unwrap_or_default());
        fs::create_dir_all(&to)?;
        let mut free =
            (0..).map(|count| to.join(if count == 0 { name.to_owned() } else { format!("{name}.{count}") }));
        let (from, new) = (self.path.join(name), free.find(|path| !path.exists()).unwrap_or_default());
        // The new folders come first, so that the file has a name on the disk at every moment.
        for folder in to.ancestors().skip(1).take(3).filter(|folder| folder.is_dir()) {
            durable::sync_directory(folder)?;
        }
        match durable::rename(&from, &new) {
            // The log may have a volume of its own.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                fs::copy(&from, &new).and_then(|_| File::open(&new)?.sync_all())?;
                durable::sync_directory(&to)?;
                fs::remove_file(&from)
            }
            moved => moved,
        }
    }

    fn aside(&self) -> Option<String> {
        let all = self.aside.parent()?;
        let has_any = all.exists() && fs::read_dir(all).map_or(true, |mut sets| sets.next().is_some());
        has_any.then(|| all.display().to_string())
    }

    fn sync_names(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn volume(&self) -> Option<Volume> {
        let room = statvfs(&self.path).ok().filter(|room| room.blocks() > 0)?;
        let size = platform::total_bytes(&room).min(MAX_VOLUME);
        let free = platform::free_bytes(&room).min(MAX_VOLUME);
        let device = self.file.metadata().ok()?.dev();
        Some(Volume { device, size, free })
    }

    fn allocated(&self) -> io::Result<Vec<(String, u64)>> {
        // A file may be removed between the two calls.
        let measure = |name: String| {
            let blocks = fs::metadata(self.path.join(&name)).ok()?.blocks();
            Some((name, blocks * STAT_BLOCK))
        };
        Ok(self.list()?.into_iter().filter_map(measure).collect())
    }
}

impl DiskFile for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_into(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn take_room(&self, bytes: Range<u64>) -> io::Result<()> {
        match platform::preallocate(self, bytes) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            done => done,
        }
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn uncache(&self) {
        platform::uncache(self);
    }
}
