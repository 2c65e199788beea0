//! The journal's folder: which of its files count, and how they stand to the `dump.rdb` beside it.
//!
//! | file | holds |
//! | --- | --- |
//! | `N.base` | all keys at the moment when `N.log` began; `N.base.new` until it is complete |
//! | `N.log` | the writes since; during a rewrite, or after one that failed, further logs follow |
//! | `dump` | the fingerprint of the `dump.rdb` that this node has loaded or written last |
//! | `saved` | nothing. It is there from a graceful shutdown to the next start: that `dump.rdb` has all writes |
//! | `abandoned` | nothing. The journal was turned off before its writes were saved, so it lacks the later ones |

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use slotcast_base::durable;

use parking_lot::Mutex;

/// Not Redis's `appendonlydir`, which may be there with files of another format.
const NAME: &str = "slotcast-aof";
const BASE: &str = "base";
const UNFINISHED: &str = "base.new";
const LOG: &str = "log";
const DUMP: &str = "dump";
const SAVED: &str = "saved";
const ABANDONED: &str = "abandoned";

/// Whether this process has made or replayed the folder. Of another process's journal it cannot say what that holds.
static IS_OURS: AtomicBool = AtomicBool::new(false);
/// Whether this process has gone on without it. The disk may not have taken the file that says so.
static IS_ABANDONED: AtomicBool = AtomicBool::new(false);

/// The folder, whether it is there or not.
#[derive(Clone)]
pub struct Folder(PathBuf);

/// How a journal stands to `dump.rdb`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Both have the same.
    Same,
    /// The journal may have later writes.
    Ahead,
    /// Both had the same; then an operator, or a release that knows no journal, has replaced the file.
    Replaced,
    /// Each may have writes that the other lacks.
    Diverged,
}

