//! The signals that stop a node, and the one that must not.

use slotcast_config::Config;
use slotcast_config::shutdown::AtEnd;
use slotcast_event_loop::spawn_boxed;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Watched before it can be reached: who reaches it may stop it.
///
/// The default watches nothing, for a node that has no process of its own.
#[derive(Default)]
pub struct Signals(Option<[Signal; 2]>);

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
        Ok(Signals(Some([watch(SignalKind::terminate())?, watch(SignalKind::interrupt())?])))
    }

    /// Waits for one.
    pub async fn any(&mut self) -> Stop {
        let Some([terminate, interrupt]) = &mut self.0 else { return std::future::pending().await };
        let (stop, name) = tokio::select! {
            _ = terminate.recv() => (Stop::Terminate, "SIGTERM"),
            _ = interrupt.recv() => (Stop::Interrupt, "SIGINT"),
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
