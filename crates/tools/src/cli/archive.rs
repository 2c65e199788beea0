//! A backup's folder: RDB files, `users.acl`, and `backup.json`, which lists them.
//!
//! Files end in `.part` until the list is written, so a backup that was broken off is never taken for a whole one. Only the owner can
//! read them: they hold all values, and the hashes of passwords.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use slotcast_base::durable;
use slotcast_base::time::Clock;
use slotcast_keyspace::rdb::valkey;

use crate::import::checked::Checked;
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
    /// What each RDB file holds, by name. Backups of formats before 6 lack this field and the next.
    #[serde(default)]
    contents: BTreeMap<String, Contents>,
    /// Whether each shard is from one moment.
    #[serde(default)]
    point_in_time: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Contents {
    /// With those that have expired.
    keys: u64,
    libraries: usize,
    /// The file's own, in hexadecimal. It tells a file of another backup, which is whole in itself.
    checksum: String,
}

impl Contents {
    fn of(checked: &Checked) -> io::Result<Self> {
        let (file, mut sum) = (File::open(&checked.path)?, [0; 8]);
        file.read_exact_at(&mut sum, file.metadata()?.len().saturating_sub(8))?;
        let checksum = format!("{:016x}", u64::from_le_bytes(sum));
        Ok(Self { keys: checked.keys() + checked.expired, libraries: checked.libraries.len(), checksum })
    }
}

impl std::fmt::Display for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys, {} libraries and the checksum {}", self.keys, self.libraries, self.checksum)
    }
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

    /// Reads the files so far as a restore would. All must be RDB files.
    pub fn check(&self) -> Result<Vec<Checked>, String> {
        Checked::all(&Vec::from_iter(self.names.iter().map(|name| Source::file(&self.part(name)))))
    }

    /// Replaces each of them by one in Valkey's dialect.
    pub fn rewrite_for_valkey(&self) -> Result<(), String> {
        self.names.iter().map(|name| self.part(name)).try_for_each(|path| {
            let rewritten = File::open(&path).and_then(|old| {
                fs::remove_file(&path)?;
                valkey::rewrite(&old, create_private(&path)?)
            });
            rewritten.map_err(|error| format!("{}: {error}", path.display()))
        })
    }

    /// Removes the files so far.
    pub fn clear(&mut self) {
        for name in std::mem::take(&mut self.names) {
            let _ = fs::remove_file(self.part(&name)); // one that stays is not taken for a backup
        }
    }

    /// Brings all files to the disk under their names; returns their bytes. `checked`: what [`Draft::check`] gave.
    pub fn finish(mut self, source: String, checked: &[Checked], point_in_time: bool) -> Result<u64, String> {
        let finished = (|| {
            let mut files = BTreeMap::new();
            for name in &self.names {
                let file = File::open(self.part(name))?;
                file.sync_all()?;
                files.insert(name.clone(), file.metadata()?.len());
            }
            let contents =
                self.names.iter().zip(checked).map(|(name, file)| Ok((name.clone(), Contents::of(file)?)));
            let (contents, time) = (contents.collect::<io::Result<_>>()?, Clock::System.machine() / 1000);
            let list = List { format: FORMAT, source, time, files, contents, point_in_time };
            let mut file = create_private(&self.folder.join(LIST))?;
            writeln!(file, "{}", serde_json::to_string_pretty(&list)?)?;
            file.sync_all()?;
            durable::sync_directory(&self.folder)?;
            let renames =
                Vec::from_iter(self.names.iter().map(|name| (self.part(name), self.folder.join(name))));
            durable::rename_all(&renames).map(|()| list.files.values().sum())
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

/// A folder whose files are all there.
pub struct Backup {
    sources: Vec<Source>,
    /// The file of users, if it has one.
    pub users: Option<PathBuf>,
    list: Option<List>,
}

impl Backup {
    /// Reads every value, and compares each file with the list.
    pub fn check(&self) -> Result<Vec<Checked>, String> {
        let files = Checked::all(&self.sources)?;
        for file in &files {
            let (name, path) =
                (file.path.file_name().unwrap_or_default().to_string_lossy(), file.path.display());
            let Some(listed) = self.list.as_ref().and_then(|list| list.contents.get(&*name)) else {
                continue;
            };
            let found = Contents::of(file).map_err(|error| format!("{path}: {error}"))?;
            if found != *listed {
                return Err(format!(
                    "{path} is not this backup's: it has {found}, and {LIST} lists {listed}"
                ));
            }
        }
        Ok(files)
    }

    /// Whether each shard is from one moment. `None`: there is no list.
    pub fn is_point_in_time(&self) -> Option<bool> {
        self.list.as_ref().map(|list| list.point_in_time)
    }
}

/// The keys and the file of users that a folder holds. One without a list may come from redis-cli or from Redis.
pub fn open(folder: &Path) -> Result<Backup, String> {
    let (path, users) = (folder.join(LIST), folder.join(USERS));
    let text = match fs::read(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            let users = Some(users).filter(|users| users.is_file());
            return Ok(Backup { sources: Source::all_at(folder)?, users, list: None });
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
    Ok(Backup { sources, users: list.files.contains_key(USERS).then_some(users), list: Some(list) })
}
