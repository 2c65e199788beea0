//! `dump.rdb`, in which a single node keeps its keys: written beside the old one and put in its place when it is whole and
//! on the disk, read when the node starts.
//!
//! When to save is the caller's concern.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotcast_base::durable;
use slotcast_base::time::{Clock, Millis};
use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::import::ImportStatus;
use slotcast_keyspace::journal::queue::Stage;
use slotcast_keyspace::rdb::checksum::Sum;
use slotcast_keyspace::rdb::file::{LAST, RECORDS, put_database, put_head, put_record};
use slotcast_keyspace::rdb::import_remark;
use slotcast_keyspace::rdb::payload::put_library;
use slotcast_keyspace::snapshot::cut::Cut;
use slotcast_keyspace::snapshot::hold::{SCRIPT_PATIENCE, hold_between_scripts};
use slotcast_tools::import::load::Loader;
use slotcast_tools::import::source::Source;
use slotcast_wire::slot::SLOTS;
use tracing::info;

use crate::node::journal::folder::Folder;

/// Between two lines of the log about a file that is being read.
const PROGRESS: Duration = Duration::from_secs(2);

/// Held by a save and by a rewrite of the journal, which would compete for the disk.
pub static CUTTING: Mutex<()> = Mutex::new(());

/// Where a single node keeps it.
pub fn path(config: &Config) -> PathBuf {
    Path::new(&config.startup.dir).join(&config.startup.dbfilename)
}

/// Writes what all databases hold at this moment, while they go on changing.
pub fn save(first: &Arc<Keyspace>, path: &Path, now: Millis) -> Result<(), String> {
    let _turn = CUTTING.lock();
    let held = hold_between_scripts(first, now, SCRIPT_PATIENCE)?;
    if let Some(entries) = unfinished_import(first) {
        drop(held);
        first.journal.block_until(Stage::Synced, false);
        return write(path, now, |file| file.put(&entries));
    }
    let mut cut = Cut::of_held(first, &held, RECORDS).with_scripts(first).patient();
    drop(held);
    write(path, now, |file| {
        let mut database = None;
        while let Some(chunk) = cut.next() {
            if database.replace(cut.database()) != database {
                file.begin_database(first.database(cut.database()))?;
            }
            file.put(&chunk.map_err(|lost| lost.to_string())?)?;
        }
        // After a crash the journal counts instead of this file, so it must not have less.
        first.journal.block_until(Stage::Synced, false);
        Ok(())
    })
}

/// Writes what all databases hold, and nothing changes any more until the process ends: whoever is answered
/// afterwards would be told of something that the file doesn't have.
pub fn save_for_good(first: &Arc<Keyspace>, path: &Path, now: Millis) -> Result<(), String> {
    let held = hold_between_scripts(first, now, Duration::ZERO)?;
    write(path, now, |file| {
        if let Some(entries) = unfinished_import(first) {
            return file.put(&entries);
        }
        let mut libraries = Vec::new();
        first.libraries.all().iter().for_each(|library| put_library(&library.text, &mut libraries));
        file.put(&libraries)?;
        for locked in &held {
            file.begin_database(locked.keyspace())?;
            let mut out = Vec::new();
            for slot in 0..SLOTS as u16 {
                locked.walk(slot, |records| records.for_each(|record| put_record(record, &mut out)));
                file.put(&out)?;
                out.clear();
            }
        }
        Ok(())
    })?;
    std::mem::forget(held);
    std::mem::forget(first.clone());
    Ok(())
}

/// During an import: all that the file gets. With some of the source's keys it would pass for a whole copy wherever it is loaded.
/// So it holds the state in which the import began, and the importer copies again after a restart.
fn unfinished_import(first: &Keyspace) -> Option<Vec<u8>> {
    let mut status = Some(first.import.status()).filter(|status| status.state.is_active())?;
    info!("an import is under way: its keys are not saved until it has ended");
    status.sources.clear();
    let mut entries = Vec::new();
    import_remark::put(&status, &mut entries);
    for library in first.libraries.all().iter().filter(|library| status.is_own_library(&library.name)) {
        put_library(&library.text, &mut entries);
    }
    Some(entries)
}

/// The import during which a file was written.
pub fn import_of(path: &Path) -> Option<ImportStatus> {
    // A pipe can be read only once.
    import_remark::read(BufReader::new(path.is_file().then(|| File::open(path))?.ok()?))
}

