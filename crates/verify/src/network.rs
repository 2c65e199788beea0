//! A network for the nodes: a namespace each, joined by a bridge, where clients are too. What a node receives can be
//! dropped, by sender or by chance; who sends notices nothing. Near caches come by a network of their own, so that they
//! can be cut off while others go on.
//!
//! Made inside of namespaces that `scripts/verify` entered, so that nothing of it is left when the campaign ends.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Output;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::Mutex;

use crate::distance::{DEVICE, Detour, MAX_WAITING};

/// Clients' end of the bridge.
const CLIENTS: u8 = 254;
const TABLE: &str = "verify";
/// The routing table that leads into the detour.
const DETOUR_TABLE: u8 = 77;

/// Who sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A node, counted from 0.
    Node(usize),
    /// All clients but near caches.
    Clients,
    /// Near caches.
    Caches,
}

/// What a node does not receive.
#[derive(Clone, Debug, Default)]
struct Drops {
    from: Vec<Sender>,
    /// Of 100 packets, from anybody.
    percent: u32,
}

/// See the module's documentation.
pub struct Network {
    nodes: usize,
    drops: RefCell<BTreeMap<usize, Drops>>,
    /// One change at a time: two faults may end at the same moment, and the rules applied last must be the newest.
    applying: Mutex<()>,
    /// Made when it is first needed.
    detour: OnceCell<Detour>,
}

/// The address of a node, counted from 0.
pub fn address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, node as u8 + 1))
}

/// Where it is when it has moved.
pub fn other_address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, node as u8 + 101))
}

/// Where near caches reach a node, counted from 0.
pub fn cache_address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 1, node as u8 + 1))
}

/// The name of a node's namespace.
pub fn namespace(node: usize) -> String {
    format!("node{}", node + 1)
}

/// The flag by which nsenter finds a namespace.
pub fn enter(namespace: &str) -> String {
    format!("--net=/run/netns/{namespace}")
}

impl Network {
    /// Makes it. An error says which command failed.
    pub async fn new(nodes: usize) -> Result<Network, String> {
        run("ip link set lo up").await?;
        run("ip link add verify type bridge").await?;
        run(&format!("ip addr add 10.77.0.{CLIENTS}/24 dev verify")).await?;
        run(&format!("ip addr add 10.77.1.{CLIENTS}/24 dev verify")).await?;
        run("ip link set verify up").await?;
        for node in 0..nodes {
            let (name, ips) = (namespace(node), [address(node), other_address(node), cache_address(node)]);
            run(&format!("ip netns add {name}")).await?;
            run(&format!("ip link add veth{node} type veth peer name eth0 netns {name}")).await?;
            run(&format!("ip link set veth{node} master verify up")).await?;
            for words in ["link set lo up", "link set eth0 up"] {
                run(&format!("ip -n {name} {words}")).await?;
            }
            for ip in ips {
                run(&format!("ip -n {name} addr add {ip}/24 dev eth0")).await?;
            }
            let chain = format!(
                "add table inet {TABLE}; add chain inet {TABLE} in {{ type filter hook input priority 0; }}"
            );
            nft(node, &chain).await?;
        }
        Ok(Network { nodes, drops: RefCell::default(), applying: Mutex::default(), detour: OnceCell::new() })
    }

    /// From now on, nothing that `from` sends arrives at `to`.
    pub async fn cut(&self, from: Sender, to: usize) -> Result<(), String> {
        self.drops.borrow_mut().entry(to).or_default().from.push(from);
        self.apply(to).await
    }

    /// One cut is over: what `from` sends arrives again at `to`, unless there is another one.
    pub async fn mend(&self, from: Sender, to: usize) -> Result<(), String> {
        if let Some(drops) = self.drops.borrow_mut().get_mut(&to) {
            // Cut twice, it is mended when both are over.
            let once = drops.from.iter().position(|sender| *sender == from);
            once.map(|at| drops.from.swap_remove(at));
        }
        self.apply(to).await
    }

