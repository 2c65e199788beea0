//! Stores a journal's entries. As a rule a connection writes them, since waking a thread costs more than a write to the page cache.
//!
//! Two threads do what takes long. `aof` changes to the next log, repeats a write that has failed, and writes what no reply waits
//! for. `aof-sync` syncs all that was written while it was busy, which makes a group commit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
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
/// Entries that no reply waits for are written after so long.
const UNASKED: Duration = Duration::from_millis(100);
/// Frames on their way to the `aof` thread. There are never more, since the journal gives out one batch at a time.
const HANDED_OVER: usize = 1;

/// A [`Batch`] as the file has it.
struct Frame {
    generation: u64,
    bytes: Vec<u8>,
    end: u64,
}

/// A log file that is open.
#[derive(Clone)]
struct Log {
    generation: u64,
    file: Arc<File>,
}

/// The log that was written last, and its length.
struct Tail {
    log: Log,
    length: u64,
}

impl Tail {
    /// The next attempt overwrites what a failed one has left behind.
    fn append(&mut self, frame: &Frame) -> io::Result<()> {
        self.log.file.write_all_at(&frame.bytes, self.length)?;
        self.length += frame.bytes.len() as u64;
        Ok(())
    }
}

struct Disk {
    journal: Arc<Journal>,
    folder: Folder,
    /// Only the thread that has the batch locks this, so nobody waits for it.
    tail: Mutex<Option<Tail>>,
    /// The log that may hold entries which are not synced. Locked during a sync: the kernel reports a failure to one caller only.
    current: Mutex<Option<Log>>,
}

/// Gives the journal its writer and starts both threads, unless they run already. They last as long as the process.
pub fn start(config: &Arc<Config>, journal: &Arc<Journal>) -> io::Result<()> {
    static STARTED: Mutex<bool> = Mutex::new(false);
    let mut started = STARTED.lock();
    if !*started {
        let folder = Folder::of(&config.startup.dir);
        let (tail, current) = Default::default();
        let disk = Arc::new(Disk { journal: journal.clone(), folder, tail, current });
        let (writing, syncing, config) = (disk.clone(), disk.clone(), config.clone());
        // If the second cannot be started, the first ends with this channel.
        let (to_thread, frames) = sync_channel(HANDED_OVER);
        thread::Builder::new().name("aof".into()).spawn(move || writing.keep_writing(&frames))?;
        thread::Builder::new().name("aof-sync".into()).spawn(move || syncing.keep_syncing(&config))?;
        journal.set_writer(Box::new(move |_, batch| disk.write_or_hand_over(batch, &to_thread)));
        *started = true;
    }
    Ok(())
}

impl Disk {
    /// Runs on the event loop, so it neither syncs nor sleeps.
    fn write_or_hand_over(&self, Batch { generation, entries, end }: Batch, to_thread: &SyncSender<Frame>) {
        let frame = Frame { generation, bytes: seal(entries), end };
        let append = |tail: &mut Tail| tail.log.generation == generation && tail.append(&frame).is_ok();
        let is_written = self.tail.lock().as_mut().is_some_and(append);
        if is_written {
            self.journal.written(end);
        } else if to_thread.send(frame).is_err() {
            self.journal.unwritable(generation, "its thread has ended".into());
        }
    }

    fn keep_writing(&self, frames: &Receiver<Frame>) {
        loop {
            match frames.recv_timeout(UNASKED) {
                Ok(frame) => self.write_with_retries(&frame),
                Err(RecvTimeoutError::Timeout) => self.journal.write_unasked(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn write_with_retries(&self, frame: &Frame) {
        let mut has_failed = false;
        while let Err(error) = self.write(frame) {
            if !self.journal.is_needed(frame.generation) {
                break;
            }
            if !std::mem::replace(&mut has_failed, true) {
                let path = self.folder.log(frame.generation);
                error!("{}: {error}; writes are refused until it can be written", path.display());
            }
            self.journal.unwritable(frame.generation, error.to_string());
            thread::sleep(RETRY);
        }
        if has_failed {
            info!("the append-only log is written again");
        }
        self.journal.written(frame.end);
    }

    fn write(&self, frame: &Frame) -> io::Result<()> {
        match &mut *self.tail.lock() {
            Some(tail) if tail.log.generation == frame.generation => tail.append(frame),
            tail => tail.insert(self.switch_to(frame.generation)?).append(frame),
        }
    }

    /// Syncs the last log first, so that only the last one with entries can have a torn end.
    fn switch_to(&self, generation: u64) -> io::Result<Tail> {
        let file = File::options().write(true).open(self.folder.log(generation))?;
        let (length, log) = (file.metadata()?.len(), Log { generation, file: Arc::new(file) });
        let mut current = self.current.lock();
        current.replace(log.clone()).iter().for_each(|last| self.sync(last));
        Ok(Tail { log, length })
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
