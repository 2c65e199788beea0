//! Real nodes, three unless more are wanted, below a directory of their own, and requests to them.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::client::{Client, connect, exchange, figure};
use crate::node::{binary, scratch};
use crate::poll;
use crate::ports::ports;
use crate::proxy::loopback;
use crate::server::Server;

/// Longest wait for anything.
pub const LIMIT: Duration = Duration::from_secs(60);
/// The usual number of nodes.
pub const NODES: usize = 3;
/// Longest wait for a reply on a connection of its own.
const REPLY: Duration = Duration::from_secs(5);

/// Nodes below a directory of their own, killed when dropped.
pub struct Cluster {
    /// Holds each node's directory, named by its number.
    pub dir: PathBuf,
    /// By the nodes' numbers.
    pub ports: Vec<u16>,
    /// What all nodes are run with.
    pub flags: Vec<String>,
    /// Further ones of a node, by its port.
    pub own_flags: fn(u16) -> Vec<String>,
    /// The server's binary.
    pub binary: PathBuf,
    /// The version (`slotcast_base::version`) that nodes understand at most when they are run; none: the newest.
    pub version: Option<u16>,
    /// Words in front of a node's command line, by its number.
    pub through: BTreeMap<usize, Vec<String>>,
    /// What seeds are called in place of 127.0.0.1, by their numbers.
    pub names: BTreeMap<usize, String>,
    /// The text of their configuration file in place of seeds.
    pub file: Option<&'static str>,
    /// So many of the first nodes are seeds.
    pub seeds: usize,
    nodes: Vec<Option<Server>>,
}

impl Cluster {
    /// Three nodes that serve.
    pub fn start(name: &str, flags: &[&str]) -> Cluster {
        Cluster::of(NODES, name, flags)
    }

    /// So many nodes that serve.
    pub fn of(nodes: usize, name: &str, flags: &[&str]) -> Cluster {
        Cluster::of_version(None, nodes, name, flags)
    }

    /// Three nodes that differ in `own_flags`.
    pub fn start_each(name: &str, flags: &[&str], own_flags: fn(u16) -> Vec<String>) -> Cluster {
        let mut cluster = Cluster::planned(NODES, name, flags);
        cluster.own_flags = own_flags;
        cluster.serving()
    }

    /// A node for each list of further flags, which hold until it is run again.
    pub fn start_differing(name: &str, flags: &[&str], own: &[Vec<String>]) -> Cluster {
        let mut cluster = Cluster::planned(own.len(), name, flags);
        for (n, own) in own.iter().enumerate() {
            cluster.run_with(n, &own.iter().map(String::as_str).collect::<Vec<_>>());
        }
        cluster.serves();
        cluster
    }

    /// Nodes that understand this format version at most.
    pub fn of_version(version: Option<u16>, nodes: usize, name: &str, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::planned(nodes, name, flags);
        cluster.version = version;
        cluster.serving()
    }

    /// Nodes that know nobody, and belong to no cluster yet.
    pub fn without_seeds(nodes: usize, name: &str, file: &'static str) -> Cluster {
        let mut cluster = Cluster::planned(nodes, name, &[]);
        cluster.file = Some(file);
        cluster.run_all();
        cluster
    }

    /// Runs planned nodes, and waits until they serve.
    pub fn serving(mut self) -> Cluster {
        self.run_all();
        self.serves();
        self
    }

    /// Nodes that have yet to be run.
    pub fn planned(nodes: usize, name: &str, flags: &[&str]) -> Cluster {
        let mut ports = ports(nodes);
        // Shards get their homes in the order of the nodes' addresses.
        ports.sort_unstable();
        // Tests that run at once may have chosen one name, but never have one port.
        let folder = format!("restart-{name}-{}-{}", std::process::id(), ports[0]);
        let dir = scratch().join(folder);
        let _ = std::fs::remove_dir_all(&dir);
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let nodes: Vec<Option<Server>> = (0..nodes).map(|_| None).collect();
        let (through, names) = Default::default();
        Cluster {
            dir,
            ports,
            version: None,
            through,
            names,
            flags,
            own_flags: |_| Vec::new(),
            binary: binary().into(),
            file: None,
            seeds: usize::MAX,
            nodes,
        }
    }

