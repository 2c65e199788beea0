//! What threads share: all of them an [`Import`], and those of one master a [`Session`].

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::failure::Failure;
use crate::client::target::Address;
use crate::follow::progress::Progress;
use crate::follow::psync::lag::Lag;
use crate::follow::psync::outbox::Outbox;
use crate::follow::psync::position::Point;
use crate::follow::psync::spool::Spool;
use crate::follow::room::shortage::Notice;
use crate::follow::settings::Settings;
use crate::follow::source::{Master, Source};
use crate::follow::target::ImportError;

/// How often a waiting thread looks whether it should end.
pub const TICK: Duration = Duration::from_millis(20);
/// Before another attempt.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The tool gives up on a source or a target that is unreachable for so long.
const MAX_OUTAGE: Duration = Duration::from_secs(3600);

/// One run of the tool.
pub struct Import<'a> {
    pub source: &'a Source,
    /// As in IMPORT BEGIN.
    pub id: &'a str,
    pub spool_dir: &'a Path,
    pub progress: &'a Progress,
    /// Set by the caller.
    pub stop: &'a AtomicBool,
    /// Set by the first master that ends, which ends the others.
    pub is_over: AtomicBool,
    /// With `batches` it makes each position unique.
    pub tool: u64,
    pub batches: AtomicU64,
    /// For a first copy.
    pub copies: Permits,
    /// For holding a large command in memory.
    pub large_commands: Permits,
    /// What has been said of a full target.
    pub full: Notice,
}

impl Import<'_> {
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Relaxed) || self.is_over.load(Relaxed)
    }
}

/// Why a session ends.
#[derive(Clone, Debug)]
pub enum End {
    /// The import is ended or aborted, or the tool stops.
    Over,
    /// The positions are to be read again.
    Again(String),
    /// The master refuses to resume, whatever its INFO says.
    Refused,
    /// The tool stops with this message.
    Failed(String),
}

impl From<ImportError> for End {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::NoImport(_) => End::Over,
            ImportError::Unreachable(_) => End::Again(error.to_string()),
            _ => End::Failed(error.to_string()),
        }
    }
}

impl From<Failure> for End {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Passing(why) => End::Again(why.into()),
            Failure::Lasting(why) => End::Failed(why.into()),
        }
    }
}

/// Waits before another attempt at what has not worked `since` then, or gives up.
pub fn pause(since: Instant, why: &str) -> Result<(), End> {
    if since.elapsed() > MAX_OUTAGE {
        return Err(End::Failed(format!("{why}. Giving up after an hour; run the command again to resume")));
    }
    std::thread::sleep(RETRY_PAUSE);
    Ok(())
}

/// Who the master is just now.
pub struct Upstream {
    /// Where it was last located.
    pub address: Address,
    /// A replication id whose history has all that was received.
    pub id: String,
    /// Why the stream does not flow.
    pub trouble: Option<String>,
    pub lag: Lag,
    /// How many it has.
    pub keys: u64,
}

/// The work for one master, from one reading of the positions until they have to be read again.
pub struct Session {
    pub source: Source,
    pub master: Master,
    /// The master's settings when the import began.
    pub former_settings: Settings,
    pub upstream: Mutex<Upstream>,
    /// The RDB file of a first copy, and the point of the stream at which it was taken.
    pub file: Spool,
    pub origin: OnceLock<Point>,
    /// Keys that were read from the file, and about how many it has.
    pub copied: AtomicU64,
    pub keys: u64,
    /// The commands behind the file.
    pub stream: Spool,
    /// Whether that spool is closed, and the outbox has had all of it.
    pub is_replayed: AtomicBool,
    pub outbox: Outbox,
    pub ended: OnceLock<End>,
}

impl Session {
    /// Ends all its threads. The first reason counts; later ones are its consequences.
    pub fn end(&self, why: End) {
        let _ = self.ended.set(why);
        self.outbox.close();
        self.file.close();
        self.stream.close();
    }

    /// Fails once the session has ended.
    pub fn check(&self) -> Result<(), End> {
        self.ended.get().cloned().map_or(Ok(()), Err)
    }

    /// Expects no more from the master. Returns whether the target has what was in the spools, which may exist nowhere else.
    pub fn drain(&self) -> bool {
        self.stream.close();
        self.is_replayed.load(SeqCst) && self.outbox.is_idle()
    }

    /// Polls until there is something, or the session ends.
    pub fn wait_for<T>(&self, mut look: impl FnMut() -> Option<T>) -> Result<T, End> {
        loop {
            self.check()?;
            match look() {
                Some(found) => return Ok(found),
                None => std::thread::sleep(TICK),
            }
        }
    }

    /// `None`: the first copy is not complete.
    pub fn lag(&self) -> Option<Duration> {
        let committed = self.outbox.committed()?;
        Some(self.upstream.lock().lag.at(committed, Instant::now()))
    }
}

/// Limits how many masters do something at once.
pub struct Permits(pub AtomicUsize);

/// Goes back when it is dropped.
pub struct Permit<'a>(&'a Permits);

impl Permits {
    pub fn try_take(&self) -> Option<Permit<'_>> {
        self.0.try_update(Relaxed, Relaxed, |free| free.checked_sub(1)).ok().map(|_| Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Relaxed);
    }
}
