//! The nodes of one run: starting them, finding their roles, and watching their memory.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use slotcast_testkit::usage;
use slotcast_wire::frame::Frame;
use tokio::time::sleep;

use crate::connection::{Connection, ask, request};
use crate::matrix::gaps;
use crate::matrix::scene::{Case, HANG, NEAR_PREFIX, PREFIX, Scene, USER};
use crate::matrix::setup::{Event, Setup, State, Way};
use crate::node::{Launch, Node, sentinel_address, standalone_address};
use crate::{members, network, slots};

/// Nodes that a run has at most.
pub const MAX_NODES: usize = 6;
/// With [`Event::Zone`], neighbours by address share a zone, so that a placement which ignores zones fails.
pub const NODES_PER_ZONE: usize = 2;
/// `maxmemory` of a full node.
pub const MAXMEMORY: usize = 32 << 20;
/// The peak RSS that a node may reach, besides what a client makes it buffer. The keys take 50 MB at most; the rest is
/// for the logs in memory, snapshots and the allocator.
const MAX_RSS: usize = 300 << 20;
/// A cluster forms, or recovers from an event, within this.
const SETTLING: Duration = Duration::from_secs(90);
/// Between two looks at the nodes.
const POLL: Duration = Duration::from_millis(50);
/// Replicas of a shard.
pub const REPLICAS: usize = 3;
/// The format version that nodes understand before [`Event::Upgrade`].
pub const RELEASED_VERSION: u16 = 7;

/// Where nodes run.
pub struct Site<'a> {
    /// The server's binary.
    pub server: &'a Path,
    /// The package of the near cache for Node.
    pub node_library: &'a Path,
    /// The first node's port; with a network, every node's.
    pub port: u16,
    pub network: Option<&'a network::Network>,
}

/// The nodes of one run.
pub struct Fleet {
    pub nodes: Vec<Node>,
    /// A single node without limits, which only [`Event::Import`] starts. Such a run leaves the last address free.
    pub spare: Node,
    /// The server's binary.
    pub server: PathBuf,
    pub scene: Rc<Scene>,
    /// Takes the findings that are no single workload's.
    pub case: Case,
    /// The nodes that belong to the cluster.
    pub members: RefCell<Vec<usize>>,
    /// The highest RSS that any has reached, in bytes.
    pub peak: Cell<usize>,
}

impl Fleet {
    /// Nodes that do not run yet, with their directories in `folder`.
    pub fn new(setup: &Setup, site: &Site<'_>, folder: &Path, seed: u64) -> Fleet {
        let founders = match setup.way {
            Way::Single | Way::Journal => 1,
            _ if setup.event == Event::Zone => REPLICAS * NODES_PER_ZONE,
            _ if setup.event.is_partial_partition() => MAX_NODES,
            Way::Relay => REPLICAS + 1,
            _ => REPLICAS + usize::from(setup.event == Event::Remove),
        };
        let node = |setup: &Setup, index: usize| {
            let launch = Launch { server: site.server.into(), flags: Vec::new(), faketime: None };
            let mut node = Node::new(index, site.port, folder, site.network.is_some(), launch);
            node.launch.flags = flags(setup, index, node.address);
            node.version.set((setup.event == Event::Upgrade).then_some(RELEASED_VERSION));
            if setup.event.disk_fault().is_some() {
                node.use_bad_disk();
            }
            node
        };
        let nodes: Vec<Node> =
            (0..founders + usize::from(setup.event == Event::Add)).map(|index| node(setup, index)).collect();
        let spare = node(&Setup { way: Way::Single, event: Event::None, states: Vec::new() }, MAX_NODES - 1);
        let addresses = nodes.iter().map(|node| node.address).collect();
        let scene = Rc::new(Scene::new(setup.clone(), addresses, site.node_library.into(), seed));
        scene.avoided.borrow_mut().extend(founders..nodes.len());
        Fleet {
            nodes,
            spare,
            server: site.server.into(),
            case: Case::new(&scene),
            scene,
            members: RefCell::new((0..founders).collect()),
            peak: Cell::new(0),
        }
    }

    pub fn members(&self) -> Vec<usize> {
        self.members.borrow().clone()
    }