impl Folder {
    /// That of a node's `dir`.
    pub fn of(dir: impl AsRef<Path>) -> Self {
        Self(dir.as_ref().join(NAME))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// A generation's base.
    pub fn base(&self, generation: u64) -> PathBuf {
        self.0.join(format!("{generation}.{BASE}"))
    }

    /// The same while it is written.
    pub fn unfinished(&self, generation: u64) -> PathBuf {
        self.0.join(format!("{generation}.{UNFINISHED}"))
    }

    /// A generation's log.
    pub fn log(&self, generation: u64) -> PathBuf {
        self.0.join(format!("{generation}.{LOG}"))
    }

    /// The generations of which there is a file of this kind.
    fn generations(&self, kind: &str) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        for file in absent_as_none(fs::read_dir(&self.0))?.into_iter().flatten() {
            let name = file?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(kind)?.strip_suffix('.'));
            found.extend(number.and_then(|number| number.parse::<u64>().ok()));
        }
        Ok(found)
    }

    /// The generations to replay, from the newest base on; `None`: no base was ever finished.
    pub fn chain(&self) -> io::Result<Option<RangeInclusive<u64>>> {
        let newest = |kind| self.generations(kind).map(|found| found.into_iter().max());
        match (newest(BASE)?, newest(LOG)?) {
            (Some(base), log) => Ok(Some(base..=log.unwrap_or(base).max(base))),
            (None, Some(_)) if newest(UNFINISHED)?.is_none() => {
                Err(io::Error::other("it has a log, but the .base file that the log continues is missing"))
            }
            (None, _) => Ok(None),
        }
    }

    /// Makes it anew, empty, beside this `dump.rdb`.
    pub fn create(&self, dump: &Path) -> io::Result<()> {
        self.remove()?;
        fs::create_dir(&self.0)?;
        self.adopt();
        self.note_dumps(&[dump])?;
        durable::sync_directory(durable::directory_of(&self.0))
    }

    /// From now on this process has all writes that the folder has.
    pub fn adopt(&self) {
        IS_OURS.store(true, Ordering::Release);
    }

    fn is_ours(&self) -> bool {
        IS_OURS.load(Ordering::Acquire) && self.0.is_dir()
    }

    /// This process goes on without it. It stays until the next save, as the only file with its writes.
    pub fn abandon(&self) {
        IS_ABANDONED.store(true, Ordering::Release);
    }

    /// Records, if it is abandoned, that keys have changed since.
    pub fn outdate(&self) {
        if self.is_abandoned() && !self.is_outdated() {
            let _ = File::create(self.0.join(ABANDONED)); // without it the next start replays the journal
        }
    }

    /// Whether this process has abandoned it.
    pub fn is_abandoned(&self) -> bool {
        IS_ABANDONED.load(Ordering::Acquire)
    }

    /// Whether some process has abandoned it, and changed keys.
    pub fn is_outdated(&self) -> bool {
        self.0.join(ABANDONED).exists()
    }

    /// It is appended to again.
    pub fn resume(&self) -> io::Result<()> {
        absent_as_none(fs::remove_file(self.0.join(ABANDONED)))?;
        self.note_saved(false)
    }

    /// Removes it if this process has abandoned it.
    pub fn remove_abandoned(&self) -> Result<(), String> {
        // A save must not remove the folder that a rewrite has made meanwhile.
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = TURN.lock();
        if self.is_abandoned() {
            self.remove().map_err(|error| format!("{}: {error}", self.0.display()))?;
        }
        Ok(())
    }

    /// Removes it; a crash leaves all of it or nothing.
    pub fn remove(&self) -> io::Result<()> {
        let aside = self.0.with_extension("removed");
        absent_as_none(fs::remove_dir_all(&aside))?;
        if absent_as_none(durable::rename(&self.0, &aside))?.is_some() {
            fs::remove_dir_all(&aside)?;
        }
        IS_OURS.store(false, Ordering::Release);
        IS_ABANDONED.store(false, Ordering::Release);
        Ok(())
    }

    /// Removes what the base of this generation has made needless. No rewrite may be under way.
    pub fn prune(&self, base: u64) -> io::Result<()> {
        let older =
            |kind| self.generations(kind).map(|found| found.into_iter().filter(|number| *number < base));
        older(BASE)?.try_for_each(|number| fs::remove_file(self.base(number)))?;
        older(LOG)?.try_for_each(|number| fs::remove_file(self.log(number)))?;
        self.generations(UNFINISHED)?
            .into_iter()
            .try_for_each(|number| fs::remove_file(self.unfinished(number)))
    }

    /// Brings its list of files to the disk.
    pub fn sync(&self) -> io::Result<()> {
        durable::sync_directory(&self.0)
    }

    /// Records, if the folder is ours, that a `dump.rdb` like one of these has no write that the journal lacks.
    pub fn note_dumps(&self, dumps: &[&Path]) -> io::Result<()> {
        if !self.is_ours() {
            return Ok(());
        }
        let aside = self.0.join(format!("{DUMP}.new"));
        let mut file = File::create(&aside)?;
        for dump in dumps {
            fingerprint(dump)?.iter().try_for_each(|line| writeln!(file, "{line}"))?;
        }
        file.sync_all()?;
        durable::rename(&aside, self.0.join(DUMP))
    }

    /// Records whether that file has all writes of the journal.
    pub fn note_saved(&self, is_saved: bool) -> io::Result<()> {
        if !self.is_ours() {
            return Ok(());
        }
        match is_saved {
            true => drop(File::create(self.0.join(SAVED))?),
            false => _ = absent_as_none(fs::remove_file(self.0.join(SAVED)))?,
        }
        self.sync()
    }

    /// How it stands to this `dump.rdb`.
    pub fn standing(&self, dump: &Path) -> io::Result<Standing> {
        let Some(found) = fingerprint(dump)? else { return Ok(Standing::Ahead) };
        let noted = absent_as_none(fs::read_to_string(self.0.join(DUMP)))?.unwrap_or_default();
        Ok(match (noted.lines().any(|line| line == found), self.0.join(SAVED).try_exists()?) {
            (true, true) => Standing::Same,
            (true, false) => Standing::Ahead,
            (false, true) => Standing::Replaced,
            (false, false) => Standing::Diverged,
        })
    }
}

/// An RDB file's length and the checksum that it ends with, which a copy keeps; `None`: there is no file.
fn fingerprint(dump: &Path) -> io::Result<Option<String>> {
    let Some(file) = absent_as_none(File::open(dump))? else { return Ok(None) };
    let (length, mut sum) = (file.metadata()?.len(), [0; 8]);
    if let Some(at) = length.checked_sub(sum.len() as u64) {
        file.read_exact_at(&mut sum, at)?;
    }
    Ok(Some(format!("{length} {:016x}", u64::from_le_bytes(sum))))
}

fn absent_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
