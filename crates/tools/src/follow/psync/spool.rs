//! A queue of bytes on disk, between a master's socket and the target. A master drops a replica that reads too slowly.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::fstatvfs;
use parking_lot::{Condvar, Mutex};
use slotcast_base::platform;

/// Unread bytes at which a spool is full.
const MAX_BYTES: u64 = 64 << 30;
/// It is also full when its file system has less room than this, which may be a server's too.
pub const DISK_RESERVE: u64 = 512 << 20;
/// Consumed bytes are freed in such steps. A spool may always hold one step.
const STEP: u64 = 4 << 20;

/// For one writer and one reader. Its file has no name, so a killed tool leaves no values behind.
pub struct Spool {
    file: File,
    extent: Mutex<Extent>,
    changed: Condvar,
}

/// Offsets in the file.
#[derive(Default)]
struct Extent {
    freed: u64,
    read: u64,
    written: u64,
    is_closed: bool,
}

impl Spool {
    /// An empty one in this folder.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(format!("slotcast-spool-{:016x}", rand::random::<u64>()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(path)?;
        Ok(Self { file, extent: Mutex::default(), changed: Condvar::new() })
    }

    /// Whether the writer has to wait for the reader.
    pub fn is_full(&self) -> bool {
        let extent = self.extent.lock();
        let unread = extent.written - extent.read;
        let room = || fstatvfs(&self.file).map(|disk| platform::free_bytes(&disk));
        unread >= MAX_BYTES || (unread >= STEP && room().is_ok_and(|room| room < DISK_RESERVE))
    }

    /// Adds bytes at the end.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut extent = self.extent.lock();
        self.file.write_all_at(bytes, extent.written)?;
        extent.written += bytes.len() as u64;
        self.changed.notify_one();
        Ok(())
    }

    /// Nothing more will come.
    pub fn close(&self) {
        self.extent.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Whether there are bytes to read, after at most this wait.
    pub fn has_bytes(&self, wait: Duration) -> bool {
        let mut extent = self.extent.lock();
        self.changed.wait_while_for(
            &mut extent,
            |extent| extent.read == extent.written && !extent.is_closed,
            wait,
        );
        extent.read < extent.written
    }

    /// Whether it is closed, and all was read.
    pub fn is_spent(&self) -> bool {
        let extent = self.extent.lock();
        extent.is_closed && extent.read == extent.written
    }

    fn free(&self, extent: &mut Extent) -> io::Result<()> {
        if extent.read == extent.written && (extent.read >= STEP || extent.is_closed) {
            *extent = Extent { is_closed: extent.is_closed, ..Extent::default() };
            return self.file.set_len(0);
        }
        let length = (extent.read - extent.freed) / STEP * STEP;
        if length > 0 {
            // A file system without holes gets its room back only when the reader catches up.
            let _ = platform::punch_hole(&self.file, extent.freed..extent.freed + length);
            extent.freed += length;
        }
        Ok(())
    }
}

/// Waits for bytes, and ends when the spool is closed and empty.
impl Read for &Spool {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut extent = self.extent.lock();
        self.changed.wait_while(&mut extent, |extent| extent.read == extent.written && !extent.is_closed);
        let count = (extent.written - extent.read).min(into.len() as u64) as usize;
        self.file.read_exact_at(&mut into[..count], extent.read)?;
        extent.read += count as u64;
        self.free(&mut extent)?;
        Ok(count)
    }
}

/// A spool's error, with the remedy.
pub fn unusable(dir: &Path, error: &io::Error) -> String {
    format!("the spool in {} cannot be used: {error}. Name another folder with --spool-dir", dir.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn it_is_private_and_frees_only_what_was_read() {
        let mut spool = &Spool::create(&std::env::temp_dir()).unwrap();
        let file = spool.file.metadata().unwrap();
        assert_eq!((file.nlink(), file.mode() & 0o077), (0, 0));
        let bytes = b"0123456".repeat(STEP as usize / 3);
        let mut read = vec![0; bytes.len()];
        for _ in 0..2 {
            spool.append(&bytes).unwrap();
            read.chunks_mut(999_999).for_each(|chunk| spool.read_exact(chunk).unwrap());
            assert!(read == bytes && !spool.has_bytes(Duration::ZERO));
            assert_eq!(spool.file.metadata().unwrap().len(), 0);
        }
        spool.append(b"last").unwrap();
        spool.close();
        assert_eq!(io::read_to_string(spool).unwrap(), "last");
    }
}
