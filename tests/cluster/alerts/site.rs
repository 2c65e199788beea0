//! Nodes with all that can go wrong: a disk each, a configuration file, an `aclfile`, a certificate and a Unix socket.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use slotcast_testkit::authority::Authority;
use slotcast_testkit::bad_disk::BadDisk;
use slotcast_testkit::client::exchange;
use slotcast_testkit::ports::{next_port, ports};

use crate::nodes::{Cluster, Connection};

/// For an answer at `metrics-port`.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(4);

/// A single node, or a cluster whose only shard is led by node 0.
pub struct Site {
    pub cluster: Cluster,
    pub disks: Vec<BadDisk>,
    pub metrics_ports: Vec<u16>,
    /// A connection to node 0 from before the fault.
    operator: Option<Connection>,
    authority: Authority,
}

impl Site {
    /// Returns when all nodes are healthy.
    pub fn start(nodes: usize) -> Site {
        let flags = if nodes == 1 { ["--appendonly", "yes"] } else { ["--cluster-shards", "1"] };
        let mut cluster = Cluster::planned(nodes, "alerts", &flags);
        cluster.file = (nodes == 1).then_some("");
        let authority = Authority::new(&cluster.dir, "ca");
        authority.sign("node");
        let disks = (0..nodes).map(|n| BadDisk::new(&cluster.dir.join(n.to_string()))).collect();
        let mut site = Site { cluster, disks, metrics_ports: ports(nodes), operator: None, authority };
        fs::write(site.path("users.acl"), "user app on >secret +ping\n").unwrap();
        fs::write(site.path("shared.conf"), "maxmemory-policy noeviction\n").unwrap();
        for (directive, name) in [
            ("include", "shared.conf"),
            ("aclfile", "users.acl"),
            ("tls-cert-file", "node.crt"),
            ("tls-key-file", "node.key"),
            ("tls-ca-cert-file", "ca.crt"),
        ] {
            let flag = format!("--{directive}={}", site.path(name).display());
            site.cluster.flags.push(flag);
        }
        for n in 0..nodes {
            let mut prefix = site.disks[n].prefix();
            prefix.push("SLOTCAST_PANIC_ON=poison".into());
            site.cluster.through.insert(n, prefix);
            site.run(n);
        }
        if nodes > 1 {
            site.cluster.serves();
            site.cluster.is_led_at_home();
        }
        site.shows("good", "");
        site.operator = Some(Connection::open(site.cluster.ports[0]));
        site
    }

    pub fn run(&mut self, n: usize) {
        let metrics = format!("--metrics-port={}", self.metrics_ports[n]);
        let tls = format!("--tls-port={}", next_port());
        let socket = format!("--unixsocket={}", self.socket(n).display());
        self.cluster.run_with(n, &[&metrics, &tls, &socket]);
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.join(name)
    }

    /// The target folder's path may be too long for a socket.
    pub fn socket(&self, n: usize) -> PathBuf {
        std::env::temp_dir().join(format!("slotcast-alerts-{}.sock", self.cluster.ports[n]))
    }

    /// Sends a request to node 0, and returns the first line of its reply.
    pub fn ask(&mut self, request: &str) -> String {
        self.operator.as_mut().unwrap().ask(request)
    }

    #[track_caller]
    pub fn order(&mut self, request: &str) {
        assert_eq!(self.ask(request), "+OK", "{request}");
    }

    /// Replaces the certificate of all nodes.
    pub fn expire_certificate_in(&self, time: Duration) {
        self.authority.sign_expiring("node", SystemTime::now() + time);
    }

    /// Waits until the consoles of all nodes show a state and these words.
    #[track_caller]
    pub fn shows(&self, state: &str, words: &str) {
        for port in &self.metrics_ports {
            let is_shown = || {
                console_health(*port)
                    .is_some_and(|health| health["state"] == state && health.to_string().contains(words))
            };
            self.cluster.eventually(&format!("health is {state}, with {words:?}"), is_shown);
        }
    }

    /// Waits until all nodes export a sample that begins with this text.
    #[track_caller]
    pub fn exports(&self, sample: &str) {
        for port in &self.metrics_ports {
            self.cluster.eventually(sample, || exports(*port, sample));
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for n in 0..self.disks.len() {
            let _ = fs::remove_file(self.socket(n));
        }
    }
}

/// Whether a node exports a sample that begins with this text.
pub fn exports(port: u16, sample: &str) -> bool {
    get(port, "/metrics").is_some_and(|page| page.lines().any(|line| line.starts_with(sample)))
}

pub fn console_health(port: u16) -> Option<serde_json::Value> {
    let mut state: serde_json::Value = serde_json::from_str(&get(port, "/console/state.json")?).unwrap();
    Some(state["health"].take())
}

/// The body of a page, if it comes in time and with status 200.
pub fn get(port: u16, path: &str) -> Option<String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let answer = exchange(port, &request, SCRAPE_TIMEOUT).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}