    /// Starts the founders, and chooses the node at which clients come in.
    pub async fn form(&self) -> Result<(), String> {
        self.members().into_iter().try_for_each(|index| self.start(index))?;
        self.settled().await?;
        let way = self.scene.setup.way;
        if !way.is_single() {
            let entry = match way {
                Way::Follower => self.follower().await?,
                Way::Relay => self.until("all nodes have replicas", async || self.other(false).await).await?,
                _ => self.leader().await?,
            };
            self.scene.entry.set(entry);
        }
        Ok(())
    }

    pub fn start(&self, index: usize) -> Result<(), String> {
        let is_seed = |other: &usize| !self.scene.setup.way.is_single() && self.members().contains(other);
        let seeds: Vec<_> =
            (0..self.nodes.len()).filter(is_seed).map(|seed| self.nodes[seed].address).collect();
        self.nodes[index].start(&seeds).map_err(|error| format!("node {} cannot start: {error}", index + 1))
    }

    /// Waits for a condition.
    pub async fn until<T>(&self, otherwise: &str, look: impl AsyncFn() -> Option<T>) -> Result<T, String> {
        self.until_ok(async || look().await.ok_or_else(|| otherwise.to_owned())).await
    }

    async fn until_ok<T>(&self, look: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
        let began = Instant::now();
        loop {
            match look().await {
                Ok(found) => return Ok(found),
                Err(why) if began.elapsed() > SETTLING => {
                    return Err(format!("after {} s: {why}", SETTLING.as_secs()));
                }
                Err(_) => self.all_run()?,
            }
            sleep(POLL).await;
        }
    }

    fn all_run(&self) -> Result<(), String> {
        let ended = self.members().into_iter().find(|index| !self.nodes[*index].is_running());
        ended.map_or(Ok(()), |index| Err(format!("node {} has ended by itself", index + 1)))
    }

    /// Waits until every member serves, is in good health, and agrees with the others about the leaders.
    pub async fn settled(&self) -> Result<(), String> {
        self.until_ok(async || self.at_rest().await).await?;
        self.scene.starting.borrow_mut().clear();
        Ok(())
    }

    async fn at_rest(&self) -> Result<(), String> {
        if self.scene.setup.way.is_single() {
            let reply = ask(self.nodes[0].address, &["DEL", "absent"], HANG).await;
            return (reply == Some(Frame::Integer(0))).then_some(()).ok_or(format!("DEL gives {reply:?}"));
        }
        let mut views = Vec::new();
        for node in self.members().into_iter().map(|index| &self.nodes[index]) {
            if let Some(why) = members::unarranged(node).await {
                return Err(why);
            }
            let leads = slots::leads(node.address).await.ok_or("CLUSTER SLOTS is not answered")?;
            if self.scene.setup.has(State::Shards) && !leads.iter().any(|(_, owner)| *owner == node.address) {
                return Err(format!("node {} leads nothing", node.number));
            }
            views.push(leads);
        }
        // Health is good before a leadership returns to a healed disk, but the next victim is chosen by its role.
        let is_led_at_home = views[0].first().is_some_and(|(_, leader)| *leader == self.nodes[0].address);
        // A spare node takes the replica from a disk that stays bad for long, and keeps it.
        let has_lost_replica = async || self.other(false).await == Some(0);
        if self.scene.setup.event.disk_fault().is_some() && !is_led_at_home && !has_lost_replica().await {
            return Err("node 1 does not lead the first shard".into());
        }
        views.dedup();
        (views.len() == 1).then_some(()).ok_or("the nodes disagree about the leaders".into())
    }

    /// The leader of slot 0.
    pub async fn leader(&self) -> Result<usize, String> {
        let asked = self.nodes[self.members()[0]].address;
        self.until("slot 0 has no leader", async || self.scene.index(slots::leads(asked).await?.first()?.1))
            .await
    }

    /// A follower in the shard of slot 0.
    pub async fn follower(&self) -> Result<usize, String> {
        self.until("no node follows", async || self.other(true).await).await
    }

