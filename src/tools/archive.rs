//! A backup's folder: RDB files, `users.acl`, and `backup.json`, which lists them.
//!
//! Files end in `.part` until the list is written, so a backup that was broken off is never taken for a whole one. Only the owner can
//! read them: they hold all values, and the hashes of passwords.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use slotcast_base::time::Clock;

use crate::import::source::Source;

/// The users, in the form of an `aclfile`.
pub const USERS: &str = "users.acl";
const LIST: &str = "backup.json";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct List {
    format: u32,
    /// The node that was asked, for people.
    source: String,
    /// When the backup was finished, in Unix seconds.
    time: u64,
    /// Each file's size, by name.
    files: BTreeMap<String, u64>,
}

/// A backup that is being written. Unless it is finished, its files are removed again.
pub struct Draft {
    folder: PathBuf,
    names: Vec<String>,
}

impl Draft {
    /// Makes the folder, or takes an empty one.
    pub fn begin(folder: &Path) -> Result<Self, String> {
        let made =
            DirBuilder::new().recursive(true).mode(0o700).create(folder).and_then(|()| fs::read_dir(folder));
        // The root of a volume has that one.
        let is_taken =
            |entry: io::Result<fs::DirEntry>| entry.map_or(true, |entry| entry.file_name() != "lost+found");
        if made.map_err(|error| format!("{}: {error}", folder.display()))?.any(is_taken) {
            return Err(format!(
                "{} is not empty, and a backup replaces no file: name a new folder",
                folder.display()
            ));
        }
        Ok(Self { folder: folder.to_owned(), names: Vec::new() })
    }

    fn part(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.part"))
    }

    /// A new file, and where it is for now.
    pub fn create(&mut self, name: &str) -> Result<(File, PathBuf), String> {
        let path = self.part(name);
        let file = create_private(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        self.names.push(name.to_owned());
        Ok((file, path))
    }

    /// Removes the files so far.
    pub fn clear(&mut self) {
        for name in std::mem::take(&mut self.names) {
            let _ = fs::remove_file(self.part(&name)); // one that stays is not taken for a backup
        }
    }

    /// Brings all files to the disk under their names; returns their bytes.
    pub fn finish(mut self, source: String) -> Result<u64, String> {
        let finished = (|| {
            let mut files = BTreeMap::new();
            for name in &self.names {
                let file = File::open(self.part(name))?;
                file.sync_all()?;
                files.insert(name.clone(), file.metadata()?.len());
            }
            let list = List { format: FORMAT, source, time: Clock::System.machine() / 1000, files };
            let mut file = create_private(&self.folder.join(LIST))?;
            writeln!(file, "{}", serde_json::to_string_pretty(&list)?)?;
            file.sync_all()?;
            File::open(&self.folder)?.sync_all()?;
            self.names.iter().try_for_each(|name| fs::rename(self.part(name), self.folder.join(name)))?;
            File::open(&self.folder)?.sync_all().map(|()| list.files.values().sum())
        })();
        let bytes = finished.map_err(|error| format!("{}: {error}", self.folder.display()))?;
        self.names.clear();
        Ok(bytes)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        self.clear();
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// The keys and the file of users that a folder holds. One without a list may come from redis-cli or from Redis.
pub fn open(folder: &Path) -> Result<(Vec<Source>, Option<PathBuf>), String> {
    let (path, users) = (folder.join(LIST), folder.join(USERS));
    let text = match fs::read(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok((Source::all_at(folder)?, Some(users).filter(|users| users.is_file())));
        }
        read => read.map_err(|error| format!("{}: {error}", path.display()))?,
    };
    let list: List = serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    if list.format > FORMAT {
        return Err(format!("{}: a newer release has written it", path.display()));
    }
    let mut sources = Vec::new();
    for (name, size) in &list.files {
        let file = folder.join(Path::new(name).file_name().unwrap_or_default());
        let incomplete =
            |why: &dyn std::fmt::Display| format!("the backup is incomplete: {}: {why}", file.display());
        let found = fs::metadata(&file).map_err(|error| incomplete(&error))?.len();
        // Users are text, which an operator may edit.
        if name != USERS {
            if found != *size {
                return Err(incomplete(&format!("it has {found} bytes instead of {size}")));
            }
            sources.push(Source::file(&file));
        }
    }
    Ok((sources, list.files.contains_key(USERS).then_some(users)))
}
