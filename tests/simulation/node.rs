//! One simulated node: the server's own, on a runtime of its own and with a simulated clock, network and disk. Dropping it drops
//! every task where it stands: a crash.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast::node::environment::Environment;
use slotcast::node::hosted::Hosted;
use slotcast::node::signals::Signals;
use slotcast::server::Server;
use slotcast::server::connection::socket::Listener;
use slotcast_base::id::GroupId;
use slotcast_base::log_clock::LogClock;
use slotcast_base::time::Clock;
use slotcast_cluster::Cluster;
use slotcast_cluster::options::Storage;
use slotcast_cluster::shards::Factory;
use slotcast_cluster::standing::Inspector;
use slotcast_config::Config;
use slotcast_config::setting::{BUS_PORT_OFFSET, Startup};
use slotcast_net::bus::simulated::Network;
use slotcast_net::bus::transport::Transport;
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::machine::{Cut, InstallError, Local, Machine, Staged, Stager, TooNew};
use slotcast_raft::recovery::continuity::Continuity;
use slotcast_raft::storage::attempts::Demand;
use slotcast_raft::workers::Workers;
use slotcast_shard::Shard;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::Wanted;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::door::{Door, Port};
use crate::full;
use crate::invariants::replicas::Replicas;
use crate::invariants::staleness::Staleness;
use crate::machines::{Durability, Machines};
use crate::setting::{Layout, SCALE_SEEDS, election_timeout, fills_early, requires_full_coverage};
use crate::wire::Lie;

/// Copies of each shard; and in the usual [`Layout`] nodes, and shards.
pub const NODES: usize = 3;
/// In [`Layout::Zoned`], where the nodes take turns.
pub const ZONES: usize = 3;
/// Small, so that a node that was away for a second gets entries out of the files, or a snapshot.
pub const LOG_BYTES: usize = 8 << 10;
/// Longer than anybody is away while no acknowledged write may be lost.
pub const MISSING_COPIES: Duration = Duration::from_secs(8);
/// One in so many [slow workers](slow_workers) begins late, by up to so long (ms).
const LATE_WORKERS: (u32, u64) = (16, 40);
/// A node whose disk fails while it sets damaged files aside waits for its operator, who ends it after so long.
const STANDS_STILL: Duration = Duration::from_secs(10);
/// The window is so short that a cache which was away for long has missed something. No file can exist below this `dir`.
const CONFIG: &str =
    "cluster-enabled yes\ninvalidation-window-seconds 2\ndir /dev/null\nsentinel-name simulated";
const EARLY_FILLS: &str = "fill-ack leader\nmaxmemory-policy allkeys-lru";

/// Where a node's bus listens.
pub fn address(node: usize) -> SocketAddr {
    ([127, 0, 0, 1], Port::Cluster.at(node) + BUS_PORT_OFFSET).into()
}

/// What a shard's log may take in a run.
pub fn log_bytes(seed: u64, durability: Durability) -> usize {
    // A large cluster's topology alone is more than the small log.
    let is_large = seed > SCALE_SEEDS || full::is_full(seed) && durability == Durability::Memory;
    if is_large { full::LOG_BYTES } else { LOG_BYTES }
}

/// See the module's documentation.
pub struct Node {
    runtime: Runtime,
    begun: u64,
    start: Instant,
    reached: u64,
    inner: Arc<slotcast::node::Node>,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    /// Where clients come in.
    pub door: Door,
}

/// What starts a node.
pub struct Setup<'a> {
    pub node: usize,
    /// Lives begun before it, of all nodes.
    pub life: u64,
    pub seed: u64,
    pub now: u64,
    pub network: &'a Network,
    pub replicas: &'a Replicas,
    pub staleness: &'a Staleness,
    pub machines: &'a Machines,
    pub lie: Option<Lie>,
}

impl Node {
    /// Starts a node, new or again. An error ends its process, as it would a real one.
    pub fn start(setup: &Setup<'_>) -> io::Result<Node> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let seed = setup.seed.wrapping_mul(1_000).wrapping_add(setup.life);
        let config = Arc::new(Config::from_text("simulation", &configuration(setup)).unwrap());
        let door = Door::new(setup.node, setup.machines.disk(setup.node).clone(), setup.lie);
        let environment = Simulated { setup, door: &door, seed };
        let signals = &mut Signals::default();
        let starting = slotcast::node::Node::start(config, &environment, seed, signals);
        let (start, started) =
            runtime.block_on(async { (Instant::now(), timeout(STANDS_STILL, starting).await) });
        let inner = Arc::new(started?.map_err(io::Error::other)?);
        let cluster = inner.cluster.as_ref().unwrap().cluster.clone();
        let server = inner.server.clone();
        Ok(Node { runtime, begun: setup.now, start, reached: setup.now, inner, cluster, server, door })
    }

