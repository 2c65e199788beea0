//! A source that was read to its end without a fault, so that an import of a damaged one changes nothing.
//!
//! An RDB file is then read a second time, in constant memory. Commands are replayed in this process and their result is sent: they
//! may span slots and databases, and must not meet the keys that the target has already.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotcast_base::time::Millis;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::rdb::file::{Item, Key, Reader};
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_wire::slot::SLOTS;

use crate::import::load::{Loader, has_commands_at};
use crate::import::round::Outgoing;
use crate::import::source::Source;

/// What a source holds.
#[derive(Default)]
pub struct Checked {
    /// The source's name.
    pub path: PathBuf,
    /// Keys that have not expired.
    pub keys: u64,
    /// The highest database that has one of them.
    pub last_database: u64,
    /// The texts of its libraries of functions.
    pub libraries: Vec<Vec<u8>>,
    /// `None`: the keys are read from the file again.
    replayed: Option<Arc<Keyspace>>,
    now: Millis,
}

impl Checked {
    /// Reads all of it; `progress` is told how many bytes that was so far.
    pub fn read(source: &Source, now: Millis, progress: &dyn Fn(u64)) -> Result<Self, String> {
        let empty = || Self { path: source.path.clone(), now, ..Self::default() };
        // A pipe can be read only once.
        if !source.is_append_only() && source.path.is_file() {
            let mut checked = empty();
            let is_dump = read_dump(&source.path, now, &mut |item, position| {
                progress(position);
                match item {
                    Item::Key(key) => checked.count(key.database, 1),
                    Item::Functions(text) => checked.libraries.push(text),
                }
                Ok(())
            })?;
            if is_dump {
                return Ok(checked);
            }
        }
        let (mut checked, first) = (empty(), &Arc::new(Keyspace::new()));
        let databases = MAX_DATABASES as u32;
        Loader { first, databases, now, is_dump: false, allows_truncation: true, progress }.load(source)?;
        for keyspace in first.databases().filter(|keyspace| keyspace.usage().keys > 0) {
            checked.count(keyspace.number.into(), keyspace.usage().keys as u64);
        }
        checked.libraries = first.libraries.all().iter().map(|library| library.text.to_vec()).collect();
        checked.replayed = Some(first.clone());
        Ok(checked)
    }

    fn count(&mut self, database: u64, keys: u64) {
        self.keys += keys;
        self.last_database = self.last_database.max(database);
    }

    /// Calls `take` for each key.
    pub fn each(&self, take: &mut dyn FnMut(Outgoing<'_>) -> Result<(), String>) -> Result<(), String> {
        let Some(first) = &self.replayed else {
            let read = read_dump(&self.path, self.now, &mut |item, _| match item {
                Item::Key(Key { database, name, value, deadline, past, .. }) => {
                    take(Outgoing { database, name: &name, value: value.as_ref(), deadline, past })
                }
                Item::Functions(_) => Ok(()),
            });
            return if read? {
                Ok(())
            } else {
                Err(format!("{} has changed meanwhile", self.path.display()))
            };
        };
        for keyspace in first.databases() {
            for slot in 0..SLOTS as u16 {
                Locked::new(keyspace, &Needs::Slot(slot), self.now, 0, &Nobody).walk(slot, |records| {
                    for record in records {
                        let (name, value, deadline) = (record.key(), record.value(), record.expires_at());
                        take(Outgoing {
                            database: keyspace.number.into(),
                            name,
                            value,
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

/// Calls `take` with each thing that is to be there, and the bytes read so far. False: the file has commands.
pub fn read_dump(
    path: &Path,
    now: Millis,
    take: &mut dyn FnMut(Item, u64) -> Result<(), String>,
) -> Result<bool, String> {
    let refused = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    let file = File::open(path).map_err(|error| refused(&error))?;
    if has_commands_at(&file, 0) {
        return Ok(false);
    }
    let is_there = |key: &Key| key.deadline.is_none_or(|deadline| deadline > now) && !key.value.is_spent();
    let mut reader = Reader::new(&file).map_err(|why| refused(&why))?;
    loop {
        match reader.item() {
            Ok(None) => return Ok(!has_commands_at(&file, reader.position())),
            Ok(Some(Item::Key(key))) if !is_there(&key) => {}
            Ok(Some(item)) => take(item, reader.position())?,
            Err(why) => return Err(refused(&format!("byte {}: {why}", reader.position()))),
        }
    }
}
