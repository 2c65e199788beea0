//! Fills databases in this process from a [`Source`]. No file is changed, not even one whose end is cut off.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use slotcast_base::time::Millis;
use slotcast_command::dialect::origin::Origin;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::rdb::file::{Author, Item, Key, Reader};
use slotcast_wire::slot::{SLOTS, slot_of};
use tracing::warn;

use crate::import::aof::commands::{Commands, Next};
use crate::import::aof::replay::Replay;
use crate::import::source::Source;

/// Whether a file has commands from this byte on.
pub fn has_commands_at(file: &File, position: u64) -> bool {
    let mut next = [0];
    file.read_exact_at(&mut next, position).is_ok() && matches!(&next, b"*" | b"#")
}

/// Where keys go, and by which rules.
#[derive(Clone, Copy)]
pub struct Loader<'a> {
    /// The first database, which knows the others. All are empty, and after an error they are of no use.
    pub first: &'a Arc<Keyspace>,
    /// How many there may be.
    pub databases: u32,
    /// Keys that have expired by then are left out.
    pub now: Millis,
    /// The source is known to be an RDB file alone, so that expired keys need not be kept for commands that follow.
    pub is_dump: bool,
    /// `aof-load-truncated`: the last file may end inside a command or a transaction, which is left out.
    pub allows_truncation: bool,
    /// Is told how many bytes were read.
    pub progress: &'a dyn Fn(u64),
}

