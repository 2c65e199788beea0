//! Fills a single node's databases from its journal: loads the base, then executes each write again, with its time and seed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use slotcast_base::codec::Malformed;
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_command::execute::execute_across;
use slotcast_command::needs::needs;
use slotcast_command::table::row_of;
use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::import::ImportStatus;
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::queue::Base;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::snapshot::Reader;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;
use tracing::{info, warn};

use crate::node::journal::folder::Folder;
use crate::node::journal::frame::{Frames, Next};

const READ_BYTES: usize = 1 << 20;

/// Replays these generations into empty databases; returns the base and the bytes of the logs, which are synced now. After an
/// error the databases are of no use.
pub fn replay(
    config: &Config,
    first: &Arc<Keyspace>,
    folder: &Folder,
    chain: RangeInclusive<u64>,
) -> Result<(Base, u64), String> {
    info!("loading {}", folder.path().display());
    let refused = |path: &Path, error| format!("{} cannot be loaded: {error}", path.display());
    let mut replay = Replay {
        first,
        rules: NEWEST,
        lineage: 0,
        functions: None,
        import: ImportStatus::default(),
        snapshot: None,
        is_whole: false,
        allows_truncation: config.loads_truncated_logs(),
    };
    let (begun, generation, mut log) = (Instant::now(), *chain.start(), 0);
    let base = folder.base(generation);
    let bytes = replay.base(&base).map_err(|error| refused(&base, error))?;
    for number in chain.clone() {
        let is_empty = |later| fs::metadata(folder.log(later)).is_ok_and(|file| file.len() == 0);
        let (path, is_last) = (folder.log(number), (number..=*chain.end()).skip(1).all(is_empty));
        log += replay.log(&path, is_last).map_err(|error| refused(&path, error))?;
    }
    if let Some(texts) = replay.functions {
        first.libraries.clear();
        for error in texts.iter().filter_map(|text| first.libraries.load(text, true).err()) {
            warn!(error, "a library of functions is left out");
        }
    }
    first.import.set(replay.import);
    let count = config.startup.databases;
    let filled = first.databases().filter(|keyspace| keyspace.usage().keys > 0);
    if let Some(number) = filled.map(|keyspace| keyspace.number).find(|number| *number >= count) {
        let why = format!("it has keys in database {number}, but there are only {count}: see databases");
        return Err(refused(folder.path(), io::Error::other(why)));
    }
    // The index of deadlines was kept by the times of the log.
    first.databases().for_each(|keyspace| keyspace.deadlines.outdate());
    let keys: i64 = first.databases().map(|keyspace| keyspace.usage().keys).sum();
    info!(keys, seconds = begun.elapsed().as_secs_f32(), "{} is loaded", folder.path().display());
    Ok((Base { generation, position: 0, bytes }, log))
}

struct Replay<'k> {
    first: &'k Arc<Keyspace>,
    /// Of the process that wrote the entries at hand.
    rules: u16,
    lineage: u64,
    /// The last state of the functions, if they have changed since the base. No entry calls one, so they are loaded at the end.
    functions: Option<Vec<Vec<u8>>>,
    /// Set at the end too, or an open import would refuse its own writes.
    import: ImportStatus,
    /// The database whose snapshot is being read.
    snapshot: Option<(u32, Reader<Arc<Keyspace>>)>,
    /// The base has come to its end.
    is_whole: bool,
    /// `aof-load-truncated`.
    allows_truncation: bool,
}

impl<'k> Replay<'k> {
    /// Returns its size.
    fn base(&mut self, path: &Path) -> io::Result<u64> {
        match self.file(&File::open(path)?)? {
            (Next::End, size) if self.is_whole => Ok(size),
            (_, position) => Err(io::Error::other(format!(
                "it is damaged at byte {position}. Restore the folder from a backup, or move it away to start from the \
                 last saved RDB file"
            ))),
        }
    }

    /// Returns its size. Only the last log that has entries may have been cut by a crash.
    fn log(&mut self, path: &Path, is_last: bool) -> io::Result<u64> {
        let file = File::options().read(true).write(true).open(path)?;
        let (next, position) = self.file(&file)?;
        match next {
            Next::End => {}
            Next::Torn if is_last && !self.allows_truncation => {
                return Err(io::Error::other(format!(
                    "it ends in an unfinished write at byte {position}. To cut that off, start with aof-load-truncated yes"
                )));
            }
            Next::Torn if is_last => {
                let bytes = file.metadata()?.len() - position;
                warn!(bytes, "{} ends in an unfinished write, which is cut off", path.display());
                file.set_len(position)?;
            }
            _ => {
                return Err(io::Error::other(format!(
                    "it is damaged at byte {position}. To give up all writes from there on, keep a copy of the folder, \
                     run `truncate -s {position} {}` and remove the logs with higher numbers",
                    path.display()
                )));
            }
        }
        file.sync_data().map(|()| position)
    }

