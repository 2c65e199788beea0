//! Which file fills a single node whose own journal does not: `dump.rdb`, Redis's append-only files, or that of `--load`.
//!
//! What slotcast has written wins, because Redis's append-only files stay as they were and are out of date from then on. Between
//! Redis's own files `appendonly` decides, as it does in Redis.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_tools::import::source::Source;
use tracing::warn;

use crate::node::dump;
use crate::node::journal::export;
use crate::node::leftovers::{command_for, redis_log};

/// Names that are tried for a `dump.rdb` that is kept; if all are taken, the log says that it is not.
const KEPT_NAMES: u32 = 100;

/// What a start has loaded.
#[derive(Default)]
pub struct Loaded {
    /// How many changes are in `dump.rdb` already.
    pub saved: u64,
    /// The files and folders that the log has named already.
    pub named: Vec<PathBuf>,
}

/// Fills the empty databases. `had_journal`: slotcast has run here, so a `dump.rdb` of Redis is a backup that was put back.
pub fn load(config: &Config, first: &Arc<Keyspace>, had_journal: bool) -> Result<Loaded, String> {
    let kept = dump::path(config);
    let has_dump = kept.try_exists().map_err(|error| format!("{}: {error}", kept.display()))?;
    if (!has_dump || is_passed_over(config, &kept))
        && let Some(wanted) = &config.load
    {
        let source = Source::at(wanted)?;
        dump::load(config, first, &source, false)?;
        return Ok(Loaded { saved: 0, named: vec![wanted.clone(), source.path] });
    }
    let appendonly = config.live().appendonly;
    let log_wins = !has_dump || appendonly && !had_journal && !dump::is_ours(&kept);
    match redis_log(config).filter(|_| log_wins) {
        Some(log) => {
            let loaded = Source::at(&log).and_then(|source| dump::load(config, first, &source, false));
            match loaded {
                Ok(()) if has_dump => keep_aside(config, &kept),
                Ok(()) => {}
                Err(why) if appendonly => {
                    return Err(format!("{why}. To start without these keys, move {} away", log.display()));
                }
                // Redis would not even look at it.
                Err(why) => {
                    first.succeed_by(Arc::new(first.successor()));
                    warn!(
                        "{why}. The node starts empty, as appendonly is no; once that is mended: {}",
                        command_for(config, &log)
                    );
                }
            }
            Ok(Loaded { saved: 0, named: vec![log] })
        }
        None => load_dump(config, first),
    }
}

fn is_passed_over(config: &Config, dump: &Path) -> bool {
    export::keeps_nothing(&config.live()) && export::is_outdated(dump)
}

/// Fills them from `dump.rdb`, if there is one that counts.
pub fn load_dump(config: &Config, first: &Arc<Keyspace>) -> Result<Loaded, String> {
    let kept = dump::path(config);
    if !kept.try_exists().map_err(|error| format!("{}: {error}", kept.display()))? {
        return Ok(Loaded::default());
    }
    if is_passed_over(config, &kept) {
        warn!(
            "{} is not loaded: it was written for an append-only log that is off now, and keys have changed since. To get \
             the keys of that time back: {}",
            kept.display(),
            command_for(config, &kept)
        );
    } else {
        dump::load(config, first, &Source::file(&kept), true)?;
        if let Some(status) = dump::import_of(&kept) {
            warn!("the import {} has lost its keys: run slotcast follow again, or with --abort", status.id);
            first.import.set(status);
        }
    }
    Ok(Loaded { saved: first.changes(), named: vec![kept] })
}

/// Gives a `dump.rdb` that was not loaded a second name, since the next save takes its first.
fn keep_aside(config: &Config, dump: &Path) {
    let name = dump.display();
    match second_name(dump) {
        Ok(aside) => {
            warn!("{name} is not loaded, as append-only files count first; it is kept as {}", aside.display())
        }
        Err(error) => warn!(
            "{name} is not loaded, as append-only files count first, and cannot be kept ({error}). Before the next save \
             replaces it: {}",
            command_for(config, dump)
        ),
    }
}

fn second_name(dump: &Path) -> io::Result<PathBuf> {
    let original = fs::metadata(dump)?;
    for number in 1..=KEPT_NAMES {
        let aside = dump.with_extension(format!("redis-{number}.rdb"));
        match fs::metadata(&aside) {
            Ok(found) if (found.dev(), found.ino()) == (original.dev(), original.ino()) => return Ok(aside),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // Not every file system has links, and Linux refuses one to another user's file.
                return fs::hard_link(dump, &aside)
                    .or_else(|_| fs::copy(dump, &aside).map(drop))
                    .map(|()| aside);
            }
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}
