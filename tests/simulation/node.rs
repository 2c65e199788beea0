//! One simulated node: a runtime and a clock of its own, on it the node's part of the cluster, the shards it holds,
//! and the connections of its clients. Dropping it drops every task where it stands: a crash.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast::node::Rooms;
use slotcast::node::comparison::compare;
use slotcast::node::forwarding;
use slotcast::node::hosted::Hosted;
use slotcast::node::housekeeping::keep;
use slotcast::node::memory::hot_keys::share;
use slotcast::node::memory::reclaimer::reclaim;
use slotcast::node::migration::migrate;
use slotcast::server::Server;
use slotcast::server::connection::listener::serve_wire;
use slotcast_base::id::GroupId;
use slotcast_base::log_clock::LogClock;
use slotcast_cluster::Cluster;
use slotcast_cluster::meta::location::Announced;
use slotcast_cluster::options::{ClusterOptions, SeedAddress};
use slotcast_cluster::shards::Factory;
use slotcast_config::Config;
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::simulated::Network;
use slotcast_raft::machine::{Cut, InstallError, Local, Machine, Staged, Stager, TooNew};
use slotcast_raft::recovery::continuity::Continuity;
use slotcast_raft::state::Timing;
use slotcast_raft::storage::attempts::Demand;
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_raft::workers::Workers;
use slotcast_session::context::Context;
use slotcast_session::table::vocabulary;
use slotcast_session::users::{Rules, Users};
use slotcast_shard::Shard;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::Wanted;
use slotcast_topology::{PortKind, Ports};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::Kind;
use crate::full;
use crate::invariants::replicas::Replicas;
use crate::invariants::staleness::Staleness;
use crate::machines::{Durability, Machines};
use crate::setting::{Layout, election_timeout, fills_early};
use crate::wire::{self, Lie, Stream};

/// Copies of each shard; and in the usual [`Layout`] nodes, and shards.
pub const NODES: usize = 3;
/// Small, so that a node that was away for a second gets entries out of the files, or a snapshot.
pub const LOG_BYTES: usize = 8 << 10;
/// Longer than anybody is away while no acknowledged write may be lost.
pub const MISSING_COPIES: Duration = Duration::from_secs(8);
/// One in so many [slow workers](slow_workers) begins late, by up to so long (ms).
const LATE_WORKERS: (u32, u64) = (16, 40);
const CLIENT_PORT: u16 = 7001;
const BUS_PORT: u16 = 17_001;
/// A node whose disk fails while it sets damaged files aside waits for its operator, who ends it after so long.
const STANDS_STILL: Duration = Duration::from_secs(10);
/// A window so short that a cache which was away for long has missed something.
const CONFIG: &str = "cluster-enabled yes\ncluster-seeds a:1 b:2 c:3\ninvalidation-window-seconds 2";
const EARLY_FILLS: &str = "fill-ack leader\nmaxmemory-policy allkeys-lru";

/// Where a node's bus listens.
pub fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, 1], BUS_PORT + node as u16).into()
}

/// The node that clients are sent to with this port.
pub fn node_of(port: u16) -> usize {
    usize::from(port.wrapping_sub(CLIENT_PORT))
}

/// What a shard's log may take in a run.
pub fn log_bytes(seed: u64, durability: Durability) -> usize {
    if full::is_full(seed) && durability == Durability::Memory { full::LOG_BYTES } else { LOG_BYTES }
}

