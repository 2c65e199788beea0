//! One simulated node: a runtime and a clock of its own, on it the node's part of the cluster, the shards it holds,
//! and the connections of its clients. Dropping it drops every task where it stands: a crash.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use slotcast::node::hosted::{Hosted, Observers};
use slotcast::node::housekeeping::{begin_histories, limit_logs};
use slotcast::node::memory::hot_keys::share;
use slotcast::node::memory::reclaimer::reclaim;
use slotcast::node::migration::migrate;
use slotcast::node::vouching::Vouching;
use slotcast::server::push::invalidation::Invalidation;
use slotcast::server::push::notifications::Notifications;
use slotcast::server::push::observed::Observed;
use slotcast::server::push::publisher::Publisher;
use slotcast_base::id::GroupId;
use slotcast_base::metrics::Metrics;
use slotcast_cluster::Cluster;
use slotcast_cluster::options::{ClusterOptions, SeedAddress};
use slotcast_cluster::shards::Factory;
use slotcast_config::Config;
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::simulated::Network;
use slotcast_raft::machine::{Cut, InstallError, Local, Machine, Staged, Stager, TooNew};
use slotcast_raft::state::Timing;
use slotcast_session::context::Context;
use slotcast_session::shared::clients::Clients;
use slotcast_session::shared::saves::Saves;
use slotcast_session::table::vocabulary;
use slotcast_session::users::{Rules, Users};
use slotcast_shard::Shard;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::Wanted;
use slotcast_tracking::rings::Rings;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::feeding::{Followed, Stream};
use crate::full;
use crate::invariants::replicas::Replicas;
use crate::invariants::staleness::Staleness;
use crate::machines::Machines;
use crate::messages::{Message, Request};
use crate::server::{Fault, Server, serve};

/// Nodes, and shards, and copies of each.
pub const NODES: usize = 3;
/// Small, so that a node that was away for a second gets entries out of the files, or a snapshot.
const LOG_BYTES: usize = 8 << 10;
/// Longer than anybody is away while no acknowledged write may be lost.
pub const MISSING_COPIES: Duration = Duration::from_secs(8);
const UPKEEP: Duration = Duration::from_millis(100);
const CLIENT_PORT: u16 = 7001;
const BUS_PORT: u16 = 17_001;
/// A window so short that a cache which was away for long has missed something.
const CONFIG: &str = "cluster-enabled yes\ncluster-seeds a:1 b:2 c:3\ninvalidation-window-seconds 2";

/// Where a node's bus listens.
pub fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, 1], BUS_PORT + node as u16).into()
}

/// The node that clients are sent to with this port.
pub fn node_of(port: u16) -> usize {
    usize::from(port.wrapping_sub(CLIENT_PORT))
}

/// See the module's documentation.
pub struct Node {
    runtime: Runtime,
    begun: u64,
    start: Instant,
    reached: u64,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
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
    pub fault: Option<Fault>,
}

impl Node {
    /// Starts a node, new or again. An error ends its process, as it would a real one.
    pub fn start(setup: &Setup<'_>) -> io::Result<Node> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let seed = setup.seed.wrapping_mul(1_000).wrapping_add(setup.life);
        let started = runtime.block_on(async {
            let start = Instant::now();
            let clock = setup.machines.clock(setup.node);
            let rooms = Rooms::new(&full::configuration(setup.seed, setup.node));
            let hosted = Hosted::new(rooms.observers(), clock, seed);
            let options = options(setup, seed);
            let cluster = Arc::new(Cluster::start(options, factory(setup, &hosted)).await?);
            let config = rooms.config.clone();
            let server = Arc::new(Server {
                whole: Arc::new(rooms.server(setup, &hosted, &cluster)),
                hosted,
                view: cluster.view(),
                changed: cluster.changed(),
                rng: Mutex::new(SmallRng::seed_from_u64(seed)),
                fault: setup.fault,
                machine: setup.machines.disk(setup.node).clone(),
            });
            let (follower, opened, view) = (server.clone(), cluster.opened(), cluster.view());
            tokio::spawn(async move { follower.hosted.follow(opened, view).await });
            let (mover, moved) = (cluster.clone(), server.hosted.clone());
            tokio::spawn(async move { migrate(&mover, &moved, config).await });
            tokio::spawn(upkeep(server.clone()));
            tokio::spawn(reclaim(server.whole.clone(), Some(cluster.bus().clone()), Arc::default()));
            tokio::spawn(share(server.whole.clone(), cluster.bus().clone()));
            Ok((cluster, server, start))
        });
        started.map(|(cluster, server, start)| Node {
            runtime,
            begun: setup.now,
            start,
            reached: setup.now,
            cluster,
            server,
        })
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
            self.runtime.spawn(async move { group.save_snapshot().await });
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

    /// Where clients come in.
    pub fn door(&self) -> Door {
        Door { handle: self.runtime.handle().clone(), server: self.server.clone() }
    }
}

/// What is there before the cluster is: as in `slotcast::node`.
struct Rooms {
    config: Arc<Config>,
    metrics: Arc<Metrics>,
    invalidation: Arc<Invalidation>,
    publisher: Arc<Publisher>,
    rings: Arc<Rings>,
}

impl Rooms {
    fn new(configuration: &str) -> Rooms {
        let config =
            Arc::new(Config::from_text("simulation", &format!("{CONFIG}\n{configuration}")).unwrap());
        let (metrics, rings) = (Arc::<Metrics>::default(), Arc::default());
        let invalidation = Arc::new(Invalidation::new(config.clone()));
        let (publisher, _) = Publisher::new(config.clone(), metrics.clone(), false);
        Rooms { config, metrics, invalidation, publisher: Arc::new(publisher), rings }
    }

