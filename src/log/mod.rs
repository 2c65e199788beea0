//! The process's log: where its lines go, and how much it tells.

mod queue;

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use slotcast_base::timed_io::TimedIo;
use slotcast_config::Config;
use slotcast_config::setting::LogLevel;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use crate::log::queue::Queue;

/// How long a node waits for its log when it starts, and when it ends.
const TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: LazyLock<Queue> = LazyLock::new(Queue::default);

/// Logs to standard output, as a tool does whatever `logfile` says.
pub fn start(config: &Config) {
    start_with(config, BoxMakeWriter::new(io::stdout), io::stdout().is_terminal());
}

/// Logs to `logfile`, or to standard output if there is none that can be written. Returns whether it is the file.
pub fn start_for_node(config: &Config) -> io::Result<bool> {
    let startup = &config.startup;
    let path = (!startup.logfile.is_empty()).then(|| startup.own_file(&startup.logfile));
    let opened = path.map(LogFile::open).transpose();
    let is_file = matches!(opened, Ok(Some(_)));
    start_with(config, BoxMakeWriter::new(|| &*QUEUE), !is_file && io::stdout().is_terminal());
    let file = opened.unwrap_or_else(|error| {
        tracing::warn!("logfile {error}; the log is here instead");
        None
    });
    thread::Builder::new().name("log".into()).spawn(|| match file {
        Some(file) => QUEUE.drain_into(file),
        None => QUEUE.drain_into(io::stdout()),
    })?;
    Ok(is_file)
}

/// Waits until a node's lines are written, but not for a hung disk or pipe.
pub fn flush() {
    QUEUE.wait_until_drained(TIMEOUT);
}

/// Prints a line to standard error, which is often the same file or pipe as the log, and may hang as well.
pub fn print_error(line: &str) {
    static STDERR: TimedIo = TimedIo::new(TIMEOUT);
    let text = format!("{line}\n");
    let printed = STDERR.run(move || io::stderr().write_all(text.as_bytes()));
    // A lack of threads may be the very error to print.
    if printed.is_err_and(|error| error.kind() != ErrorKind::TimedOut) {
        let _ = writeln!(io::stderr(), "{line}");
    }
}

/// A file that is opened anew for each line, as Redis does it: logrotate's rules for Redis move it away and send no signal.
struct LogFile {
    path: PathBuf,
    /// Takes the lines while it cannot be opened, for lack of descriptors perhaps.
    last: Option<File>,
}

impl LogFile {
    /// A file on a hung disk counts as good: it gets its lines when the disk is back.
    fn open(path: PathBuf) -> Result<LogFile, String> {
        static OPENING: TimedIo = TimedIo::new(TIMEOUT);
        let wanted = path.clone();
        match OPENING.run(move || open(&wanted)) {
            Err(error) if error.kind() != ErrorKind::TimedOut => Err(format!("{}: {error}", path.display())),
            opened => Ok(LogFile { path, last: opened.ok() }),
        }
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let file = match open(&self.path) {
            Ok(file) => self.last.insert(file),
            Err(error) => self.last.as_mut().ok_or(error)?,
        };
        file.write_all(line).map(|()| line.len())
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