/// See the module's documentation.
pub struct Node {
    runtime: Runtime,
    begun: u64,
    start: Instant,
    reached: u64,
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
        let started = runtime.block_on(async {
            let start = Instant::now();
            let fills = if fills_early(setup.seed) { EARLY_FILLS } else { "" };
            let text = format!("{CONFIG}\n{fills}\n{}", full::configuration(setup.seed, setup.node));
            let config = Arc::new(Config::from_text("simulation", &text).unwrap());
            // Nobody publishes, so there is no traffic to carry.
            let (rooms, _) = Rooms::new(config.clone(), Arc::default());
            // Shards count on from it, and no two senders may get the same.
            let first = SmallRng::seed_from_u64(seed).random();
            let hosted = Hosted::new(&config, rooms.observers(), setup.machines.clock(setup.node), first);
            let starting = Cluster::start(options(setup, seed), factory(setup, &hosted, seed));
            let cluster = Arc::new(timeout(STANDS_STILL, starting).await??);
            let users = Users::new(&config, vocabulary(), Rules::new());
            let context = Context {
                gathering: cluster.gathering(),
                cluster: Some(cluster.view()),
                ..rooms.context(setup.machines.owner(setup.node), users, &hosted)
            };
            let server =
                Server { routes: Some(cluster.changed()), ..rooms.server(Arc::new(context), &hosted) };
            let server = Arc::new(server);
            let (follower, opened, view) = (hosted.clone(), cluster.opened(), cluster.view());
            let settings = config.clone();
            tokio::spawn(async move { follower.follow(opened, view, &settings).await });
            let (comparer, replicas) = (cluster.clone(), hosted.clone());
            tokio::spawn(async move { compare(&comparer, &replicas).await });
            forwarding::serve(&server, cluster.bus());
            tokio::spawn(forwarding::send(server.clone(), hosted.clone(), cluster.bus().clone()));
            let mover = cluster.clone();
            tokio::spawn(async move { migrate(&mover, &hosted, config).await });
            server.follow_memory_settings();
            tokio::spawn(keep(server.clone()));
            tokio::spawn(reclaim(
                server.clone(),
                Some(cluster.bus().clone()),
                Default::default(),
                Arc::default(),
            ));
            tokio::spawn(share(server.clone(), cluster.bus().clone()));
            io::Result::Ok((cluster, server, start))
        });
        let (cluster, server, start) = started?;
        let (handle, machine) = (runtime.handle().clone(), setup.machines.disk(setup.node).clone());
        let door = Door { handle, server: server.clone(), machine, lie: setup.lie };
        Ok(Node { runtime, begun: setup.now, start, reached: setup.now, cluster, server, door })
    }

    /// Stops in order; when that is done its process ends.
    pub fn stop(&self) -> JoinHandle<()> {
        let cluster = self.cluster.clone();
        self.runtime.spawn(async move { cluster.stop().await })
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

/// Where clients come in. It may be that nobody lives behind it any more.
#[derive(Clone)]
pub struct Door {
    handle: Handle,
    server: Arc<Server>,
    machine: SimulatedDisk,
    lie: Option<Lie>,
}

impl Door {
    /// A new connection.
    pub fn connect(&self, kind: Kind) -> Stream {
        let (stream, end) = wire::pair(self.machine.clone(), self.lie);
        let port = PortKind { standalone: kind.is_plain(), ..PortKind::default() };
        self.handle.spawn(serve_wire(Box::new(end), self.server.clone(), port));
        stream
    }
}

fn options(setup: &Setup<'_>, seed: u64) -> ClusterOptions {
    let seed_address =
        |node| SeedAddress { host: address(node).ip().to_string(), port: address(node).port() };
    let durable = setup.machines.durable(setup.node, seed);
    let usual = Timing { missing_copies: MISSING_COPIES, ..Timing::default() };
    let election_min = election_timeout(setup.seed, setup.life).unwrap_or(usual.election_min);
    let ports = Ports { plain: CLIENT_PORT + setup.node as u16, tls: 0 };
    ClusterOptions {
        me: setup.machines.owner(setup.node),
        announced: tokio::sync::watch::channel(Announced { ports, ..Announced::default() }).1,
        region: String::new(),
        listen: vec![address(setup.node)],
        seeds: (0..Layout::of(setup.seed).nodes()).map(seed_address).collect(),
        shards: Layout::of(setup.seed).shards(),
        copies: NODES,
        timing: Timing { election_min, election_max: election_min * 2, ..usual },
        auto_recovery: None,
        replace_after: Duration::from_secs(15),
        log_bytes: log_bytes(setup.seed, setup.machines.durability),
        transport: setup.network.host(address(setup.node)),
        secret: Secret::none(),
        durable,
        seed,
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
