//! Machines that are network namespaces, with names in an `/etc/hosts` of their own.
//!
//! A test runs itself again inside new user, network, mount and PID namespaces, and builds its network there. So it needs no root,
//! shares no address or port with another run, and leaves nothing behind however it ends.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use slotcast_testkit::client::Client;
use slotcast_testkit::node::binary;
use slotcast_testkit::poll;
use slotcast_testkit::proxy::{forward, listen};
use slotcast_testkit::server::Server;
use slotcast_wire::frame::Frame;

use crate::nodes::LIMIT;

/// Set in the run inside.
const INSIDE: &str = "SLOTCAST_TEST_LAB";
const UNSHARE: [&str; 7] =
    ["--user", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child"];
/// Whether this machine lets a user do all that a lab does.
const PROBE: &str = "mount -t tmpfs lab /run && ip netns add a && ip link add lan type bridge && ip link add near type veth peer far netns a \
    && nsenter --net=/run/netns/a true";
/// Where the test itself is, for the machines on the bridge. It forwards nothing.
pub const HOST: &str = "10.9.0.1";

/// A network and the nodes that run in it, by the names of their machines.
pub struct Lab {
    dir: PathBuf,
    nodes: BTreeMap<String, Server>,
    links: usize,
}

/// Runs the calling test's body in a lab.
pub fn in_lab(body: fn(&mut Lab)) {
    if std::env::var_os(INSIDE).is_some() {
        return body(&mut Lab::new());
    }
    let test = thread::current().name().expect("a test's thread has its name").to_owned();
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(UNSHARE).env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap()));
        command
    };
    let refused = match unshare().args(["sh", "-c", PROBE]).output() {
        Ok(probe) if probe.status.success() => None,
        Ok(probe) => Some(String::from_utf8_lossy(&probe.stderr).trim().to_owned()),
        Err(error) => Some(format!("unshare: {error}")),
    };
    if let Some(why) = refused {
        return skip(&format!("no network namespaces can be made here ({why})"));
    }
    let mut inside = unshare();
    inside.arg(std::env::current_exe().unwrap()).args([&test, "--exact", "--nocapture"]).env(INSIDE, "1");
    let ran = inside.output().unwrap();
    let said = String::from_utf8_lossy(&ran.stdout) + String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success() && said.contains(" 1 passed"), "{said}");
}

/// Says that the calling test cannot run on this machine.
pub fn skip(why: &str) {
    // Not `eprintln!`, which a test that passes keeps to itself.
    let _ = writeln!(io::stderr(), "SKIPPED {}: {why}", thread::current().name().unwrap_or_default());
}

