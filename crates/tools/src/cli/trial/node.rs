//! One node of a trial cluster: its files, and its operating-system process.
//!
//! The files are those of `scripts/cluster`, whose further commands work on the same folder: `PORT/` is the node's `dir`, `PORT.log` its
//! log, and `PORT.pid` has its pid and the time at which it started. A pid alone may be another program's by now.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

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

/// The state's letter and the start time from `/proc/PID/stat`; `None`: there is no such process, or it has ended.
fn inspect(pid: i32) -> Option<(String, String)> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, birth) = (*fields.first()?, *fields.get(19)?);
    // The first thread shows as ended while others still hold the ports and the lock on `dir`.
    (state != "Z" || fields[17] != "1").then(|| (state.to_owned(), birth.to_owned()))
}

impl Node {
    /// Its pid, if the process that was started for it still lives.
    pub fn pid(&self) -> Option<i32> {
        let text = fs::read_to_string(self.dir.with_extension("pid")).ok()?;
        let (pid, birth) = text.trim().split_once(' ')?;
        let pid = pid.parse().ok().filter(|pid| *pid > 0)?;
        (inspect(pid)?.1 == birth).then_some(pid)
    }

    /// The arguments that it runs with, and when it was started.
    pub fn launch(&self) -> Option<(Vec<OsString>, SystemTime)> {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid()?)).ok()?;
        let words = line.strip_suffix(&[0])?.split(|byte| *byte == 0).skip(1);
        let started = fs::metadata(self.dir.with_extension("pid")).ok()?.modified().ok()?;
        Some((words.map(|word| OsString::from_vec(word.to_vec())).collect(), started))
    }

    /// `running`, `paused` or `stopped`.
    pub fn state(&self) -> &'static str {
        match self.pid().and_then(inspect) {
            None => "stopped",
            Some((state, _)) if state == "T" => "paused",
            Some(_) => "running",
        }
    }

    /// Sends it a signal, if it lives.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid().map(Pid::from_raw) {
            let _ = kill(pid, signal); // it may end at this moment; callers wait for the effect
        }
    }

    /// Starts it in a process group of its own, so that it outlives this command and its Ctrl-C.
    pub fn start(&self, program: &Path, arguments: &[OsString]) -> io::Result<Child> {
        fs::create_dir_all(&self.dir)?;
        let log = File::options().create(true).append(true).open(self.dir.with_extension("log"))?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let mut child = command.spawn()?;
        let birth = inspect(child.id() as i32).map(|(_, birth)| birth).unwrap_or_default();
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