/// Writes slots of keyspaces that nobody else uses, each in its database, with the functions of `all`; how many keys that is.
pub fn save_slots(
    slots: &[(u16, Arc<Keyspace>)],
    all: &[Arc<Keyspace>],
    path: &Path,
    now: Millis,
) -> Result<usize, String> {
    let libraries = all.iter().flat_map(|keyspace| keyspace.libraries.all());
    let libraries: BTreeMap<_, _> = libraries.map(|library| (library.name.clone(), library)).collect();
    write(path, now, |file| {
        let mut out = Vec::new();
        libraries.values().for_each(|library| put_library(&library.text, &mut out));
        put_database(&mut out, 0, 0, 0);
        let mut database = 0;
        for (slot, keyspace) in slots {
            if std::mem::replace(&mut database, keyspace.number) != database {
                put_database(&mut out, database.into(), 0, 0);
            }
            keyspace.lock(*slot).iter().for_each(|record| put_record(record, &mut out));
            file.put(&out)?;
            out.clear();
        }
        file.put(&out)
    })?;
    Ok(slots.iter().map(|(slot, keyspace)| keyspace.slot_len(*slot)).sum())
}

/// A file that is being written.
struct Output {
    file: BufWriter<File>,
    sum: Sum,
}

impl Output {
    fn put(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.sum.add(bytes);
        self.file.write_all(bytes).map_err(|error| error.to_string())
    }

    fn begin_database(&mut self, keyspace: &Keyspace) -> Result<(), String> {
        // Also if it is empty by now: its cut may hold keys.
        let (usage, mut head) = (keyspace.usage(), Vec::new());
        let (keys, volatile) = (usage.keys.max(0) as u64, usage.volatile.max(0) as u64);
        put_database(&mut head, keyspace.number.into(), keys, volatile);
        self.put(&head)
    }

    fn finish(mut self) -> Result<(), String> {
        self.put(&LAST)?;
        let sum = self.sum.get().to_le_bytes();
        let written = self
            .file
            .write_all(&sum)
            .and_then(|()| self.file.into_inner().map_err(|error| error.into_error()));
        written.and_then(|file| file.sync_all()).map_err(|error| error.to_string())
    }
}

/// Puts a file in the place of the one at `path`, or leaves that as it is.
fn write(
    path: &Path,
    now: Millis,
    fill: impl FnOnce(&mut Output) -> Result<(), String>,
) -> Result<(), String> {
    let dir = durable::directory_of(path);
    let aside = dir.join(format!("{}.new", path.file_name().unwrap_or_default().display()));
    let written = (|| {
        fs::create_dir_all(dir).map_err(|error| error.to_string())?;
        let file = File::create(&aside).map_err(|error| error.to_string())?;
        let mut output = Output { file: BufWriter::with_capacity(1 << 20, file), sum: Sum::default() };
        let mut head = Vec::new();
        put_head(&mut head, now);
        output.put(&head)?;
        fill(&mut output)?;
        output.finish()?;
        // A crash may leave either file, and a journal beside them must take neither for somebody else's.
        let journal = Folder::of(dir);
        let renamed = journal.note_dumps(&[path, &aside]).and_then(|()| durable::rename(&aside, path));
        renamed.and_then(|()| journal.note_dumps(&[path])).map_err(|error| error.to_string())
    })();
    if written.is_err() {
        let _ = fs::remove_file(&aside); // it may not even be there
    }
    written.map_err(|why: String| format!("{}: {why}", path.display()))
}

/// Fills the databases, which are empty, with a source's keys. An error says where a file is damaged; then the databases are of no
/// use.
pub fn load(config: &Config, first: &Arc<Keyspace>, source: &Source, is_dump: bool) -> Result<(), String> {
    let (name, size) = (source.path.display(), source.bytes());
    info!(bytes = size, "loading {name}");
    let keys = || first.databases().map(|keyspace| keyspace.usage().keys).sum::<i64>();
    let (begun, told) = (Instant::now(), Cell::new(Instant::now()));
    let progress = &|bytes: u64| {
        if told.get().elapsed() >= PROGRESS {
            told.set(Instant::now());
            info!(keys = keys(), "{} % loaded", bytes * 100 / size.max(bytes).max(1));
        }
    };
    let allows_truncation = config.loads_truncated_logs();
    let (databases, now) = (config.startup.databases, Clock::System.machine());
    let expired = Loader { first, databases, now, is_dump, allows_truncation, progress }
        .load(&source.written_with(config))?;
    info!(keys = keys(), expired, seconds = begun.elapsed().as_secs_f32(), "{name} is loaded");
    Ok(())
}

/// Whether slotcast has written an RDB file: it names itself at the very beginning.
pub fn is_ours(path: &Path) -> bool {
    const MARK: &[u8] = b"slotcast-ver";
    let mut head = Vec::new();
    File::open(path).and_then(|file| file.take(32).read_to_end(&mut head)).is_ok()
        && head.windows(MARK.len()).any(|bytes| bytes == MARK)
}