    /// One more, which knows those that are there; its number.
    pub fn add(&mut self) -> usize {
        self.add_with(&[])
    }

    /// The same, with a configuration of its own.
    pub fn add_with(&mut self, flags: &[&str]) -> usize {
        self.ports.extend(ports(1));
        self.nodes.push(None);
        self.run_with(self.nodes.len() - 1, flags);
        self.nodes.len() - 1
    }

    /// Starts a node, and does not wait for it.
    pub fn run(&mut self, n: usize) {
        self.run_with(n, &[]);
    }

    /// Starts all nodes, and does not wait for them.
    pub fn run_all(&mut self) {
        for n in 0..self.ports.len() {
            self.run(n);
        }
    }

    /// Starts a node whose configuration is another one.
    pub fn run_with(&mut self, n: usize, flags: &[&str]) {
        self.try_run(n, flags).unwrap();
    }

    /// [`Cluster::run_with`] for callers that report a failure themselves.
    pub fn try_run(&mut self, n: usize, flags: &[&str]) -> std::io::Result<()> {
        let dir = self.dir.join(n.to_string());
        std::fs::create_dir_all(&dir)?;
        let host = |n| self.names.get(&n).map_or("127.0.0.1", String::as_str);
        let seeds = self.ports.iter().take(self.seeds).enumerate();
        let seeds = seeds.map(|(n, port)| format!("{}:{port}", host(n)));
        let seeds =
            ["--cluster-enabled", "yes", "--cluster-seeds"].map(str::to_owned).into_iter().chain(seeds);
        let configured: Vec<String> = match self.file {
            Some(text) => {
                let file = dir.join("redis.conf");
                std::fs::write(&file, text)?;
                vec![file.to_string_lossy().into_owned()]
            }
            None => seeds.collect(),
        };
        let mut line: Vec<&OsStr> = self.through.get(&n).into_iter().flatten().map(OsStr::new).collect();
        line.push(self.binary.as_os_str());
        let mut command = Command::new(line[0]);
        command
            .args(&line[1..])
            .args(configured)
            // A test's load would leave each node on one thread.
            .args(["--io-threads-always-active", "yes"].iter().filter(|_| n == 1))
            .args(["--port", &self.ports[n].to_string()])
            .args(["--enable-debug-command", "local"])
            .args(&self.flags)
            .args(flags)
            .args((self.own_flags)(self.ports[n]))
            .envs(self.version.map(|version| ("SLOTCAST_VERSION", version.to_string())));
        self.nodes[n] = Some(Server::start(&mut command, &dir, &dir.join("log"))?);
        Ok(())
    }

    /// A node's process, unless it has been ended or was never run.
    pub fn server(&self, n: usize) -> Option<&Server> {
        self.nodes[n].as_ref()
    }

    /// SIGKILL.
    pub fn kill(&mut self, n: usize) {
        drop(self.nodes[n].take().unwrap());
    }

    /// SIGTERM, and waits for a clean exit.
    pub fn stop(&mut self, n: usize) {
        let mut child = self.nodes[n].take().unwrap();
        child.signal(Signal::SIGTERM);
        assert!(child.wait().unwrap().success(), "a node that is told to stop ends well");
    }

    /// Of a node that runs.
    pub fn pid(&self, n: usize) -> u32 {
        self.nodes[n].as_ref().unwrap().id()
    }

    /// STOP, after which the node keeps its connections: for tests of the rules that hold without its fence.
    pub fn freeze_unfenced(&self, n: usize) {
        assert_eq!(ask(self.ports[n], &["DEBUG", "SET-FENCE", "0"]).unwrap(), "+OK");
        self.signal(n, "STOP");
    }

