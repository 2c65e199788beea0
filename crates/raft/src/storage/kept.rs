//! What a member keeps of its snapshots, and the leave to send one: shared by its state machine, inbox and handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotcast_base::shrinkage::{Need, Peak, Reading};
use tokio::sync::{MutexGuard, OwnedSemaphorePermit, Semaphore};

use crate::machine::{Gauge, Machine, Sizer, Stager};
use crate::runtime::types::{Entry, SnapshotMeta};
use crate::space::budget::DiskBudget;
use crate::storage::snapshot_file::writer::{Finished, Unfinished};
use crate::storage::snapshot_file::{SnapshotDir, SnapshotError};
use crate::wal::log::Wal;

/// See the module.
pub struct Kept {
    /// Where snapshots are kept on disk; nowhere, with `durability memory`.
    dir: Option<SnapshotDir>,
    /// The log on the same disk.
    wal: Option<Wal>,
    /// The index up to which the newest file goes.
    newest: Mutex<Option<u64>>,
    /// Its length.
    newest_bytes: AtomicU64,
    /// Snapshots one node may send at a time.
    sending: Arc<Semaphore>,
    /// One file at a time.
    saving: tokio::sync::Mutex<()>,
    /// Whether openraft runs: what it asks before, it asks about what is on disk.
    running: AtomicBool,
    /// The budget of the disk that the files are on.
    pub budget: Arc<DiskBudget>,
    sizer: Option<Sizer>,
    gauge: Option<Gauge>,
    /// Locked while the gauge is read, so that it gets the readings in order.
    peak: Mutex<Peak>,
    /// The node's stop waits for its snapshots, so they are not paced.
    pub is_hurried: AtomicBool,
    /// Snapshots that were given up since the newest file.
    pub lost: AtomicU32,
}

impl Kept {
    /// Nothing known of `dir` yet.
    pub fn new(dir: Option<SnapshotDir>, wal: Option<Wal>, sending: Arc<Semaphore>) -> Kept {
        let (newest, saving) = (Mutex::default(), tokio::sync::Mutex::default());
        let (newest_bytes, running) = Default::default();
        Kept {
            dir,
            wal,
            newest,
            newest_bytes,
            sending,
            saving,
            running,
            budget: Arc::default(),
            sizer: None,
            gauge: None,
            peak: Mutex::default(),
            is_hurried: AtomicBool::new(false),
            lost: AtomicU32::new(0),
        }
    }

    /// The same for this machine, within a node's budget.
    pub fn within(self, budget: Arc<DiskBudget>, machine: &dyn Machine) -> Kept {
        let gauge = machine.gauge().filter(|_| self.has_files());
        Kept { budget, sizer: machine.sizer(), gauge, ..self }
    }

    /// Brings the newest snapshot on disk, if there is one, into the machine; what it covers, and the entries behind it.
    pub fn load(&self, stager: &Stager) -> Result<Option<(SnapshotMeta, Vec<Entry>)>, SnapshotError> {
        let Some(dir) = &self.dir else { return Ok(None) };
        let mut staged = stager();
        let Some((meta, rest)) = dir.load(&mut *staged)? else { return Ok(None) };
        staged.install().map_err(|error| dir.unfit(error))?;
        self.note(meta.last_log_id.map_or(0, |id| id.index), dir.bytes());
        Ok(Some((meta, rest)))
    }

    /// From here on openraft may ask for cuts.
    pub fn run(&self) {
        self.running.store(true, Ordering::Release);
    }

    /// The index up to which a restart needs no log.
    pub fn newest(&self) -> Option<u64> {
        *self.newest.lock()
    }

    /// Bytes of the newest file; 0: there is none.
    pub fn newest_bytes(&self) -> u64 {
        self.newest_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of a file that began now, estimated.
    pub fn next_bytes(&self) -> u64 {
        self.sizer.as_ref().map_or_else(|| self.newest_bytes(), |sizer| sizer())
    }

    /// The memory that a start from the files would need, and that the state takes.
    pub fn need(&self) -> Need {
        let mut peak = self.peak.lock();
        peak.observe(self.read_gauge())
    }

    /// The state is about to be cut for a file.
    pub fn note_cut(&self) {
        let mut peak = self.peak.lock();
        peak.begin_snapshot(self.read_gauge());
    }

    /// That file, of so many bytes and up to this index, has been published.
    pub fn note_saved(&self, index: u64, bytes: u64) {
        self.peak.lock().note_stored();
        self.note(index, bytes);
    }

    /// The state has just been replaced by that of the newest file.
    pub fn note_installed(&self) {
        self.note_cut();
        self.peak.lock().note_stored();
    }

    fn read_gauge(&self) -> Reading {
        self.gauge.as_ref().map(|gauge| gauge()).unwrap_or_default()
    }

    /// Begins the file of a snapshot on its way in, where there are files.
    pub fn begin(&self) -> Result<Option<Unfinished>, SnapshotError> {
        self.dir.as_ref().map(SnapshotDir::begin).transpose()
    }

    /// Makes a whole file the one a restart begins with. The member cannot go on without that, so an error is one of the whole disk.
    pub async fn publish(&self, file: Finished) -> Result<(), SnapshotError> {
        let index = file.index();
        let bytes = file.bytes();
        file.publish().await.inspect_err(|error| self.note_failure(error))?;
        self.note(index, bytes);
        Ok(())
    }

    /// The member stops for an error. If that is the disk's, it must not be replaced: its files may be intact.
    pub fn note_failure(&self, error: &SnapshotError) {
        if matches!(error, SnapshotError::Io(..)) {
            self.wal.iter().for_each(|wal| wal.fail(error));
        }
    }

    /// Whether snapshots are kept on disk.
    pub fn has_files(&self) -> bool {
        self.dir.is_some()
    }

    /// Leave to send a snapshot, unless as many as may be are being sent.
    pub fn leave_to_send(&self) -> Option<OwnedSemaphorePermit> {
        if !self.running.load(Ordering::Acquire) {
            return None;
        }
        self.sending.clone().try_acquire_owned().ok()
    }

    /// The one place and the turn to write a snapshot there; `None` where nothing is kept.
    pub async fn turn_to_save(&self) -> Option<(&SnapshotDir, MutexGuard<'_, ()>)> {
        Some((self.dir.as_ref()?, self.saving.lock().await))
    }

    /// A file of so many bytes that goes up to this index has been published.
    pub fn note(&self, index: u64, bytes: u64) {
        self.lost.store(0, Ordering::Relaxed);
        let mut newest = self.newest.lock();
        if *newest < Some(index) {
            *newest = Some(index);
            self.newest_bytes.store(bytes, Ordering::Relaxed);
        }
    }
}
