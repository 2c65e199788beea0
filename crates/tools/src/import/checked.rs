//! A source that was read to its end without a fault, so that an import of a damaged one changes nothing.
//!
//! An RDB file is then read again, large values part by part. Commands are replayed in this process and their result is sent: they
//! may span slots and databases, and must not meet the keys that the target has already.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotcast_base::time::{Clock, Millis};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::file::{Item, Key, Reader};
use slotcast_keyspace::rdb::unfit::Unfit;
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_keyspace::reclaim::write_behind::{has_fields_of_queue, queue_number};
use slotcast_keyspace::types::value::{Value, ValueRef};
use slotcast_wire::slot::SLOTS;

use crate::import::load::{Loader, has_commands_at};
use crate::import::progress;
use crate::import::source::Source;

/// A key that is to be sent.
pub struct Outgoing<'a> {
    /// The database it goes to.
    pub database: u64,
    /// Its name.
    pub name: &'a [u8],
    /// What it holds.
    pub content: Content<'a>,
    /// When it expires.
    pub deadline: Option<Millis>,
    /// What was remembered of its uses.
    pub past: Past,
}

impl<'a> Outgoing<'a> {
    fn of(key: &'a Key, file: &'a File) -> Self {
        let Key { database, deadline, past, .. } = *key;
        Self { database, name: &key.name, content: key.content(file), deadline, past }
    }

    /// When it goes: at its deadline, or with the last of its fields, if all are at hand.
    pub fn lasts_until(&self) -> Option<Millis> {
        let last_field = match &self.content.last {
            ValueRef::Collection(value) if self.content.is_in_memory() => match &**value {
                Value::Hash(hash) => {
                    hash.iter(0).try_fold(0, |last, (field, _)| Some(hash.deadline(&field)?.max(last)))
                }
                _ => None,
            },
            _ => None,
        };
        self.deadline.into_iter().chain(last_field).min()
    }

    fn is_expired(&self, now: Millis) -> bool {
        self.lasts_until().is_some_and(|end| end <= now)
    }

    fn is_write_behind_queue(&self) -> bool {
        let Some(number) = queue_number(self.name).filter(|_| self.deadline.is_none()) else { return false };
        // The first part decides, because the last part of a large hash may have too few fields to judge by.
        let mut is_queue = None;
        let read = self.content.each(|part| {
            is_queue.get_or_insert_with(|| has_fields_of_queue(part, number));
            Ok::<_, Unfit>(())
        });
        read.is_ok() && is_queue == Some(true)
    }
}

/// What a source holds.
#[derive(Default)]
pub struct Checked {
    /// The source's name.
    pub path: PathBuf,
    /// Keys that have not expired, by database.
    pub databases: BTreeMap<u64, u64>,
    /// Keys that have.
    pub expired: u64,
    /// Whether a slotcast of a format before 6 has written it.
    pub is_before_format_6: bool,
    /// The texts of its libraries of functions.
    pub libraries: Vec<Vec<u8>>,
    /// The database and the name of each write-behind queue. Empty for a source that has commands.
    pub queues: Vec<(u64, Vec<u8>)>,
    /// `None`: the keys are read from the file again.
    replayed: Option<Arc<Keyspace>>,
    now: Millis,
}

impl Checked {
    /// Reads each to its end, with a progress bar.
    pub fn all(sources: &[Source]) -> Result<Vec<Self>, String> {
        let now = Clock::System.machine();
        let bar = progress::bytes("checking", sources.iter().map(Source::bytes).sum());
        let check = |source| {
            let before = bar.position();
            Self::read(source, now, &|bytes| bar.set_position(before + bytes))
        };
        sources.iter().map(check).collect()
    }

