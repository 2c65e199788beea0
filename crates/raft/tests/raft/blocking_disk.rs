//! A simulated disk whose calls are made on threads, as a real disk's are.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use slotcast_raft::wal::disk::{Disk, DiskFile};
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_raft::wal::writer::UNFINISHED;

/// The calls that a test can hold up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Remove,
    /// Creates a segment that is to be zeroed.
    Prepare,
    SetAside,
}

#[derive(Debug, Default)]
struct Gate {
    closed_to: Option<Call>,
    has_waiter: bool,
}

#[derive(Debug, Default)]
pub struct BlockingDisk {
    files: SimulatedDisk,
    gate: Mutex<Gate>,
    opened: Condvar,
}

impl BlockingDisk {
    pub fn over(files: SimulatedDisk) -> BlockingDisk {
        BlockingDisk { files, ..BlockingDisk::default() }
    }

    /// Calls of this kind hang until another kind, or none, is named.
    pub fn hold(&self, call: Option<Call>) {
        *self.gate.lock() = Gate { closed_to: call, has_waiter: false };
        self.opened.notify_all();
    }

    pub fn is_holding(&self) -> bool {
        self.gate.lock().has_waiter
    }

    fn pass(&self, call: Call) {
        let mut gate = self.gate.lock();
        while gate.closed_to == Some(call) {
            gate.has_waiter = true;
            self.opened.wait(&mut gate);
        }
    }
}

impl Disk for BlockingDisk {
    fn blocks(&self) -> bool {
        true
    }

    fn place(&self, name: &str) -> String {
        self.files.place(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.files.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        if name.ends_with(UNFINISHED) {
            self.pass(Call::Prepare);
        }
        self.files.create(name)
    }

    fn rename_unsynced(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename_unsynced(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.pass(Call::Remove);
        self.files.remove(name)
    }

    fn set_aside(&self, name: &str) -> io::Result<()> {
        self.pass(Call::SetAside);
        self.files.set_aside(name)
    }

    fn aside(&self) -> Option<String> {
        self.files.aside()
    }

    fn sync_names(&self) -> io::Result<()> {
        self.files.sync_names()
    }
}
