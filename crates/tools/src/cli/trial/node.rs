//! One node of a trial cluster: its files, and its operating-system process.
//!
//! `PORT/` is the node's `dir`, `PORT.log` its log, and `PORT.pid` has its pid and the time at which it started. A pid alone
//! may be another program's by now.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use slotcast_base::platform::inspect;

use crate::client::reply::printable;

/// Lines of a log that an error quotes, and the bytes at its end that they are taken from.
const LOG_LINES: usize = 20;
const LOG_BYTES: u64 = 16 << 10;

/// A node, whether it runs or not.
#[derive(Clone)]
pub struct Node {
    /// Counts from 1.
    pub number: i32,
    /// Its `port`.
    pub port: u16,
    /// Its `dir`.
    pub dir: PathBuf,
}

/// The ports of the nodes that were started in a folder, in order.
pub fn known_ports(folder: &Path) -> Vec<u16> {
    let port = |path: PathBuf| {
        let port = path.file_name()?.to_str()?.parse().ok()?;
        (path.is_dir() && ["log", "pid"].iter().any(|end| path.with_extension(end).exists())).then_some(port)
    };
    let mut ports: Vec<u16> =
        fs::read_dir(folder).into_iter().flatten().flatten().filter_map(|entry| port(entry.path())).collect();
    ports.sort_unstable();
    ports
}

impl Node {
    /// Its pid, if the process that was started for it still lives.
    pub fn pid(&self) -> Option<i32> {
        let text = fs::read_to_string(self.dir.with_extension("pid")).ok()?;
        let (pid, birth) = text.trim().split_once(' ')?;
        let pid = pid.parse().ok().filter(|pid| *pid > 0)?;
        (inspect(pid)?.birth == birth).then_some(pid)
    }

    /// When it was started, if it lives.
    pub fn started(&self) -> Option<SystemTime> {
        self.pid()?;
        fs::metadata(self.dir.with_extension("pid")).ok()?.modified().ok()
    }

    /// `running`, `paused` or `stopped`.
    pub fn state(&self) -> &'static str {
        match self.pid().and_then(inspect) {
            None => "stopped",
            Some(process) if process.is_paused => "paused",
            Some(_) => "running",
        }
    }

    /// Sends it a signal, if it lives.
    pub fn signal(&self, signal: Signal) -> Result<(), String> {
        match self.pid().map(|pid| kill(Pid::from_raw(pid), signal)) {
            None | Some(Ok(()) | Err(nix::Error::ESRCH)) => Ok(()), // it may end at this moment
            Some(Err(error)) => Err(format!("node {} cannot be sent {signal}: {error}", self.number)),
        }
    }

    /// Starts it in a process group of its own, so that it outlives this command and its Ctrl-C.
    pub fn start(&self, program: &Path, arguments: &[OsString]) -> io::Result<Child> {
        fs::create_dir_all(&self.dir)?;
        let log = File::options().create(true).append(true).open(self.dir.with_extension("log"))?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let mut child = command.spawn()?;
        let birth = inspect(child.id() as i32).map(|process| process.birth).unwrap_or_default();
        if let Err(error) = fs::write(self.dir.with_extension("pid"), format!("{} {birth}\n", child.id())) {
            // Nobody could stop it later.
            child.kill()?;
            return child.wait().and(Err(error));
        }
        Ok(child)
    }

    /// The end of its log, for an error.
    pub fn last_lines(&self) -> String {
        let (path, mut end) = (self.dir.with_extension("log"), Vec::new());
        let _ = File::open(&path).and_then(|mut log| {
            log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_BYTES)))?;
            log.take(LOG_BYTES).read_to_end(&mut end)
        });
        let lines: Vec<String> = end.trim_ascii().split(|byte| *byte == b'\n').map(printable).collect();
        format!(
            "the last lines of {}:\n  {}",
            path.display(),
            lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ")
        )
    }
}
