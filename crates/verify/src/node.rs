//! The nodes: processes of the real server, each with a directory and a log file of its own.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use slotcast_testkit::availability::Ports;
use slotcast_testkit::bad_disk::{self, BadDisk};
use slotcast_testkit::faketime::WALL_CLOCK_ONLY;
use slotcast_testkit::proxy::loopback;
use slotcast_testkit::server::Server;
use tokio::time::sleep;

use crate::disk::Disk;
use crate::network::{self, cache_address, enter, other_address};

/// A node that has not ended so long after SIGTERM hangs.
pub const STOP: Duration = Duration::from_secs(30);
/// Within this a process sees that its clock was set.
pub const CLOCK_NOTICED: Duration = Duration::from_millis(1_100);
/// libfaketime reads its file once a second, and leaves the times of files alone.
const FAKETIME: [&str; 2] = ["FAKETIME_CACHE_DURATION=0", "NO_FAKE_STAT=1"];
/// Where the kernel tells the id of the machine's boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Between two looks at a process.
const POLL: Duration = Duration::from_millis(5);

/// A node's standalone port is so far above its port.
const STANDALONE: u16 = 50;

/// Where plain clients reach the node that others reach at `address`.
pub fn standalone_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port().saturating_add(STANDALONE))
}

/// Where a node has its Sentinel port, if it is given one.
pub fn sentinel_address(address: SocketAddr) -> SocketAddr {
    standalone_address(standalone_address(address))
}

/// Where a node has its metrics port, if it is given one.
pub fn metrics_address(address: SocketAddr) -> SocketAddr {
    standalone_address(sentinel_address(address))
}

/// How nodes are started.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The server's binary.
    pub server: PathBuf,
    /// Flags that all nodes have in common.
    pub flags: Vec<String>,
    /// libfaketime, if the nodes' clocks are to jump.
    pub faketime: Option<PathBuf>,
}

impl Launch {
    /// Whether a node's keys are gone when its process ends.
    pub fn forgets(&self) -> bool {
        self.durability() == Some("memory")
    }

    /// Whether all that was acknowledged is on disks.
    pub fn waits_for_disks(&self) -> bool {
        self.durability() == Some("quorum-fsync")
    }

    /// Whether a node has little memory.
    pub fn evicts(&self) -> bool {
        self.flags.iter().any(|flag| flag == "--maxmemory")
    }

    fn durability(&self) -> Option<&str> {
        let pair = self.flags.windows(2).find(|pair| pair[0] == "--durability")?;
        Some(&pair[1])
    }
}

/// One node.
pub struct Node {
    /// Counted from 1.
    pub number: usize,
    /// Where clients that know it from the beginning reach it, wherever it says that it is.
    pub address: SocketAddr,
    /// Whether it is to call itself by its other address, from its next start on.
    pub moved: Cell<bool>,
    /// Its `cluster-election-timeout` from its next start on, if that is not the default.
    pub election_timeout: Cell<Option<u32>>,
    /// The newest format version that it understands from its next start on, if that is not its binary's.
    pub version: Cell<Option<u16>>,
    /// Where near caches reach it.
    pub cache_address: SocketAddr,
    /// Its directory.
    pub dir: PathBuf,
    /// What it logs.
    pub log: PathBuf,
    /// The network namespace it lives in, if any.
    namespace: Option<String>,
    /// Declared before its disks, so that it ends before they go.
    child: RefCell<Option<Server>>,
    /// The disk that its directory is on, if it has one of its own.
    pub disk: Option<Disk>,
    /// Makes its directory slow, hung or full, after [`Node::use_bad_disk`].
    pub bad_disk: Option<BadDisk>,
    /// How it is started.
    pub launch: Launch,
    /// How its last process has ended.
    pub exit: Cell<Option<ExitStatus>>,
}

impl Node {
    /// A node that does not run yet. In its own network namespace it listens at `port`; on loopback, `index` ports above that.
    pub fn new(index: usize, port: u16, folder: &Path, has_namespace: bool, launch: Launch) -> Node {
        let number = index + 1;
        let namespace = has_namespace.then(|| network::namespace(index));
        let address = match has_namespace {
            true => SocketAddr::new(network::address(index), port),
            false => loopback(port + index as u16),
        };
        let dir = folder.join(format!("node{number}"));
        let log = folder.join(format!("node{number}.log"));
        let cache_address = match &namespace {
            Some(_) => SocketAddr::new(cache_address(index), address.port()),
            None => address,
        };
        Node {
            number,
            address,
            moved: Cell::new(false),
            election_timeout: Cell::new(None),
            version: Cell::new(None),
            cache_address,
            dir,
            log,
            namespace,
            disk: None,
            bad_disk: None,
            launch,
            child: RefCell::new(None),
            exit: Cell::new(None),
        }
    }

    /// From its next start on, it has a disk that can go bad, and all of its [`Node::ports`].
    pub fn use_bad_disk(&mut self) {
        self.bad_disk = Some(BadDisk::new(&self.dir));
        let Ports { sentinel, metrics, .. } = self.ports();
        for (flag, address) in [("--sentinel-port", sentinel), ("--metrics-port", metrics)] {
            self.launch.flags.extend([flag.to_owned(), address.port().to_string()]);
        }
    }

    /// Where it is probed while a disk is bad.
    pub fn ports(&self) -> Ports {
        let sentinel = sentinel_address(self.address);
        Ports {
            cluster: self.address,
            replica: None,
            standalone: standalone_address(self.address),
            sentinel,
            metrics: metrics_address(self.address),
        }
    }

