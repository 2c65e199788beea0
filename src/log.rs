//! The process's log: where its lines go, and how much it tells.

use slotcast_config::Config;
use slotcast_config::setting::LogLevel;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

/// Logs to standard output; CONFIG SET loglevel takes effect at once.
pub fn start(config: &Config) {
    use std::io::IsTerminal;
    let (allowed, level) = reload::Layer::new(filter(config.live().loglevel));
    let lines =
        tracing_subscriber::fmt::layer().with_target(false).with_ansi(std::io::stdout().is_terminal());
    tracing_subscriber::registry().with(allowed).with(lines).init();
    config.on_change(move |live| {
        if let Err(error) = level.reload(filter(live.loglevel)) {
            tracing::warn!(%error, "the log level could not be changed");
        }
    });
}

/// Ours at `level`; the Raft library tells every step of its own and warns of each heartbeat that a dead node does not
/// answer, so of it only errors: who answers, leads and follows is told by our own rooms.
fn filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Debug => LevelFilter::TRACE,
        LogLevel::Verbose => LevelFilter::DEBUG,
        LogLevel::Notice => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Nothing => LevelFilter::OFF,
    };
    let theirs = if level == LevelFilter::TRACE { LevelFilter::DEBUG } else { level.min(LevelFilter::ERROR) };
    Targets::new().with_default(level).with_target(slotcast_raft::LOG_TARGET, theirs)
}
