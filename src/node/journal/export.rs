//! A `dump.rdb` that nobody asked for: an *export* of the journal, written at a shutdown or when `appendonly` is turned off.
//!
//! A node that neither saves nor logs never replaces that file, and would bring its keys back at every start. So such a node loads an
//! export only if no key has changed since. A marker beside the file says so. The marker names the file by its length and time, so it
//! says nothing of a later save; and without a marker the file is loaded, so errors are ignored here.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use slotcast_base::durable;
use slotcast_config::setting::Live;
use tokio::sync::Mutex;

const CURRENT: &str = "slotcast-export";
const OUTDATED: &str = "slotcast-export.outdated";

/// Spares the disk a call each second.
static MAY_BE_CURRENT: AtomicBool = AtomicBool::new(true);

/// Held while a running node changes the markers, so that a slow [`outdate`] cannot hit a later export. No request takes it.
pub static MARKERS: Mutex<()> = Mutex::const_new(());

/// Whether [`outdate`] has anything to do.
pub fn may_be_current() -> bool {
    MAY_BE_CURRENT.load(Relaxed)
}

/// Whether the settings ask for no file at all.
pub fn keeps_nothing(live: &Live) -> bool {
    !live.appendonly && live.save.is_empty()
}

/// Whether a save at this moment would be an export. One that replaces a file that was asked for has to stand in for that.
pub fn is_next(dump: &Path, live: &Live) -> bool {
    live.save.is_empty() && (!dump.exists() || is_named(dump, CURRENT) || is_outdated(dump))
}

/// Marks the file that has just been saved as an export.
pub fn mark(dump: &Path) {
    let _ = fs::remove_file(marker(dump, OUTDATED));
    let _ = fs::write(marker(dump, CURRENT), identity(dump).unwrap_or_default());
    MAY_BE_CURRENT.store(true, Relaxed);
}

/// Keys have changed since the last save. Renaming works on a full disk too.
pub fn outdate(dump: &Path) {
    if MAY_BE_CURRENT.swap(false, Relaxed) {
        let _ = durable::rename(marker(dump, CURRENT), marker(dump, OUTDATED));
    }
}

/// Whether the file is an export, and keys have changed since.
pub fn is_outdated(dump: &Path) -> bool {
    is_named(dump, OUTDATED)
}

fn is_named(dump: &Path, name: &str) -> bool {
    fs::read_to_string(marker(dump, name)).is_ok_and(|named| Some(named) == identity(dump))
}

fn marker(dump: &Path, name: &str) -> PathBuf {
    dump.with_file_name(name)
}

fn identity(dump: &Path) -> Option<String> {
    let file = fs::metadata(dump).ok()?;
    Some(format!("{} {} {}\n", file.len(), file.mtime(), file.mtime_nsec()))
}