    /// Where it says that it is, and where other nodes reach it.
    pub fn announced(&self) -> SocketAddr {
        match self.moved.get() {
            true => self.other_address(),
            false => self.address,
        }
    }

    /// Where it is when it has moved; it can do that only with a network of its own.
    pub fn other_address(&self) -> SocketAddr {
        SocketAddr::new(other_address(self.number - 1), self.address.port())
    }

    /// Starts it, with the addresses that a cluster's nodes have now; a single node with none.
    pub fn start(&self, seeds: &[SocketAddr]) -> io::Result<()> {
        let mut command = match &self.namespace {
            Some(namespace) => {
                // Each of these becomes the next, so that in the end the server's process is the one to signal.
                let mut command = Command::new("nsenter");
                command.arg(enter(namespace));
                if let Some(disk) = &self.disk {
                    let boot = disk.boot.display();
                    let line = format!("mount --bind {boot} {BOOT_ID} && exec \"$@\"");
                    command.args(["unshare", "--mount", "--propagation", "slave", "sh", "-c", &line, "sh"]);
                }
                command.arg("env");
                command
            }
            None => Command::new("env"),
        };
        command.args(self.version.get().map(|version| format!("SLOTCAST_VERSION={version}")));
        if let Some(disk) = &self.bad_disk {
            command.args(disk.environment().map(|(name, value)| format!("{name}={value}")));
        }
        if let Some(faketime) = &self.launch.faketime {
            if !self.clock().exists() {
                self.set_clock(0).map_err(io::Error::other)?;
            }
            // The last LD_PRELOAD counts, so it names both libraries.
            let other = if self.bad_disk.is_some() { bad_disk::LIBRARY } else { "" };
            command.args(FAKETIME).args(WALL_CLOCK_ONLY);
            command.arg(format!("LD_PRELOAD={} {other}", faketime.display()));
            command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.clock().display()));
        }
        command.arg(&self.launch.server).args(&self.launch.flags);
        if let Some(millis) = self.election_timeout.get() {
            command.args(["--cluster-election-timeout", &millis.to_string()]);
        }
        if !seeds.is_empty() {
            command.arg("--cluster-seeds").args(seeds.iter().map(SocketAddr::to_string));
        }
        command.args(["--standalone-port", &standalone_address(self.address).port().to_string()]);
        // The first address is the one it announces.
        let mut binds = vec![self.announced().ip(), self.address.ip(), self.cache_address.ip()];
        binds.dedup();
        command.args(["--port", &self.address.port().to_string(), "--bind"]);
        command.args(binds.iter().map(|ip| ip.to_string()));
        *self.child.borrow_mut() = Some(Server::start(&mut command, &self.dir, &self.log)?);
        Ok(())
    }

    fn clock(&self) -> PathBuf {
        self.dir.with_extension("clock")
    }

    /// Puts its wall clock ahead of the machine's by so many seconds, also for its later processes.
    pub fn set_clock(&self, ahead: i64) -> Result<(), String> {
        // The process must never read half a file.
        let next = self.dir.with_extension("next-clock");
        let set = fs::write(&next, format!("{ahead:+}\n")).and_then(|()| fs::rename(&next, self.clock()));
        set.map_err(|error| error.to_string())
    }

    /// Whether its process lives; one that has ended is reaped.
    pub fn is_running(&self) -> bool {
        let mut child = self.child.borrow_mut();
        let ended = child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
        if let Some(mut child) = child.take_if(|_| ended) {
            self.exit.set(child.try_wait().ok().flatten());
        }
        !ended
    }

    /// Sends a signal, if it runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(child) = self.child.borrow().as_ref() {
            child.signal(signal);
        }
    }

    /// The process, if it has one.
    pub fn pid(&self) -> Option<u32> {
        self.child.borrow().as_ref().map(|child| child.id())
    }

    /// SIGKILL, and waits for the end.
    pub async fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.ended(STOP).await;
    }

    /// SIGTERM, and waits for the end.
    pub async fn terminate(&self) -> Result<(), String> {
        self.signal(Signal::SIGTERM);
        let has_ended = self.ended(STOP).await;
        has_ended.then_some(()).ok_or_else(|| format!("node {} does not end on SIGTERM", self.number))
    }

    /// SIGKILL, and all that it had is gone. Its directory stays: a disk may be mounted there.
    pub async fn lose(&self) -> Result<(), String> {
        self.kill().await;
        let remove = |entry: io::Result<fs::DirEntry>| {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
        };
        let emptied = fs::read_dir(&self.dir).and_then(|mut entries| entries.try_for_each(remove));
        emptied.map_err(|error| format!("{}: {error}", self.dir.display()))
    }

    /// Whether it ended within so long.
    pub async fn ended(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        while self.is_running() {
            if Instant::now() > until {
                return false;
            }
            sleep(POLL).await;
        }
        true
    }

    /// How long its log is: a mark to read on from.
    pub fn log_mark(&self) -> u64 {
        fs::metadata(&self.log).map_or(0, |log| log.len())
    }

    /// What it logged since a mark.
    pub fn logged_since(&self, mark: u64) -> String {
        use io::{Read, Seek, SeekFrom};
        let mut text = Vec::new();
        let read = File::open(&self.log).and_then(|mut log| {
            log.seek(SeekFrom::Start(mark))?;
            log.read_to_end(&mut text)
        });
        read.map_or(String::new(), |_| String::from_utf8_lossy(&text).into_owned())
    }
}