    /// Stops in order; when that is done its process ends.
    pub fn stop(&self) -> JoinHandle<()> {
        let node = self.inner.clone();
        self.runtime.spawn(async move { node.cluster.as_ref().unwrap().stop(node.server.clone()).await })
    }

    /// CLUSTER FAILOVER of a shard, sent to this node.
    pub fn become_home(&self, shard: GroupId) {
        let cluster = self.cluster.clone();
        self.runtime.spawn(async move { cluster.become_home(shard).await });
    }

    /// CLUSTER MIGRATESLOTS.
    pub fn migrate(&self, wanted: Wanted) {
        let (cluster, now) = (self.cluster.clone(), 0);
        let change = Change::Migrate { wanted: vec![wanted], now };
        self.runtime.spawn(async move { cluster.propose(&change).await });
    }

    /// CLUSTER CANCELSLOTMIGRATIONS.
    pub fn cancel_migrations(&self) {
        let cluster = self.cluster.clone();
        let of = cluster.topology().borrow().migrations.open.iter().map(|open| open.id).collect();
        self.runtime.spawn(async move { cluster.propose(&Change::CancelMigrations { of, now: 0 }).await });
    }

    /// BGSAVE.
    pub fn save(&self) {
        for group in self.cluster.groups() {
            self.runtime.spawn(async move { group.save_snapshot(Demand::Background).await });
        }
    }

    /// Lets the node live until `now` (ms). If it was not let for a while (it was paused) the time is over at once.
    pub fn advance(&mut self, now: u64) {
        let behind = now.saturating_sub(self.reached + 1);
        let until = self.start + Duration::from_millis(now - self.begun);
        self.runtime.block_on(async {
            if behind > 0 {
                tokio::time::advance(Duration::from_millis(behind)).await;
            }
            sleep_until(until).await;
        });
        self.reached = now;
    }
}

fn configuration(setup: &Setup<'_>) -> String {
    let layout = Layout::of(setup.seed);
    let host = address(setup.node).ip();
    let seeds = Vec::from_iter((0..layout.nodes()).map(|node| format!("{host}:{}", Port::Cluster.at(node))));
    let durability = match setup.machines.durability {
        Durability::Memory => "memory",
        Durability::Quorum => "quorum",
        Durability::QuorumFsync => "quorum-fsync",
    };
    let mut lines = vec![
        CONFIG.to_owned(),
        format!("bind {host}"),
        format!("cluster-seeds {}", seeds.join(" ")),
        format!("cluster-shards {}", layout.shards()),
        format!("cluster-wait-for-copies {}", MISSING_COPIES.as_secs()),
        format!("durability {durability}"),
        format!("port {}", Port::Cluster.at(setup.node)),
        format!("standalone-port {}", Port::Standalone.at(setup.node)),
        format!("sentinel-port {}", Port::Sentinel.at(setup.node)),
        format!("metrics-port {}", Port::Metrics.at(setup.node)),
        format!("replica-port {}", Port::Replica.at(setup.node)),
        full::configuration(setup.seed, setup.node, setup.machines.was_wiped(setup.node)),
    ];
    if let Some(timeout) = election_timeout(setup.seed, setup.life) {
        lines.push(format!("cluster-election-timeout {}", timeout.as_millis()));
    }
    if !requires_full_coverage(setup.seed) {
        lines.push("cluster-require-full-coverage no".to_owned());
    }
    if let Layout::Zoned(_) = layout {
        lines.push(format!("availability-zone z{}", setup.node % ZONES));
    }
    if fills_early(setup.seed) {
        lines.push(EARLY_FILLS.to_owned());
    }
    lines.join("\n")
}

/// The machine under one life of a node.
struct Simulated<'a> {
    setup: &'a Setup<'a>,
    door: &'a Door,
    seed: u64,
}