    /// Replays its good frames; returns what follows them, and where.
    fn file(&mut self, file: &File) -> io::Result<(Next, u64)> {
        let mut frames = Frames::new(BufReader::with_capacity(READ_BYTES, file), file.metadata()?.len());
        loop {
            let position = frames.position;
            let entries = match frames.read()? {
                Next::Entries(entries) => entries,
                next => return Ok((next, position)),
            };
            let mut from = &entries[..];
            while !from.is_empty() {
                Entry::read(&mut from).and_then(|entry| self.entry(entry)).map_err(|Malformed| {
                    io::Error::other(format!(
                        "a newer release has written it (byte {position}). Start that one with appendonly no, which \
                         moves the writes into the RDB file"
                    ))
                })?;
            }
        }
    }

    fn entry(&mut self, entry: Entry<'_>) -> Result<(), Malformed> {
        match entry {
            Entry::Begin { rules, .. } if rules > NEWEST => return Err(Malformed),
            Entry::Begin { rules, lineage } => (self.rules, self.lineage) = (rules, lineage),
            Entry::Request { now, seed, databases, words } => {
                self.request(&words.into_iter().collect(), &databases, (now, seed))?;
            }
            Entry::Removal { now, database, key, is_eviction } => {
                let mut keys = self.lock(database, &Needs::Slot(slot_of(key)), (now, 0))?;
                if is_eviction {
                    keys.evict(key, None);
                } else {
                    keys.expire(key);
                }
            }
            Entry::Functions(texts) => self.functions = Some(texts.into_iter().map(Vec::from).collect()),
            Entry::Shift { now, by } => {
                for keyspace in self.first.databases() {
                    self.lock(keyspace.number, &Needs::Everything, (now, 0))?.shift_times(by);
                }
            }
            Entry::Snapshot { database, bytes } => {
                self.snapshot.take_if(|(number, _)| *number != database).map_or(Ok(()), finish)?;
                let keyspace = self.database(database)?;
                self.snapshot
                    .get_or_insert_with(|| (database, Reader::new(keyspace.clone())))
                    .1
                    .take(bytes)?;
            }
            Entry::Import(status) => self.import = ImportStatus::decode(status)?,
            Entry::FlushSlots { database, ranges } => {
                self.lock(database, &Needs::Everything, (0, 0))?.flush_ranges(&ranges);
            }
            Entry::End => {
                self.snapshot.take().map_or(Ok(()), finish)?;
                self.is_whole = true;
            }
        }
        Ok(())
    }

    fn request(
        &self,
        request: &OwnedArgs,
        databases: &[u32],
        occasion: (Millis, u64),
    ) -> Result<(), Malformed> {
        let args = request.as_args();
        // A database that is named twice would wait for its own lock.
        if args.is_empty() || databases.len() > 1 && BTreeSet::from_iter(databases).len() < databases.len() {
            return Err(Malformed);
        }
        let command = row_of(args).ok_or(Malformed)?;
        let needs = needs(command, args).map_err(|_| Malformed)?;
        let held = databases.iter().map(|number| self.lock(*number, &needs, occasion));
        let mut held = held.collect::<Result<Vec<_>, _>>()?;
        execute_across(command, &mut held, args, &mut Reply::new(&mut Vec::new(), Proto::Resp2));
        Ok(())
    }

    fn database(&self, number: u32) -> Result<&'k Arc<Keyspace>, Malformed> {
        if (number as usize) < MAX_DATABASES { Ok(self.first.database(number)) } else { Err(Malformed) }
    }

    fn lock(
        &self,
        database: u32,
        needs: &Needs,
        (now, seed): (Millis, u64),
    ) -> Result<Locked<'k>, Malformed> {
        let mut keys = Locked::new(self.database(database)?, needs, now, seed, &Nobody);
        (keys.execution, keys.rules, keys.lineage) = (Execution::Alone, self.rules, Some(self.lineage));
        Ok(keys)
    }
}

fn finish((_, reader): (u32, Reader<Arc<Keyspace>>)) -> Result<(), Malformed> {
    reader.finish().map(drop)
}