    /// A node that does not lead the first lane's shard, and has a replica of it or has none.
    async fn other(&self, with_replica: bool) -> Option<usize> {
        let read = [request(&["READONLY"]), request(&["EXISTS", &self.scene.tagged(0, "absent")])];
        let mut holders = Vec::new();
        for index in self.members() {
            let mut connection = Connection::open(self.nodes[index].address).await.ok()?;
            let replies = connection.exchange(&read, HANG).await.ok()?;
            holders.extend((replies[1] == Frame::Integer(0)).then_some(index));
        }
        let leader = self.leader().await.ok().filter(|_| holders.len() == REPLICAS)?;
        self.members().into_iter().find(|index| *index != leader && holders.contains(index) == with_replica)
    }

    /// Checks the peak memory of a node's process. That figure ends with the process.
    pub fn weigh(&self, index: usize) {
        let Some(peak) = self.nodes[index].pid().and_then(|pid| usage::memory(pid, "VmHWM")) else { return };
        let bound = MAX_RSS + self.scene.buffered.borrow()[index];
        self.peak.set(self.peak.get().max(peak));
        if peak > bound {
            self.case.fail(format!("node {} took {} MB; {} are allowed", index + 1, peak >> 20, bound >> 20));
        }
    }

    /// The checks of the nodes at the end of a run.
    pub async fn inspect(&self) {
        self.case.check("the nodes", self.all_run());
        for (index, node) in self.nodes.iter().enumerate() {
            self.weigh(index);
            if let Some(line) = node.logged_since(0).lines().find(|line| line.contains("panicked at")) {
                self.case.fail(format!("node {} logs: {line}", node.number));
            }
        }
        let asked = standalone_address(self.nodes[self.members()[0]].address);
        if self.scene.setup.has(State::Db) {
            let strays = ask(asked, &["KEYS", &format!("{PREFIX}*")], HANG).await;
            if strays != Some(Frame::Array(Vec::new())) {
                self.case.fail(format!("database 0, which no workload uses, has {strays:?}"));
            }
        }
    }

    /// Waits until a counter of `INFO stats` shows at any node that the run is in its state.
    pub async fn until_counted(&self, counter: &str) -> Result<(), String> {
        let has_counted = async || {
            for member in self.members() {
                if self.field(member, "stats", counter).await? != "0" {
                    return Some(());
                }
            }
            None
        };
        self.until(&format!("{counter} stays 0"), has_counted).await
    }

    /// A field of a node's INFO.
    pub async fn field(&self, index: usize, section: &str, name: &str) -> Option<String> {
        field(self.nodes[index].address, section, name).await
    }
}

/// A field of the INFO at an address.
pub async fn field(node: SocketAddr, section: &str, name: &str) -> Option<String> {
    let reply = ask(node, &["INFO", section], HANG).await?;
    let text = String::from_utf8_lossy(reply.as_bytes()?);
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
}

/// All timeouts are the defaults.
fn flags(setup: &Setup, index: usize, address: SocketAddr) -> Vec<String> {
    let mut flags = request(&["--protected-mode", "no", "--enable-debug-command", "yes"]);
    let mut add = |words: &[&str]| flags.extend(request(words));
    match setup.way {
        Way::Single => {}
        Way::Journal => add(&["--appendonly", "yes"]),
        _ => {
            let shards = if setup.has(State::Shards) { "0" } else { "1" };
            add(&["--cluster-enabled", "yes", "--cluster-shards", shards]);
            add(&["--sentinel-port", &sentinel_address(address).port().to_string()]);
        }
    }
    if setup.event == Event::Zone {
        add(&["--availability-zone", &format!("zone-{}", index / NODES_PER_ZONE)]);
    }
    if setup.has(State::Full) {
        // Only the filler's keys have a deadline, so only they may be evicted.
        add(&["--maxmemory", &MAXMEMORY.to_string(), "--maxmemory-policy", "volatile-lru"]);
    }
    if setup.has(State::Early) {
        add(&["--fill-ack", "leader", "--maxmemory-policy", "volatile-lru"]);
    }
    if setup.has(State::Gaps) {
        add(&["--active-defrag-ignore-bytes", gaps::IGNORED]);
    }
    if setup.has(State::User) {
        // The names of write-behind queues begin with a brace.
        let keys = format!("~{PREFIX}* ~{NEAR_PREFIX}* ~{{{NEAR_PREFIX}*");
        add(&["--user", &format!("{USER} on >{USER} {keys} &{PREFIX}* +@all -@dangerous +keys")]);
    }
    flags
}