    /// Of what is sent to a node, so much is lost (per cent).
    pub async fn lose(&self, to: usize, percent: u32) -> Result<(), String> {
        self.drops.borrow_mut().entry(to).or_default().percent = percent;
        self.apply(to).await
    }

    /// Until `meanwhile` is done, these nodes are a round trip away from all other nodes, and from each other. Clients stay near.
    pub async fn keep_apart(
        &self,
        far: &[usize],
        round_trip: Duration,
        meanwhile: impl Future<Output = ()>,
    ) -> Result<(), String> {
        if self.detour.get().is_none() {
            let _ = self.detour.set(detour().await?);
        }
        self.detour.get().into_iter().for_each(|detour| detour.set_round_trip(round_trip));
        self.route(far, "add").await?;
        meanwhile.await;
        self.route(far, "del").await
    }

    async fn route(&self, far: &[usize], verb: &str) -> Result<(), String> {
        for from in 0..self.nodes {
            let is_far = |to: &usize| *to != from && (far.contains(&from) || far.contains(to));
            let ips = (0..self.nodes).filter(is_far).flat_map(|to| [address(to), other_address(to)]);
            let routes: String = ips.map(|ip| format!("route {verb} {ip} via 10.77.0.{CLIENTS}\n")).collect();
            let words = [&enter(&namespace(from)), "sh", "-c", r#"printf %s "$0" | ip -batch -"#, &routes];
            judge(Command::new("nsenter").args(words).output().await, &routes)?;
        }
        Ok(())
    }

    /// Everything arrives everywhere.
    pub async fn heal(&self) -> Result<(), String> {
        for node in self.drops.take().into_keys() {
            self.apply(node).await?;
        }
        Ok(())
    }

    async fn apply(&self, node: usize) -> Result<(), String> {
        let _turn = self.applying.lock().await;
        let drops = self.drops.borrow().get(&node).cloned().unwrap_or_default();
        let mut rules = format!("flush chain inet {TABLE} in");
        for sender in drops.from {
            let ip = match sender {
                Sender::Node(node) => format!("{{ {}, {} }}", address(node), other_address(node)),
                Sender::Clients => format!("10.77.0.{CLIENTS}"),
                Sender::Caches => format!("10.77.1.{CLIENTS}"),
            };
            rules += &format!("; add rule inet {TABLE} in ip saddr {ip} drop");
        }
        if drops.percent > 0 {
            rules += &format!("; add rule inet {TABLE} in numgen random mod 100 < {} drop", drops.percent);
        }
        nft(node, &rules).await
    }
}

/// Has all that nodes send by way of the clients' end of the bridge go through a detour.
async fn detour() -> Result<Detour, String> {
    let detour = Detour::new().map_err(|error| format!("no TUN device can be made: {error}"))?;
    // Of this network namespace alone. Packets come back from the detour with senders that live on the bridge.
    let unfiltered = ["all", "verify", DEVICE].map(|device| (format!("conf/{device}/rp_filter"), "0"));
    for (name, value) in unfiltered.into_iter().chain([("ip_forward".to_owned(), "1")]) {
        let path = format!("/proc/sys/net/ipv4/{name}");
        std::fs::write(&path, value).map_err(|error| format!("{path}: {error}"))?;
    }
    run(&format!("ip link set {DEVICE} txqueuelen {MAX_WAITING} up")).await?;
    run(&format!("ip route add default dev {DEVICE} table {DETOUR_TABLE}")).await?;
    run(&format!("ip rule add iif verify table {DETOUR_TABLE}")).await?;
    Ok(detour)
}

async fn nft(node: usize, rules: &str) -> Result<(), String> {
    // Not `ip netns exec`, which mounts things at each call and so is slow on a busy machine.
    let output = Command::new("nsenter").args([&enter(&namespace(node)), "nft", rules]).output().await;
    judge(output, &format!("nft {rules}"))
}

async fn run(line: &str) -> Result<(), String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default()).args(words).output().await;
    judge(output, line)
}

/// Turns the failure of a command into a message that names its line.
pub(crate) fn judge(output: std::io::Result<Output>, line: &str) -> Result<(), String> {
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("`{line}` cannot be run: {error}")),
    }
}
