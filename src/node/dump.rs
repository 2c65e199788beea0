//! `dump.rdb`, in which a single node keeps its keys: written beside the old one and put in its place when it is whole and
//! on the disk, read when the node starts.
//!
//! When to save is the caller's concern.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::journal::queue::Stage;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::rdb::checksum::Sum;
use slotcast_keyspace::rdb::file::{Item, Key, LAST, RECORDS, Reader, put_database, put_head, put_record};
use slotcast_keyspace::rdb::payload::put_library;
use slotcast_keyspace::rdb::unfit::Unfit;
use slotcast_keyspace::snapshot::cut::cut_as;
use slotcast_wire::slot::{SLOTS, slot_of};
use tracing::{info, warn};

use crate::node::journal::folder::Folder;

/// Between two lines of the log about a file that is being read.
const PROGRESS: Duration = Duration::from_secs(2);

/// Held by a save and by a rewrite of the journal: a keyspace has one cut at a time.
pub static CUTTING: Mutex<()> = Mutex::new(());

/// Where a single node keeps it.
pub fn path(config: &Config) -> PathBuf {
    Path::new(&config.startup.dir).join(&config.startup.dbfilename)
}

/// All slots of all databases, so that nothing changes. In the order of the databases, as whoever locks several does.
pub fn hold(databases: &[Arc<Keyspace>], now: Millis) -> Result<Vec<Locked<'_>>, String> {
    let held =
        databases.iter().map(|keyspace| Locked::new(keyspace, &Needs::Everything, now, 0, &Nobody)).collect();
    match databases.iter().any(|keyspace| keyspace.reserved.is_any()) {
        true => Err("a script is half done: wait for it, or use SCRIPT KILL or SHUTDOWN NOSAVE".into()),
        false => Ok(held),
    }
}

/// Writes what all databases hold at this moment, while they go on changing.
pub fn save(first: &Arc<Keyspace>, path: &Path, now: Millis) -> Result<(), String> {
    let _turn = CUTTING.lock();
    let databases: Vec<_> = first.databases().cloned().collect();
    let held = hold(&databases, now)?;
    let cuts: Option<Vec<_>> = databases.iter().map(|keyspace| cut_as(keyspace, RECORDS)).collect();
    drop(held);
    let cuts = cuts.ok_or("another save is under way")?;
    write(path, now, |file| {
        for (keyspace, cut) in databases.iter().zip(cuts) {
            file.begin_database(keyspace)?;
            for chunk in cut {
                file.put(&chunk.map_err(|lost| lost.to_string())?)?;
            }
        }
        // After a crash the journal counts instead of this file, so it must not have less.
        first.journal.block_until(Stage::Synced, false);
        Ok(())
    })
}

/// Writes what all databases hold, and nothing changes any more until the process ends: whoever is answered
/// afterwards would be told of something that the file doesn't have.
pub fn save_for_good(first: &Arc<Keyspace>, path: &Path, now: Millis) -> Result<(), String> {
    let databases: Vec<_> = first.databases().cloned().collect();
    let held = hold(&databases, now)?;
    write(path, now, |file| {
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
    std::mem::forget(databases);
    Ok(())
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
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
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
        let renamed = journal.note_dumps(&[path, &aside]).and_then(|()| fs::rename(&aside, path));
        let synced = renamed.and_then(|()| File::open(dir)?.sync_all());
        synced.and_then(|()| journal.note_dumps(&[path])).map_err(|error| error.to_string())
    })();
    if written.is_err() {
        let _ = fs::remove_file(&aside); // it may not even be there
    }
    written.map_err(|why: String| format!("{}: {why}", path.display()))
}

/// Fills up to `count` databases, which are empty, with a file's keys. An error says where the file is damaged; then the databases
/// are of no use.
pub fn load(first: &Arc<Keyspace>, count: u32, path: &Path, now: Millis) -> Result<(), String> {
    let refused = |why: &dyn std::fmt::Display| format!("{} cannot be loaded: {why}", path.display());
    let file = File::open(path).map_err(|error| refused(&error))?;
    let size = file.metadata().map_err(|error| refused(&error))?.len().max(1);
    info!(bytes = size, "loading {}", path.display());
    let (begun, mut told) = (Instant::now(), Instant::now());
    let (mut keys, mut expired) = (0u64, 0u64);
    let mut reader = Reader::new(file).map_err(|why| refused(&why))?;
    loop {
        match reader.item() {
            Ok(None) => break,
            Ok(Some(Item::Functions(text))) => {
                if let Err(error) = first.libraries.load(&text, true) {
                    warn!(error, "a library of functions is left out");
                }
            }
            Ok(Some(Item::Key(key))) if key.deadline.is_some_and(|deadline| deadline <= now) => expired += 1,
            Ok(Some(Item::Key(key))) => {
                put(first, count, key, now).map_err(|why| refused(&why))?;
                keys += 1;
            }
            Err(why) => return Err(refused(&format!("byte {}: {why}", reader.position()))),
        }
        if told.elapsed() >= PROGRESS {
            told = Instant::now();
            info!(keys, "{} % loaded", reader.position() * 100 / size);
        }
    }
    info!(keys, expired, seconds = begun.elapsed().as_secs_f32(), "{} is loaded", path.display());
    Ok(())
}

fn put(first: &Arc<Keyspace>, count: u32, key: Key, now: Millis) -> Result<(), Unfit> {
    let Key { database, name, value, deadline, past } = key;
    let keyspace = match u32::try_from(database).ok().filter(|number| *number < count) {
        Some(0) => first,
        Some(number) => first.database(number),
        None => {
            let why =
                format!("it has keys in database {database}, but there are only {count}: see databases");
            return Err(Unfit::new(why));
        }
    };
    if value.is_spent() {
        return Ok(());
    }
    let mut locked = Locked::new(keyspace, &Needs::Slot(slot_of(&name)), now, 0, &Nobody);
    if !locked.is_absent(&name) {
        return Err(Unfit::new(format!("the key {} is there twice", name.escape_ascii())));
    }
    locked.restore(&name, value, deadline, past);
    Ok(())
}