    /// Reads all of it; `progress` is told how many bytes that was so far.
    pub fn read(source: &Source, now: Millis, progress: &dyn Fn(u64)) -> Result<Self, String> {
        let empty = || Self { path: source.path.clone(), now, ..Self::default() };
        // A pipe can be read only once.
        if !source.is_append_only() && source.path.is_file() {
            let mut checked = empty();
            let dump = read_dump(&source.path, &mut |item, file, position| {
                progress(position);
                match item {
                    Item::Key(key) if Outgoing::of(&key, file).is_expired(now) => checked.expired += 1,
                    Item::Key(key) => {
                        checked.count(key.database, 1);
                        if Outgoing::of(&key, file).is_write_behind_queue() {
                            checked.queues.push((key.database, key.name));
                        }
                    }
                    Item::Functions(text) => checked.libraries.push(text),
                }
                Ok(())
            })?;
            if let Some(Dump { is_before_format_6 }) = dump {
                return Ok(Self { is_before_format_6, ..checked });
            }
        }
        let (mut checked, first) = (empty(), &Arc::new(Keyspace::new()));
        let databases = MAX_DATABASES as u32;
        checked.expired = Loader { first, databases, now, is_dump: false, allows_truncation: true, progress }
            .load(source)?;
        for keyspace in first.databases().filter(|keyspace| keyspace.usage().keys > 0) {
            checked.count(keyspace.number.into(), keyspace.usage().keys as u64);
        }
        checked.libraries = first.libraries.all().iter().map(|library| library.text.to_vec()).collect();
        checked.replayed = Some(first.clone());
        Ok(checked)
    }

    fn count(&mut self, database: u64, keys: u64) {
        *self.databases.entry(database).or_default() += keys;
    }

    /// Keys that have not expired.
    pub fn keys(&self) -> u64 {
        self.databases.values().sum()
    }

    /// The highest database that has one of them.
    pub fn last_database(&self) -> u64 {
        self.databases.keys().next_back().copied().unwrap_or(0)
    }

    /// Calls `take` for each key, always in the same order.
    fn each(&self, take: &mut dyn FnMut(Outgoing<'_>) -> Result<(), String>) -> Result<(), String> {
        let Some(first) = &self.replayed else {
            let dump = read_dump(&self.path, &mut |item, file, _| {
                let Item::Key(key) = item else { return Ok(()) };
                let key = Outgoing::of(&key, file);
                if key.is_expired(self.now) { Ok(()) } else { take(key) }
            })?;
            return dump.map(drop).ok_or_else(|| format!("{} has changed meanwhile", self.path.display()));
        };
        for keyspace in first.databases() {
            for slot in 0..SLOTS as u16 {
                Locked::new(keyspace, &Needs::Slot(slot), self.now, 0, &Nobody).walk(slot, |records| {
                    for record in records {
                        let (name, value, deadline) = (record.key(), record.value(), record.expires_at());
                        take(Outgoing {
                            database: keyspace.number.into(),
                            name,
                            content: value.into(),
                            deadline,
                            past: Past::default(),
                        })?;
                    }
                    Ok::<_, String>(())
                })?;
            }
        }
        Ok(())
    }
}

/// The texts of all libraries, each once: every file of a cluster's backup has them all.
pub fn libraries(files: &[Checked]) -> BTreeSet<&Vec<u8>> {
    files.iter().flat_map(|file| &file.libraries).collect()
}

/// Calls `take` for each key with its position among all. The keys of database 0 go to `database`.
pub fn each_key(
    files: &[Checked],
    database: u64,
    take: &mut impl FnMut(usize, &Outgoing<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let mut count = 0;
    let numbered = &mut |key: Outgoing<'_>| {
        count += 1;
        take(count - 1, &Outgoing { database: key.database + database, ..key })
    };
    files.iter().try_for_each(|file| file.each(numbered))
}

/// An RDB file that was read to its end.
struct Dump {
    is_before_format_6: bool,
}

/// Calls `take` with each key and library, the file, and the bytes read so far. `None`: the file has commands.
fn read_dump(
    path: &Path,
    take: &mut impl FnMut(Item, &File, u64) -> Result<(), String>,
) -> Result<Option<Dump>, String> {
    let refused = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    let file = File::open(path).map_err(|error| refused(&error))?;
    if has_commands_at(&file, 0) {
        return Ok(None);
    }
    let mut reader = Reader::new(&file).map_err(|why| refused(&why))?.skimming();
    loop {
        match reader.item() {
            Ok(None) if has_commands_at(&file, reader.position()) => return Ok(None),
            Ok(None) => return Ok(Some(Dump { is_before_format_6: reader.is_before_format_6() })),
            Ok(Some(Item::Key(key))) if key.is_empty() => {}
            Ok(Some(item)) => take(item, &file, reader.position())?,
            Err(why) => return Err(refused(&format!("byte {}: {why}", reader.position()))),
        }
    }
}
