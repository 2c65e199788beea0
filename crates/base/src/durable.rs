//! Renames that outlast a power loss.
//!
//! A file's name belongs to its directory, so a rename is on the disk only once that directory is synced. Syncing the file's contents
//! beforehand is left to the caller. All functions here wait for the disk, and must not run on the event loop.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Renames a file or folder, replacing any file at `to`, and syncs the directory of `to`. After an error it may have either name.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    rename_all(&[(from, to)])
}

/// Like [`rename`] for several pairs of an old and a new name, with one sync for each directory.
pub fn rename_all(renames: &[(impl AsRef<Path>, impl AsRef<Path>)]) -> io::Result<()> {
    let mut directories = BTreeSet::new();
    for (from, to) in renames {
        fs::rename(from, to)?;
        directories.insert(directory_of(to.as_ref()));
    }
    directories.into_iter().try_for_each(sync_directory)
}

/// Brings a directory's list of names to the disk.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The directory that lists `path`. Unlike [`Path::parent`], it can be opened also for a bare file name.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        for (path, directory) in [("users.acl", "."), ("a/b", "a"), ("/a", "/")] {
            assert_eq!(directory_of(Path::new(path)), Path::new(directory));
        }
    }
}
