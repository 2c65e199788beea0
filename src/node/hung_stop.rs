//! Stopping on a hung disk: a probe that tells a hung disk from a long save, and a thread that ends the process.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use tracing::{error, warn};

use crate::log;

/// A disk that leaves a probe unanswered for so long counts as hung.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// The same for SHUTDOWN FORCE, where mistaking a busy disk for a hung one would cost keys.
pub const FORCE_PATIENCE: Duration = Duration::from_secs(60);
/// Before each probe. Most stops are over by then.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the disk has answered a write and a sync. An error is an answer too.
pub fn probe(dir: &Path) {
    let path = dir.join("slotcast-probe");
    if let Ok(mut file) = File::create(&path) {
        let _ = fs::remove_file(path);
        let _ = file.write_all(b"\n").and_then(|()| file.sync_data());
    }
}

/// Until it is dropped, a hung disk ends the process with exit code 1. To the next start that is a crash.
pub struct ExitGuard {
    _armed: Sender<()>,
}

impl ExitGuard {
    /// Begins to probe `dir` after `delay`.
    pub fn arm(dir: PathBuf, delay: Duration, patience: Duration) -> ExitGuard {
        let (armed, dropped) = channel();
        let watching = thread::Builder::new().name("exit-guard".into()).spawn(move || {
            let is_armed_after = |time| dropped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            let mut pause = delay.max(PROBE_INTERVAL);
            while is_armed_after(pause) {
                if is_hung(dir.clone(), patience) && is_armed_after(Duration::ZERO) {
                    error!(
                        "the disk below dir has not answered for {} s: exiting without it",
                        patience.as_secs()
                    );
                    log::flush();
                    std::process::exit(1);
                }
                pause = PROBE_INTERVAL;
            }
        });
        if let Err(error) = watching {
            warn!(%error, "cannot start a thread, so this stop waits even for a hung disk");
        }
        ExitGuard { _armed: armed }
    }

    /// Covers the removal of the pid file and of the socket's file too.
    pub fn keep_until_exit(self) {
        std::mem::forget(self);
    }
}

fn is_hung(dir: PathBuf, patience: Duration) -> bool {
    let (answered, answer) = channel();
    let probing = thread::Builder::new().name("file".into()).spawn(move || {
        probe(&dir);
        let _ = answered.send(());
    });
    probing.is_ok() && answer.recv_timeout(patience) == Err(RecvTimeoutError::Timeout)
}