impl Environment for Simulated<'_> {
    fn clock(&self) -> Clock {
        self.setup.machines.clock(self.setup.node)
    }

    fn reactor(&self) -> Handle {
        Handle::current()
    }

    fn shard_workers(&self) -> Workers {
        Workers::default()
    }

    fn blocking_workers(&self) -> Workers {
        Workers::default()
    }

    fn start_threads(&self, _: &Server, _: Option<Inspector>) -> Result<(), String> {
        Ok(())
    }

    fn listen(&self, addr: SocketAddr, _: u32) -> io::Result<Box<dyn Listener>> {
        Ok(self.door.listen(addr.port()))
    }

    fn transport(&self, _: Option<Arc<Certificates>>) -> Arc<dyn Transport> {
        self.setup.network.host(address(self.setup.node))
    }

    fn open_storage(&self, _: &Startup, draw: u64) -> Result<(Storage, Option<File>), String> {
        let Setup { node, seed, machines, .. } = *self.setup;
        let log_bytes = log_bytes(seed, machines.durability);
        Ok((Storage { owner: machines.owner(node), durable: machines.durable(node, draw), log_bytes }, None))
    }

    fn machines(&self, hosted: &Hosted) -> Factory {
        factory(self.setup, hosted, self.seed)
    }
}

/// Workers that at times get no core for a while, so that a leader may apply an entry later than its followers could.
fn slow_workers(seed: u64) -> Workers {
    let (handle, rng) = (Handle::current(), Mutex::new(SmallRng::seed_from_u64(seed ^ 0x510)));
    Workers::new(move |work| {
        let (rng, (one_in, longest)) = (&mut *rng.lock(), LATE_WORKERS);
        let late = rng.random_ratio(1, one_in).then(|| Duration::from_millis(rng.random_range(1..longest)));
        handle.spawn(async move {
            if let Some(late) = late {
                sleep(late).await;
            }
            work();
        });
    })
}

/// Makes the hosted shards' machines, each with a witness.
fn factory(setup: &Setup<'_>, hosted: &Hosted, seed: u64) -> Factory {
    // The bounds for near caches allow for no such delays.
    let workers =
        if Layout::of(setup.seed) == Layout::Usual { Workers::default() } else { slow_workers(seed) };
    let (hosted, replicas, node) = (hosted.clone(), setup.replicas.clone(), setup.node);
    let staleness = setup.staleness.clone();
    let inner = hosted.factory();
    Arc::new(move |group| {
        let machine = inner(group);
        let shard = hosted.made(group).unwrap();
        replicas.began(node, group);
        let (replicas, staleness) = (replicas.clone(), staleness.clone());
        Box::new(Witnessed { machine, shard, group, node, replicas, staleness, workers: workers.clone() })
    })
}

/// Tells the checks what is applied.
struct Witnessed {
    machine: Box<dyn Machine>,
    shard: Arc<Shard>,
    group: GroupId,
    node: usize,
    replicas: Replicas,
    staleness: Staleness,
    workers: Workers,
}

impl Machine for Witnessed {
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew> {
        let acknowledges = local.is_some();
        self.machine.apply(index, term, bytes, local)?;
        self.staleness.applied(index, &self.shard, acknowledges);
        let mut hasher = DefaultHasher::new();
        (term, &**bytes).hash(&mut hasher);
        self.replicas.applied(self.node, self.group, (term, index), hasher.finish(), &self.shard.keyspace);
        Ok(())
    }

    fn workers(&self) -> Workers {
        self.workers.clone()
    }

    fn clock(&self) -> Option<Arc<LogClock>> {
        self.machine.clock()
    }

    fn continuity(&self) -> Continuity {
        self.machine.continuity()
    }

    fn begin_era(&mut self, index: u64) {
        // What a leader has brought back in its snapshot alone, no copy has applied since the loss.
        self.staleness.applied(self.shard.history.applied(), &self.shard, false);
        self.machine.begin_era(index);
    }

    fn snapshot(&mut self) -> Option<Cut> {
        self.machine.snapshot()
    }

    fn stager(&self) -> Stager {
        let (stager, replicas, node, group) =
            (self.machine.stager(), self.replicas.clone(), self.node, self.group);
        Arc::new(move || {
            Box::new(WitnessedStage { staged: stager(), replicas: replicas.clone(), node, group })
        })
    }
}

/// Tells it that a snapshot is installed.
struct WitnessedStage {
    staged: Box<dyn Staged>,
    replicas: Replicas,
    node: usize,
    group: GroupId,
}

impl Staged for WitnessedStage {
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError> {
        self.staged.take(chunk)
    }

    fn install(self: Box<Self>) -> Result<(), InstallError> {
        self.replicas.installed(self.node, self.group);
        self.staged.install()
    }
}
