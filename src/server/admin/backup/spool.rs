//! A queue of a backup's bytes in a nameless file, so that writers wait for the disk at worst, and not for a slow reader.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use nix::sys::statvfs::fstatvfs;
use slotcast_base::platform;

/// The file grows while so many times its length are free: the logs need the disk more.
const FREE_FACTOR: u64 = 3;
/// And this besides.
const MIN_FREE: u64 = 256 << 20;

/// The file is made when it is first needed.
pub struct Spool {
    /// `None`: nothing more may be written.
    dir: Option<PathBuf>,
    file: Option<File>,
    read: u64,
    written: u64,
    /// What the disk has refused. It comes behind the file.
    refused: Vec<u8>,
}

impl Spool {
    pub fn new(dir: Option<PathBuf>) -> Self {
        Self { dir, file: None, read: 0, written: 0, refused: Vec::new() }
    }

    pub fn has_room(&self) -> bool {
        self.dir.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.read == self.written && self.refused.is_empty()
    }

    /// Only while it [has room](Spool::has_room). The bytes are kept even if the disk refuses them.
    pub fn push(&mut self, bytes: Vec<u8>) {
        if let Err(error) = self.write(&bytes) {
            tracing::warn!("a backup cannot be buffered on disk, so writes may wait for its reader: {error}");
            (self.dir, self.refused) = (None, bytes);
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let dir = self.dir.as_ref().ok_or(io::ErrorKind::NotFound)?;
                let path = dir.join(format!("backup-{:016x}.spool", rand::random::<u64>()));
                let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
                fs::remove_file(path)?;
                none.insert(file)
            }
        };
        let disk = fstatvfs(&*file)?;
        if platform::free_bytes(&disk) < MIN_FREE + FREE_FACTOR * self.written {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// The oldest bytes, about so many.
    pub fn pop(&mut self, most: usize) -> io::Result<Vec<u8>> {
        let Some(file) = self.file.as_ref().filter(|_| self.read < self.written) else {
            return Ok(std::mem::take(&mut self.refused));
        };
        let mut bytes = vec![0; (self.written - self.read).min(most as u64) as usize];
        file.read_exact_at(&mut bytes, self.read)?;
        self.read += bytes.len() as u64;
        if self.read == self.written {
            (self.file, self.read, self.written) = (None, 0, 0);
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_disk_refuses_is_kept() {
        let mut spool = Spool::new(Some("/no/such/folder".into()));
        spool.push(b"kept".to_vec());
        assert!(!spool.has_room() && !spool.is_empty());
        assert_eq!(spool.pop(9).unwrap(), b"kept");
        assert!(spool.is_empty());
    }
}
