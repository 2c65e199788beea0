//! The two threads that store a journal's entries: one writes, one syncs, so that under `everysec` no reply waits for a sync.
//!
//! Each takes all that has gathered while it was busy, which makes a group commit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotcast_config::Config;
use slotcast_config::setting::Fsync;
use slotcast_keyspace::journal::queue::{Batch, Journal};
use tracing::{error, info};

use crate::node::journal::folder::Folder;
use crate::node::journal::frame::seal;

/// Between two syncs under `everysec`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// A write that failed is tried again after this, for as long as its log is needed.
const RETRY: Duration = Duration::from_millis(100);

/// A log file that is open.
#[derive(Clone)]
struct Log {
    generation: u64,
    file: Arc<File>,
}

struct Disk {
    journal: Arc<Journal>,
    folder: Folder,
    /// The log that may hold entries which are not synced. Locked during a sync: the kernel reports a failure to one caller only.
    current: Mutex<Option<Log>>,
}

/// Starts both, unless they run already. They last as long as the process.
pub fn start(config: &Arc<Config>, journal: &Arc<Journal>) -> io::Result<()> {
    static STARTED: Mutex<bool> = Mutex::new(false);
    let mut started = STARTED.lock();
    if !*started {
        let folder = Folder::of(&config.startup.dir);
        let disk = Arc::new(Disk { journal: journal.clone(), folder, current: Mutex::default() });
        let (syncing, config) = (disk.clone(), config.clone());
        let writing = thread::Builder::new().name("aof".into());
        // If the second cannot be started, the first must not be there twice after the next attempt.
        let (go, may_go) = std::sync::mpsc::channel();
        writing.spawn(move || may_go.recv().map(|()| disk.keep_writing()))?;
        thread::Builder::new().name("aof-sync".into()).spawn(move || syncing.keep_syncing(&config))?;
        *started = go.send(()).is_ok();
    }
    Ok(())
}

impl Disk {
    fn keep_writing(&self) {
        let mut open = None;
        loop {
            let Batch { generation, entries, end } = self.journal.next_batch();
            let (frame, mut has_failed) = (seal(entries), false);
            while let Err(error) = self.write(&mut open, generation, &frame) {
                if !self.journal.is_needed(generation) {
                    break;
                }
                if !std::mem::replace(&mut has_failed, true) {
                    let path = self.folder.log(generation);
                    error!("{}: {error}; writes are refused until it can be written", path.display());
                }
                self.journal.unwritable(generation, error.to_string());
                thread::sleep(RETRY);
            }
            if has_failed {
                info!("the append-only log is written again");
            }
            self.journal.written(end);
        }
    }

    /// `open`: the log that was written last, and its length. The next attempt overwrites what a failed one has left behind that.
    fn write(&self, open: &mut Option<(Log, u64)>, generation: u64, frame: &[u8]) -> io::Result<()> {
        let (log, length) = match open {
            Some(open) if open.0.generation == generation => open,
            _ => open.insert(self.switch_to(generation)?),
        };
        log.file.write_all_at(frame, *length)?;
        *length += frame.len() as u64;
        Ok(())
    }

    /// Syncs the last log first, so that only the last one with entries can have a torn end.
    fn switch_to(&self, generation: u64) -> io::Result<(Log, u64)> {
        let file = File::options().write(true).open(self.folder.log(generation))?;
        let (length, log) = (file.metadata()?.len(), Log { generation, file: Arc::new(file) });
        let mut current = self.current.lock();
        current.replace(log.clone()).iter().for_each(|last| self.sync(last));
        Ok((log, length))
    }

    fn keep_syncing(&self, config: &Config) {
        let mut due = Instant::now() + SYNC_INTERVAL;
        loop {
            let unsynced = self.journal.next_sync(due.saturating_duration_since(Instant::now()));
            let is_due = Instant::now() >= due;
            if is_due {
                due = Instant::now() + SYNC_INTERVAL;
            }
            if let Some((position, is_wanted)) = unsynced
                && (is_wanted || is_due && config.live().appendfsync != Fsync::Never)
            {
                self.current.lock().iter().for_each(|log| self.sync(log));
                self.journal.synced(position);
            }
        }
    }

    fn sync(&self, log: &Log) {
        if self.journal.is_needed(log.generation)
            && let Err(error) = log.file.sync_data()
        {
            let path = self.folder.log(log.generation);
            error!("{} cannot be synced: {error}; writes are refused until it is rewritten", path.display());
            self.journal.spoil(log.generation, error.to_string());
        }
    }
}