fn sh(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

impl Lab {
    fn new() -> Lab {
        sh(&format!(
            "mount -t tmpfs lab /run; touch /run/hosts; mount --bind /run/hosts /etc/hosts
             echo 'hosts: files' > /run/nsswitch; [ ! -e /etc/nsswitch.conf ] || mount --bind /run/nsswitch /etc/nsswitch.conf
             ip link set lo up; ip link add lan address 02:00:00:00:00:01 type bridge; ip address add {HOST}/24 dev lan; ip link set lan up"
        ));
        Lab { dir: "/run/nodes".into(), nodes: BTreeMap::new(), links: 0 }
    }

    /// A machine on the bridge, in place of the one that had this name. Its node's directory stays.
    pub fn machine(&mut self, name: &str, address: &str) {
        let link = self.wire(name, address);
        sh(&format!("ip link set {link} master lan up"));
    }

    /// Gives machines on the bridge IPv6 addresses in `fd00::/64` too.
    pub fn ipv6(&self, addresses: &[(&str, &str)]) {
        sh("ip address add fd00::1/64 dev lan nodad");
        for (name, address) in addresses {
            sh(&format!("nsenter --net=/run/netns/{name} ip address add {address}/64 dev eth0 nodad"));
        }
    }

    /// Nothing that a machine sends to this address arrives any more.
    pub fn cut(&self, name: &str, address: &str) {
        sh(&format!("nsenter --net=/run/netns/{name} ip route add blackhole {address}"));
    }

    /// Ends that.
    pub fn heal(&self, name: &str, address: &str) {
        sh(&format!("nsenter --net=/run/netns/{name} ip route delete blackhole {address}"));
    }

    /// A machine's calls to the node at this address no longer arrive. It still answers that node's calls.
    pub fn cut_calls(&self, name: &str, address: &str) {
        let calls = format!("to {address} ipproto 6 dport 16379");
        sh(&format!("nsenter --net=/run/netns/{name} ip rule add priority 1 {calls} blackhole"));
    }

    /// Ends that.
    pub fn heal_calls(&self, name: &str) {
        sh(&format!("nsenter --net=/run/netns/{name} ip rule delete priority 1"));
    }

    /// A machine that reaches [`HOST`] and no other machine. Returns its address.
    pub fn container(&mut self, name: &str) -> String {
        let (address, gateway) = (format!("172.17.{}.2", self.links), format!("172.17.{}.1", self.links));
        let link = self.wire(name, &address);
        sh(&format!(
            "ip address add {gateway}/24 dev {link}; ip link set {link} up
             nsenter --net=/run/netns/{name} ip route add {HOST} via {gateway}"
        ));
        address
    }

    fn wire(&mut self, name: &str, address: &str) -> String {
        let link = format!("link{}", self.links);
        self.links += 1;
        let there = format!("nsenter --net=/run/netns/{name} ip");
        sh(&format!(
            "if [ -e /run/netns/{name} ]; then {there} link delete eth0; ip netns delete {name}; fi
             ip netns add {name}; ip link add {link} type veth peer eth0 netns {name}
             {there} link set lo up; {there} address add {address}/24 dev eth0; {there} link set eth0 up"
        ));
        link
    }

    /// Carries the connections to a port of [`HOST`] to another address, as Docker's proxy does.
    pub fn publish(&self, port: u16, to: String) {
        let to = to.parse().unwrap();
        listen((HOST, port), move |client| forward(client, to, Duration::ZERO)).unwrap();
    }

    /// From now on these names resolve, and no others.
    pub fn names(&self, names: &[(&str, &str)]) {
        let lines: String = names.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        fs::write("/run/hosts", lines).unwrap();
    }

    /// Starts the node of a machine; `machine/2` is a further node there. A comma in `flags` is a blank within one argument.
    pub fn run(&mut self, node: &str, flags: &str) {
        let dir = self.dir.join(node.replace('/', "-"));
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", node.split('/').next().unwrap()))
            .arg(binary())
            .args(["--cluster-enabled", "yes", "--protected-mode", "no", "--io-threads", "1"])
            .args(flags.split_whitespace().map(|word| word.replace(',', " ")));
        self.nodes.insert(node.to_owned(), Server::start(&mut command, &dir, &dir.join("log")).unwrap());
    }

    pub fn kill(&mut self, node: &str) {
        drop(self.nodes.remove(node).unwrap());
    }

    pub fn log(&self, node: &str) -> String {
        fs::read_to_string(self.dir.join(node.replace('/', "-")).join("log")).unwrap()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if thread::panicking() {
            self.nodes.keys().for_each(|node| eprintln!("{node}:\n{}", self.log(node)));
        }
    }
}

/// The reply to an inline request as words with a blank before and after each; `?` and the reason if there is none.
pub fn ask(address: &str, request: &str) -> String {
    let reply = || -> io::Result<Frame> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(LIMIT))?;
        stream.write_all(format!("{request}\r\n").as_bytes())?;
        Client::over(stream).frame()
    };
    reply().map_or_else(|error| format!("? {error}"), |frame| words(&frame) + " ")
}

fn words(frame: &Frame) -> String {
    match frame {
        Frame::Array(frames) => frames.iter().map(words).collect(),
        Frame::Simple(text) | Frame::Error(text) => format!(" {text}"),
        Frame::Integer(number) => format!(" {number}"),
        Frame::Bulk(bytes) => format!(" {}", String::from_utf8_lossy(bytes)),
        Frame::Null => " (nil)".to_owned(),
        other => panic!("{other:?} is not RESP2"),
    }
}

/// Asks until the reply is as wanted, and returns that.
#[track_caller]
pub fn until(address: &str, request: &str, is_wanted: impl Fn(&str) -> bool) -> String {
    poll::within(LIMIT, || {
        let reply = ask(address, request);
        if is_wanted(&reply) { Ok(reply) } else { Err(format!("{address} answers {request} with {reply}")) }
    })
}

/// Asks until the reply has all these parts, and returns it.
#[track_caller]
pub fn tells(address: &str, request: &str, parts: &[impl AsRef<str>]) -> String {
    until(address, request, |reply| parts.iter().all(|part| reply.contains(part.as_ref())))
}

/// Asks as a cluster client does, until the reply is this one.
#[track_caller]
pub fn served(address: &str, request: &str, wanted: &str) {
    until(address, request, |reply| match reply.split_whitespace().collect::<Vec<_>>()[..] {
        ["MOVED", _, there] => ask(&with_brackets(there), request).trim() == wanted,
        _ => reply.trim() == wanted,
    });
}

/// A redirect has none around an IPv6 address, as in Redis.
fn with_brackets(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if host.contains(':') => format!("[{host}]:{port}"),
        _ => address.to_owned(),
    }
}
