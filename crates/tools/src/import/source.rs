//! Which files a path stands for: an RDB file, an append-only file, a manifest, or a folder with one of these.

use std::fs;
use std::path::{Path, PathBuf};

use slotcast_config::Config;
use slotcast_keyspace::types::producers::Retention;

use crate::import::aof::manifest;
use crate::import::filter_defaults::FilterDefaults;

/// Files that together hold one server's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// What people call it: the one file, or the manifest.
    pub path: PathBuf,
    /// In the order in which they are loaded.
    pub files: Vec<PathBuf>,
    /// The server's settings for new filters, which its files do not record.
    pub filters: FilterDefaults,
    /// The same for new streams.
    pub streams: Retention,
}

impl Source {
    /// One file as it is, whatever its name.
    pub fn file(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            files: vec![path.to_owned()],
            filters: FilterDefaults::default(),
            streams: Retention::default(),
        }
    }

    /// The same files, as written by a Redis with this configuration.
    pub fn written_with(&self, config: &Config) -> Self {
        let live = config.live();
        Self {
            filters: FilterDefaults::new(|name| config.module_settings.get(name).cloned()),
            streams: Retention {
                duration: live.stream_idmp_duration.into(),
                size: live.stream_idmp_maxsize.into(),
            },
            ..self.clone()
        }
    }

    /// What a user means by a path. A folder must hold exactly one source.
    pub fn at(path: &Path) -> Result<Self, String> {
        match <[Source; 1]>::try_from(Self::all_at(path)?) {
            Ok([source]) => Ok(source),
            Err(several) => Err(ambiguous(path, several.iter().map(|source| &source.path))),
        }
    }

    /// The same, but a folder may hold several RDB files, as a cluster's backup does.
    pub fn all_at(path: &Path) -> Result<Vec<Self>, String> {
        let refused = |why: &dyn std::fmt::Display| format!("{} cannot be loaded: {why}", path.display());
        if !path.is_dir() {
            return match has_extension(path, "manifest") {
                true => Ok(vec![Self {
                    files: manifest::files(path).map_err(|why| refused(&why))?,
                    ..Self::file(path)
                }]),
                false => Ok(vec![Self::file(path)]),
            };
        }
        let inside = entries(path).map_err(|error| refused(&error))?;
        let mut found: Vec<_> =
            inside.iter().filter(|file| has_extension(file, "manifest")).cloned().collect();
        if found.is_empty() {
            if inside.iter().any(|file| is_part(file)) {
                return Err(refused(&"the manifest that says which of its files count is missing"));
            }
            found = sources_among(inside);
        }
        match &found[..] {
            [] => Err(refused(&"it holds no RDB file, append-only file or manifest")),
            [one] => Self::all_at(one),
            _ if found.iter().all(|file| is_of_a_backup(file)) => {
                Ok(found.iter().map(|file| Self::file(file)).collect())
            }
            _ => Err(ambiguous(path, found.iter())),
        }
    }

    /// Whether its name says that it is append-only; then a file of it may be empty.
    pub fn is_append_only(&self) -> bool {
        has_extension(&self.path, "manifest") || has_extension(&self.path, "aof")
    }

    /// The size of its files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().filter_map(|file| fs::metadata(file).ok()).map(|file| file.len()).sum()
    }
}

fn ambiguous<'a>(folder: &Path, found: impl Iterator<Item = &'a PathBuf>) -> String {
    let names: Vec<_> = found.map(|path| path.display().to_string()).collect();
    format!("{} holds several files of keys; name one of them: {}", folder.display(), names.join(", "))
}

/// Entries of a folder that are looked at; one with more is not a server's own.
const MAX_ENTRIES: usize = 4096;

/// A folder's entries, by name.
pub fn entries(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(folder)?.take(MAX_ENTRIES).map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Those entries of a folder that hold keys by their names: RDB files, append-only files, and folders of the latter.
pub fn sources_among(mut entries: Vec<PathBuf>) -> Vec<PathBuf> {
    entries.retain(|path| match path.is_dir() {
        true => holds_append_only_files(path),
        // Redis writes `temp-PID.rdb` and `temp-rewriteaof-PID.aof` until they are complete.
        false => {
            (has_extension(path, "rdb") || has_extension(path, "aof")) && !name(path).starts_with("temp-")
        }
    });
    entries
}

/// Whether a folder is what Redis makes of its `appenddirname`.
pub fn holds_append_only_files(folder: &Path) -> bool {
    let is_telling = |path: &PathBuf| is_part(path) || name(path).ends_with(".aof.manifest");
    entries(folder).is_ok_and(|entries| entries.iter().any(is_telling))
}

/// Whether a file is one of those that a manifest lists.
fn is_part(path: &Path) -> bool {
    [".incr.aof", ".base.aof", ".base.rdb"].iter().any(|end| name(path).ends_with(end))
}

fn name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

/// Whether it is named as one of a cluster's files. Any others may hold the same keys at different times.
fn is_of_a_backup(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    has_extension(file, "rdb")
        && ["keys-", "redis-node-", "valkey-node-"].iter().any(|start| name.starts_with(start))
}
