//! The state of a shard's import from another server: whether one is under way, and how far each source has come.
//!
//! It is replicated state, shared by all databases of the shard. It lives here because every write asks it under its slots' locks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::{Mutex, MutexGuard};
use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::time::Millis;

use crate::refusals::Refusals;

/// Where an import stands. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ImportState {
    /// There has been none, or it was aborted.
    #[default]
    None = 0,
    /// It takes batches, and other writes are refused.
    Open = 1,
    /// The keys may differ from the source's. It can only be aborted, and other writes are still refused.
    Broken = 2,
    /// The shard has kept the keys and takes writes again.
    Ended = 3,
}

impl ImportState {
    /// As replies spell it.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Open => "open",
            Self::Broken => "broken",
            Self::Ended => "ended",
        }
    }

    /// Whether the keys are the import's alone.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Open | Self::Broken)
    }
}

/// What the last batch of a source has said. Only the position decides anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceProgress {
    /// Opaque to the server.
    pub position: Vec<u8>,
    /// The first copy is complete.
    pub is_following: bool,
    /// How much of the first copy has come, in the importer's unit.
    pub done: u64,
    /// Of how much; 0: unknown.
    pub total: u64,
    /// How far the importer was behind the source.
    pub lag: Millis,
    /// When the batch was applied, by the log's clock.
    pub applied_at: Millis,
}

impl SourceProgress {
    /// As requests and replies spell it.
    pub fn phase(&self) -> &'static str {
        if self.is_following { "following" } else { "copying" }
    }
}

/// All that a shard knows of its import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportStatus {
    /// Counts the changes, over all imports of the shard.
    pub revision: u64,
    /// Where it stands.
    pub state: ImportState,
    /// Fences off the tools of earlier imports.
    pub id: String,
    /// Why it is broken.
    pub error: String,
    /// By name.
    pub sources: BTreeMap<Vec<u8>, SourceProgress>,
    /// The names of the function libraries from before it began, which an abort keeps.
    pub own_libraries: Vec<Vec<u8>>,
    /// The writes that a client could not have made.
    pub refusals: Refusals,
}

impl ImportStatus {
    /// That of no import, at the same revision.
    pub fn cleared(&self) -> Self {
        Self { revision: self.revision, ..Self::default() }
    }

    /// Whether a function library of this name was there before the import.
    pub fn is_own_library(&self, name: &str) -> bool {
        self.own_libraries.iter().any(|own| own == name.as_bytes())
    }

    /// As snapshots and journals hold it; `None`: there has never been an import.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut out = (self.revision > 0).then(|| vec![self.state as u8])?;
        put_short(&mut out, self.revision);
        put_short_bytes(&mut out, self.id.as_bytes());
        put_short_bytes(&mut out, self.error.as_bytes());
        put_short(&mut out, self.sources.len() as u64);
        for (name, source) in &self.sources {
            put_short_bytes(&mut out, name);
            put_short_bytes(&mut out, &source.position);
            let numbers =
                [source.is_following.into(), source.done, source.total, source.lag, source.applied_at];
            numbers.into_iter().for_each(|number| put_short(&mut out, number));
        }
        put_short(&mut out, self.own_libraries.len() as u64);
        self.own_libraries.iter().for_each(|name| put_short_bytes(&mut out, name));
        self.refusals.encode(&mut out);
        Some(out)
    }

    /// The reverse.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Malformed> {
        let from = &mut bytes;
        let state = match take(from)? {
            [0] => ImportState::None,
            [1] => ImportState::Open,
            [2] => ImportState::Broken,
            [3] => ImportState::Ended,
            _ => return Err(Malformed),
        };
        let revision = read_short(from)?;
        let mut text = || String::from_utf8(read_short_bytes(from)?.to_vec()).map_err(|_| Malformed);
        let mut status = Self { revision, state, id: text()?, error: text()?, ..Self::default() };
        for _ in 0..read_short(from)? {
            let name = read_short_bytes(from)?.to_vec();
            let source = SourceProgress {
                position: read_short_bytes(from)?.to_vec(),
                is_following: read_short(from)? != 0,
                done: read_short(from)?,
                total: read_short(from)?,
                lag: read_short(from)?,
                applied_at: read_short(from)?,
            };
            status.sources.insert(name, source);
        }
        for _ in 0..read_short(from)? {
            status.own_libraries.push(read_short_bytes(from)?.to_vec());
        }
        status.refusals = Refusals::decode(from)?;
        Ok(status)
    }
}

/// A shard's [`ImportStatus`], for any thread.
#[derive(Default)]
pub struct Import {
    is_active: AtomicBool,
    switches: AtomicU64,
    revision: AtomicU64,
    status: Mutex<ImportStatus>,
    serial: Mutex<()>,
}

impl Import {
    /// Whether one is open or broken. It changes only while all slots are locked, or by a snapshot.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    /// How often that has changed in this process.
    pub fn switches(&self) -> u64 {
        self.switches.load(SeqCst)
    }

    /// See [`ImportStatus::revision`].
    pub fn revision(&self) -> u64 {
        self.revision.load(SeqCst)
    }

    /// A copy. It waits for no batch.
    pub fn status(&self) -> ImportStatus {
        self.status.lock().clone()
    }

    /// Replaces the status.
    pub fn set(&self, status: ImportStatus) {
        let mut current = self.status.lock();
        let is_active = status.state.is_active();
        if self.is_active.swap(is_active, SeqCst) != is_active {
            self.switches.fetch_add(1, SeqCst);
        }
        self.revision.store(status.revision, SeqCst);
        *current = status;
    }

    /// Held for all of an IMPORT request, and taken before any slot: on a single node two connections may send the same batch.
    pub fn serialize(&self) -> MutexGuard<'_, ()> {
        self.serial.lock()
    }
}
