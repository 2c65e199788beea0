//! The signals that stop a node, and the one that must not.

use slotcast_config::Config;
use slotcast_config::shutdown::AtEnd;
use slotcast_event_loop::spawn_boxed;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Watched before it can be reached: who reaches it may stop it.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Watches for them from now on.
    pub fn watch() -> Result<Signals, String> {
        let watch = |kind| signal(kind).map_err(|error| format!("cannot watch for signals: {error}"));
        // A terminal that is closed sends it; Redis goes on too.
        let mut hangup = watch(SignalKind::hangup())?;
        spawn_boxed(async move {
            while hangup.recv().await.is_some() {
                info!("SIGHUP: this node goes on");
            }
        });
        Ok(Signals { terminate: watch(SignalKind::terminate())?, interrupt: watch(SignalKind::interrupt())? })
    }

    /// Waits for one.
    pub async fn any(&mut self) -> Stop {
        let (stop, name) = tokio::select! {
            _ = self.terminate.recv() => (Stop::Terminate, "SIGTERM"),
            _ = self.interrupt.recv() => (Stop::Interrupt, "SIGINT"),
        };
        info!("{name}: stopping");
        stop
    }
}

/// Which of them has come.
#[derive(Clone, Copy)]
pub enum Stop {
    /// SIGTERM.
    Terminate,
    /// SIGINT.
    Interrupt,
}

impl Stop {
    /// The options that the configuration has for it.
    pub fn options(self, config: &Config) -> AtEnd {
        match self {
            Stop::Terminate => config.live().shutdown_on_sigterm.at_end,
            Stop::Interrupt => config.live().shutdown_on_sigint.at_end,
        }
    }
}