    /// STOP or CONT. Returns from STOP when the node stands still.
    pub fn signal(&self, n: usize, signal: &str) {
        let pid = self.pid(n);
        self.nodes[n].as_ref().unwrap().signal(format!("SIG{signal}").parse().unwrap());
        // `kill` only queues it: the node's threads go on serving until one of them has been scheduled to take it.
        let is_stopped = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") T ");
        if signal == "STOP" {
            self.eventually("the node stands still", is_stopped);
        }
    }

    /// Waits until all nodes hold the same, as they do where each has a copy of every shard.
    pub fn has_equal_copies(&self) {
        let digests =
            || Vec::from_iter(self.ports.iter().map(|port| ask(*port, &["DEBUG", "DIGEST"]).unwrap()));
        poll::value(LIMIT, digests, |all| {
            all.iter().all(|digest| *digest == all[0] && !digest.starts_with('-'))
        });
    }

    /// All that a node has logged, through its restarts.
    pub fn log(&self, n: usize) -> String {
        std::fs::read_to_string(self.dir.join(n.to_string()).join("log")).unwrap()
    }

    /// Waits until a condition holds.
    #[track_caller]
    pub fn eventually(&self, what: &str, holds: impl Fn() -> bool) {
        poll::until(LIMIT, what, holds);
    }

    /// Waits until a node's log has these words.
    #[track_caller]
    pub fn says(&self, n: usize, words: &str) {
        self.eventually(&format!("node {n} says {words:?}"), || self.log(n).contains(words));
    }

    /// A request to whoever serves it, in time.
    pub fn ask(&self, words: &[&str]) -> String {
        let running = self.ports.iter().zip(&self.nodes).filter(|(_, node)| node.is_some());
        let running: Vec<u16> = running.map(|(port, _)| *port).collect();
        let (begun, mut port) = (Instant::now(), running[0]);
        let mut was_redirected = false;
        loop {
            let answer = ask(port, words);
            match answer.as_deref() {
                Ok(moved) if moved.starts_with("-MOVED") => {
                    port = moved.rsplit(':').next().unwrap().parse().unwrap();
                    // One redirect is routine. More mean that the nodes disagree, which takes time to pass.
                    if !was_redirected {
                        was_redirected = true;
                        continue;
                    }
                }
                Ok(answer) if !answer.starts_with('-') => return answer.to_owned(),
                _ => port = running[(begun.elapsed().as_millis() / 50) as usize % running.len()],
            }
            assert!(begun.elapsed() < LIMIT, "{words:?}: {answer:?}\n{}", self.log(0));
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until every node calls the cluster healthy, and a write succeeds.
    pub fn serves(&self) {
        for port in &self.ports {
            let is_ok =
                || ask(*port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("cluster_state:ok"));
            self.eventually("the cluster serves", is_ok);
        }
        self.ask(&["SET", "probe", "1"]);
    }

    /// Waits until [`is_arranged`] holds at every node.
    #[track_caller]
    pub fn is_arranged_everywhere(&self) {
        self.eventually("all nodes are arranged", || self.ports.iter().all(|port| is_arranged(*port)));
    }

    /// For tests that count on leaders that stay: waits until the shards' preferred nodes lead. Another node may have won the first
    /// election, and would hand over a moment later.
    pub fn is_led_at_home(&self) {
        let shards = self.flags.iter().skip_while(|flag| *flag != "--cluster-shards").nth(1);
        let has_slots = |port: &u16| {
            let nodes = ask(*port, &["CLUSTER", "NODES"]).unwrap_or_default();
            nodes.lines().any(|line| line.contains("myself") && !line.ends_with("connected"))
        };
        let homes = self.ports.iter().take(shards.map_or(NODES, |shards| shards.parse().unwrap()));
        self.eventually("every shard is led at home", || homes.clone().all(has_slots));
    }

    /// The same for the Sentinels' master, which stays another node if the first was slow to start. `standalone` is the first one's port.
    pub fn is_named_at_home(&self, sentinel: u16, standalone: u16) {
        let said = |request: &str| {
            let mut client = connect(sentinel);
            client.ask("AUTH secret");
            client.ask(request)
        };
        let names_it = || said("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").contains(&standalone.to_string());
        let is_recorded = || (0..self.ports.len()).any(|n| self.log(n).contains("the Sentinels name"));
        self.eventually("a master is recorded", is_recorded);
        self.eventually("the Sentinel has started", || {
            said("SENTINEL CKQUORUM mymaster").starts_with("OK 3")
        });
        if !names_it() {
            said("SENTINEL FAILOVER mymaster");
        }
        self.eventually("the first node is the master", names_it);
    }

    /// Sets numbered keys.
    pub fn write(&self, keys: std::ops::Range<usize>) {
        for n in keys {
            assert_eq!(self.ask(&["SET", &format!("key:{n}"), &format!("value {n}")]), "+OK");
        }
    }

    /// Asserts that these keys are as [`Cluster::write`] has set them.
    #[track_caller]
    pub fn has(&self, keys: std::ops::Range<usize>) {
        for n in keys {
            assert_eq!(self.ask(&["GET", &format!("key:{n}")]), format!("value {n}"));
        }
    }

    /// How many of a node's log segments and snapshots have this suffix.
    pub fn kept(&self, n: usize, suffix: &str) -> usize {
        let files =
            |folder: &str| std::fs::read_dir(self.dir.join(n.to_string()).join(folder)).into_iter().flatten();
        let all = files("wal").chain(files("snapshots"));
        all.filter(|file| {
            file.as_ref().is_ok_and(|file| file.file_name().to_string_lossy().ends_with(suffix))
        })
        .count()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        if std::thread::panicking() {
            (0..self.ports.len()).for_each(|n| eprintln!("node {n}:\n{}", self.log(n)));
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// One request on a connection of its own; a bulk string's text, or the first line of another reply.
pub fn ask(port: u16, words: &[&str]) -> std::io::Result<String> {
    let mut client = Client::open(loopback(port), REPLY)?;
    client.request(words)?;
    let line = client.line()?;
    match line.strip_prefix('$').and_then(|length| length.parse().ok()) {
        Some(length) => client.text(length),
        None => Ok(line),
    }
}

/// A number in a section of a node's INFO.
#[track_caller]
pub fn reported_figure(port: u16, section: &str, name: &str) -> usize {
    figure(&ask(port, &["INFO", section]).unwrap(), name)
}

/// A connection that stays, and whose replies are read line by line.
pub struct Connection(Client);

impl Connection {
    /// To a loopback port.
    pub fn open(port: u16) -> Connection {
        Connection(Client::open(loopback(port), LIMIT).unwrap())
    }

    /// A connection that has subscribed to one channel or pattern, and has read the confirmation.
    pub fn subscribed(port: u16, request: &str) -> Connection {
        let mut connection = Connection::open(port);
        connection.send(&format!("{request}\r\n"));
        let reply = connection.array();
        assert!(reply.len() == 3 && reply[0].ends_with("subscribe"), "{request}: {reply:?}");
        connection
    }

    /// The first line of the reply to an inline request.
    pub fn ask(&mut self, request: &str) -> String {
        self.send(&format!("{request}\r\n"));
        self.line()
    }

    /// All lines of the reply to an inline request.
    pub fn lines(&mut self, request: &str) -> Vec<String> {
        /// A closed connection gives empty lines for ever.
        const MAX_LINES: usize = 1_000_000;
        self.send(&format!("{request}\r\nPING\r\n"));
        let lines = std::iter::repeat_with(|| self.line()).take(MAX_LINES);
        let lines: Vec<String> = lines.take_while(|line| line != "+PONG").collect();
        assert!(lines.len() < MAX_LINES, "the reply to {request} has no end");
        lines
    }

    /// Sends text as it is.
    pub fn send(&mut self, bytes: &str) {
        self.0.send(bytes.as_bytes());
    }

    /// The elements of the next reply, which is a RESP2 array of bulk strings and integers.
    pub fn array(&mut self) -> Vec<String> {
        let head = self.line();
        let count: usize = head.strip_prefix('*').and_then(|count| count.parse().ok()).expect(&head);
        let element = |_| match self.line() {
            line if line.starts_with('$') => self.line(),
            line => line,
        };
        (0..count).map(element).collect()
    }

    /// The next line; empty once the node has closed the connection.
    pub fn line(&mut self) -> String {
        self.0.line().unwrap()
    }
}

/// Nothing is left to be done, and all copies have the log. Health may remark that there are few of them, or on settings.
pub fn is_arranged(port: u16) -> bool {
    let health = || exchange(port, "CLUSTER HEALTH\r\nQUIT\r\n", REPLY);
    let is_content = |line: &str| {
        line.starts_with(['*', '$', '+'])
            || line == "good"
            || ["bear no loss of a node", "Nodes differ in", "Settings of"]
                .iter()
                .any(|words| line.contains(words))
    };
    ask(port, &["CLUSTER", "ARRANGE"]).is_ok_and(|steps| steps == "*0")
        && health().is_ok_and(|text| text.lines().any(|line| line == "good") && text.lines().all(is_content))
}
