//! A server's process. Tests, fault campaigns and the simulator start, signal and end their nodes through this.

use std::fs::{self, File};
use std::io;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A child that is killed and reaped when it is dropped.
pub struct Server(Child);

impl Server {
    /// Starts a command that ends by executing a server, with its data in `dir`. Its output is appended to `log`.
    pub fn start(command: &mut Command, dir: &Path, log: &Path) -> io::Result<Server> {
        fs::create_dir_all(dir)?;
        let log = File::options().create(true).append(true).open(log)?;
        command.arg("--dir").arg(dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().map(Server)
    }

    /// Queues a signal. A process that has ended ignores it.
    pub fn signal(&self, signal: Signal) {
        let _ = kill(Pid::from_raw(self.0.id() as i32), signal);
    }
}

impl From<Child> for Server {
    fn from(child: Child) -> Server {
        Server(child)
    }
}

impl Deref for Server {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        // libfaketime, if the process ran with it, leaves its shared memory behind.
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{}", self.0.id()));
        }
    }
}
