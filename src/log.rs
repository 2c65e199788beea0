//! The process's log: where its lines go, and how much it tells.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_config::Config;
use slotcast_config::setting::LogLevel;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

/// Logs to standard output, as a tool does whatever `logfile` says.
pub fn start(config: &Config) {
    start_with(config, BoxMakeWriter::new(io::stdout), io::stdout().is_terminal());
}

/// Logs to `logfile`, or to standard output if there is none that can be written. Returns whether it is the file.
pub fn start_for_node(config: &Config) -> bool {
    let startup = &config.startup;
    let Some(path) = (!startup.logfile.is_empty()).then(|| startup.own_file(&startup.logfile)) else {
        start(config);
        return false;
    };
    let opened = open(&path).inspect_err(|error| {
        start(config);
        tracing::warn!("logfile {}: {error}; the log is here instead", path.display());
    });
    let Ok(file) = opened else { return false };
    start_with(config, BoxMakeWriter::new(Arc::new(LogFile { path, last: Mutex::new(file) })), false);
    true
}

/// A file that is opened anew for each line, as Redis does it: logrotate's rules for Redis move it away and send no signal.
struct LogFile {
    path: PathBuf,
    /// Takes the lines while it cannot be opened, for lack of descriptors perhaps.
    last: Mutex<File>,
}

impl Write for &LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut last = self.last.lock();
        if let Ok(file) = open(&self.path) {
            *last = file;
        }
        last.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// CONFIG SET loglevel takes effect at once.
fn start_with(config: &Config, writer: BoxMakeWriter, has_colours: bool) {
    let (allowed, level) = reload::Layer::new(filter(config.live().loglevel));
    let lines =
        tracing_subscriber::fmt::layer().with_target(false).with_ansi(has_colours).with_writer(writer);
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