    fn observers(&self) -> Observers {
        let notifications = Arc::new(Notifications::new(&self.config, self.publisher.clone()));
        let (config, metrics) = (self.config.clone(), self.metrics.clone());
        let (told, rings) = (self.invalidation.clone(), self.rings.clone());
        let observed = move |shard| {
            let (config, metrics) = (config.clone(), metrics.clone());
            Observed::new(config, metrics, told.clone(), notifications.clone(), rings.clone(), shard)
        };
        Arc::new(move |shard| Arc::new(observed(shard)))
    }

    fn server(self, setup: &Setup<'_>, hosted: &Hosted, cluster: &Cluster) -> slotcast::server::Server {
        let me = setup.machines.owner(setup.node);
        let context = Context {
            me,
            clock: setup.machines.clock(setup.node),
            started: 0,
            run_id: me,
            users: Users::new(&self.config, vocabulary(), Rules::new()),
            config: self.config,
            clients: Clients::default(),
            metrics: self.metrics,
            subscribers: self.publisher.subscribers().clone(),
            tracked: self.invalidation.table().clone(),
            saves: Saves::new(0),
            keyspaces: hosted.keyspaces.clone(),
            groups: hosted.groups.clone(),
            rings: self.rings,
            homes: None,
            gathering: cluster.gathering(),
            changes: None,
            takeovers: None,
            cluster: Some(cluster.view()),
        };
        slotcast::server::Server {
            context: Arc::new(context),
            shards: hosted.shards.clone(),
            invalidation: self.invalidation,
            publisher: self.publisher,
            monitors: Default::default(),
            routes: Some(cluster.changed()),
            handshakes: None,
            examiner: None,
            budget: Default::default(),
            shutdown: Notify::new(),
        }
    }
}

/// Where clients come in. It may be that nobody lives behind it any more.
#[derive(Clone)]
pub struct Door {
    handle: Handle,
    server: Arc<Server>,
}

impl Door {
    /// A new connection.
    pub fn connect(&self) -> (UnboundedSender<Request>, UnboundedReceiver<Message>) {
        let (requests, incoming) = unbounded_channel();
        let (outgoing, messages) = unbounded_channel();
        self.handle.spawn(serve(self.server.clone(), incoming, outgoing));
        (requests, messages)
    }

    /// A new connection that is to follow the invalidation logs.
    pub fn follow(&self) -> Stream {
        let (requests, incoming) = unbounded_channel();
        let (outgoing, frames) = unbounded_channel();
        let Server { whole, machine, fault, .. } = &*self.server;
        let (server, machine) = (whole.clone(), machine.clone());
        let followed = Followed { server, machine, fault: *fault, requests: incoming, frames: outgoing };
        self.handle.spawn(followed.serve());
        Stream { requests, frames }
    }
}

fn options(setup: &Setup<'_>, seed: u64) -> ClusterOptions {
    let seed_address =
        |node| SeedAddress { host: address(node).ip().to_string(), port: address(node).port() };
    let durable = setup.machines.durable(setup.node, seed);
    ClusterOptions {
        me: setup.machines.owner(setup.node),
        host: address(setup.node).ip().to_string(),
        port: CLIENT_PORT + setup.node as u16,
        tls_port: 0,
        replica_ports: Default::default(),
        region: String::new(),
        listen: address(setup.node),
        announce: None,
        seeds: (0..NODES).map(seed_address).collect(),
        shards: NODES,
        copies: NODES,
        timing: Timing { missing_copies: MISSING_COPIES, ..Timing::default() },
        replace_after: Duration::from_secs(15),
        log_bytes: if full::is_full(setup.seed) && durable.is_none() { full::LOG_BYTES } else { LOG_BYTES },
        transport: setup.network.host(address(setup.node)),
        secret: Secret::none(),
        durable,
        seed,
    }
}

async fn upkeep(server: Arc<Server>) {
    let (begun, mut vouching) = (Instant::now(), Vouching::default());
    loop {
        sleep(UPKEEP).await;
        vouching.look(&server.whole);
        server.whole.count_uses();
        begin_histories(&server.whole);
        limit_logs(&server.whole.context, begun.elapsed());
    }
}

/// Makes the hosted shards' machines, each with a witness.
fn factory(setup: &Setup<'_>, hosted: &Hosted) -> Factory {
    let (hosted, replicas, node) = (hosted.clone(), setup.replicas.clone(), setup.node);
    let staleness = setup.staleness.clone();
    let inner = hosted.factory();
    Arc::new(move |group| {
        let machine = inner(group);
        let shard = hosted.made(group).unwrap();
        replicas.began(node, group);
        let (replicas, staleness) = (replicas.clone(), staleness.clone());
        Box::new(Witnessed { machine, shard, group, node, replicas, staleness })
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