impl Loader<'_> {
    /// Loads all files; returns how many keys had expired. An error names the file and the byte.
    pub fn load(&self, source: &Source) -> Result<u64, String> {
        let (mut expired, mut before) = (0, 0);
        // Only the first file names its writer.
        let mut origin = Origin::Unknown;
        for (number, path) in (1..).zip(&source.files) {
            let progress = &move |bytes: u64| (self.progress)(before + bytes);
            let allows_truncation = self.allows_truncation && number == source.files.len();
            let loader = Loader { progress, allows_truncation, ..*self };
            let loaded = loader.file(path, source, &mut origin);
            expired += loaded.map_err(|why| format!("{} cannot be loaded: {why}", path.display()))?;
            before += Source::file(path).bytes();
        }
        if !self.is_dump {
            expired += self.first.databases().map(|keyspace| remove_expired(keyspace, self.now)).sum::<u64>();
        }
        Ok(expired)
    }

    fn file(&self, path: &Path, source: &Source, origin: &mut Origin) -> Result<u64, String> {
        let may_be_empty = source.is_append_only();
        let replay = |origin| {
            Replay::new(self.first, self.databases, self.now).with_dialect(
                origin,
                source.filters.clone(),
                source.streams,
            )
        };
        let file = File::open(path).map_err(|error| error.to_string())?;
        // Looked at without seeking, as it may be a pipe.
        let mut from = BufReader::new(&file);
        match from.fill_buf().map_err(|error| error.to_string())?.first() {
            None if may_be_empty => return Ok(0),
            Some(b'*' | b'#') if !self.is_dump => {
                return self.commands(from, 0, path, replay(*origin)).map(|()| 0);
            }
            _ => {}
        }
        let mut reader = Reader::new(from).map_err(|why| why.to_string())?;
        let expired = self.values(&mut reader).map_err(|why| format!("byte {}: {why}", reader.position()))?;
        let end = reader.position();
        *origin = match reader.author() {
            Some(Author::Redis(8..)) => Origin::Redis8,
            Some(Author::Redis(_)) => Origin::Redis7,
            Some(Author::Valkey) => Origin::Valkey,
            None => Origin::Unknown,
        };
        // Redis too ignores what follows a dump.
        if may_be_empty || !self.is_dump && has_commands_at(&file, end) {
            (&file).seek(SeekFrom::Start(end)).map_err(|error| error.to_string())?;
            self.commands(&file, end, path, replay(*origin))?;
        }
        Ok(expired)
    }

    /// Returns how many keys it left out as expired.
    fn values(&self, reader: &mut Reader<impl Read>) -> Result<u64, String> {
        let mut expired = 0;
        while let Some(item) = reader.item().map_err(|why| why.to_string())? {
            match item {
                Item::Functions(text) => {
                    if let Err(error) = self.first.libraries.load(&text, true) {
                        warn!(error, "a library of functions is left out");
                    }
                }
                Item::Key(key) if self.is_dump && key.deadline.is_some_and(|at| at <= self.now) => {
                    expired += 1
                }
                Item::Key(key) => self.put(key)?,
            }
            (self.progress)(reader.position());
        }
        Ok(expired)
    }

    fn put(&self, Key { database, name, value, deadline, past, .. }: Key) -> Result<(), String> {
        let count = self.databases;
        let Some(number) = u32::try_from(database).ok().filter(|number| *number < count) else {
            return Err(format!(
                "it has keys in database {database}, but there are only {count}: raise `databases` above {database}"
            ));
        };
        if value.is_spent() {
            return Ok(());
        }
        let mut locked =
            Locked::new(self.first.database(number), &Needs::Slot(slot_of(&name)), self.now, 0, &Nobody);
        if !locked.is_absent(&name) {
            return Err(format!("the key {} is there twice", name.escape_ascii()));
        }
        locked.restore(&name, value, deadline, past);
        Ok(())
    }

    fn commands(
        &self,
        from: impl Read,
        offset: u64,
        path: &Path,
        mut replay: Replay<'_>,
    ) -> Result<(), String> {
        let mut commands = Commands::new(from, offset);
        // The end of the last command or transaction that is complete.
        let mut intact = offset;
        let is_whole = loop {
            let position = commands.position();
            match commands.read() {
                Ok(Next::Command(args)) => {
                    replay.take(args).map_err(|why| format!("byte {position}: {why}"))?;
                }
                Ok(Next::End) => break !replay.is_in_transaction(),
                Ok(Next::Truncated) => break false,
                Err(why) => {
                    let advice = format!(
                        "To give up all writes from there on, load a copy that is cut to {intact} bytes. If a manifest lists the \
                         file, copy its whole folder, empty the files that are listed after it, and load that folder"
                    );
                    return Err(format!("byte {}: {why}. {advice}", commands.position()));
                }
            }
            if !replay.is_in_transaction() {
                intact = commands.position();
                (self.progress)(intact);
            }
        };
        if replay.failed > 0 {
            warn!(commands = replay.failed, "{} has commands that fail, as they do in Redis", path.display());
        }
        if !is_whole && !self.allows_truncation {
            return Err(format!(
                "byte {intact}: it ends inside a command or a transaction, which only the last file may, and only with \
                 aof-load-truncated yes"
            ));
        }
        if !is_whole {
            let bytes = Source::file(path).bytes().saturating_sub(intact);
            warn!(
                bytes,
                "{} is truncated: the unfinished write at byte {intact} is left out",
                path.display()
            );
        }
        Ok(())
    }
}

/// Returns how many keys went.
fn remove_expired(keyspace: &Keyspace, now: Millis) -> u64 {
    let mut removed = 0;
    for slot in (0..SLOTS as u16).filter(|slot| keyspace.slot_len(*slot) > 0) {
        let is_due = |record: &&Record| record.lasts_until().is_some_and(|deadline| deadline <= now);
        let due: Vec<Vec<u8>> =
            keyspace.lock(slot).iter().filter(is_due).map(|record| record.key().into()).collect();
        let mut locked = Locked::new(keyspace, &Needs::Slot(slot), now, 0, &Nobody);
        removed += due.iter().filter(|key| locked.expire(key)).count() as u64;
    }
    // The index of deadlines was kept by the moments of the replay.
    keyspace.deadlines.outdate();
    removed
}
