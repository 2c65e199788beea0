//! What a node tells whoever has started it: its process id in a file (`pidfile`), and its state to systemd (`supervised`).
//!
//! As in Redis, a node runs even if neither can be told.

use std::path::PathBuf;

use sd_notify::NotifyState;
use slotcast_config::setting::{Startup, Supervisor};
use tracing::warn;

/// The file with the process's id, which is removed with this.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes it, if there is to be one.
    pub fn write(startup: &Startup) -> Option<PidFile> {
        let path = (!startup.pidfile.is_empty()).then(|| startup.own_file(&startup.pidfile))?;
        let written = std::fs::write(&path, content());
        written.inspect_err(|error| warn!("pidfile {} is not written: {error}", path.display())).ok()?;
        Some(PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Another node with the same configuration may have written it since.
        if std::fs::read_to_string(&self.0).is_ok_and(|found| found == content()) {
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

fn content() -> String {
    format!("{}\n", std::process::id())
}

/// The node accepts connections. A cluster's node does not wait for the others: they may be started only after it is ready.
pub fn tell_ready(startup: &Startup) {
    if startup.supervised == Supervisor::Systemd && std::env::var_os("NOTIFY_SOCKET").is_none() {
        warn!("supervised systemd: NOTIFY_SOCKET is not set, so nobody is told; a unit needs Type=notify");
    }
    tell(startup, &[NotifyState::Status("Ready to accept connections"), NotifyState::Ready]);
}

/// The node ends, whatever happens from here on.
pub fn tell_stopping(startup: &Startup) {
    tell(startup, &[NotifyState::Stopping]);
}

fn tell(startup: &Startup, states: &[NotifyState<'_>]) {
    if matches!(startup.supervised, Supervisor::Systemd | Supervisor::Auto)
        && let Err(error) = sd_notify::notify(states)
    {
        warn!(%error, "systemd cannot be told how this node is");
    }
}
