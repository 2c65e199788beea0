//! The task that runs the node's part of the cluster, and its workers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::{join, join3, join4};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_cluster::Cluster;
use slotcast_cluster::directory::{lock, node_id};
use slotcast_cluster::options::ClusterOptions;
use slotcast_cluster::standing::Inspector;
use slotcast_config::Config;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_keyspace::memory::record::with_pool_spares;
use slotcast_net::bus::Bus;
use slotcast_net::bus::tls::Tls;
use slotcast_net::bus::transport::{Tcp, Transport};
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::wal::flush::Condition;
use slotcast_raft::wal::log::Wal;
use slotcast_raft::workers::Workers;
use slotcast_session::shared::proposed::{PROPOSALS, Proposed, Takeover};
use slotcast_topology::Shape;
use slotcast_topology::gathering::Gathering;
use slotcast_topology::view::View;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::node::comparison::compare;
use crate::node::hosted::Hosted;
use crate::node::migration::migrate;
use crate::node::settings::secret;
use crate::node::stopping::withdraw;
use crate::server::Server;

/// Shards that wait for their home to be changed (CLUSTER FAILOVER); a client that asks for more is refused.
const HOMES: usize = 64;

/// What the rest of the node has of that task.
pub struct ClusterTask {
    /// This node.
    pub me: NodeId,
    /// What to route by.
    pub view: Arc<ArcSwap<View>>,
    /// Changes with it.
    pub changed: watch::Receiver<u64>,
    /// The revision of the users when this node had caught up with the metadata group; none: it has not yet.
    pub caught_up: watch::Receiver<Option<u64>>,
    /// To the other nodes.
    pub bus: Bus,
    /// What tools say to the node while it belongs to no cluster.
    pub gathering: Arc<Gathering>,
    /// How the log's disk is; none: nothing is kept there.
    pub disk: Option<watch::Receiver<Condition>>,
    /// The write-ahead log, if there is one.
    pub wal: Option<Wal>,
    /// Looks at this node's part in the cluster.
    pub inspector: Inspector,
    /// Takes the shards that this node is to become the home of.
    pub homes: mpsc::Sender<GroupId>,
    /// Takes changes of the topology that clients ask for.
    pub changes: mpsc::Sender<Proposed>,
    /// Takes a region that is to go on alone.
    pub takeovers: mpsc::Sender<Takeover>,
    /// For work on shards that takes long.
    pub workers: Workers,
    stop: mpsc::Sender<Stop>,
}

/// Whose clients have to go before the node leaves its cluster, and whom to tell when it has left.
type Stop = (Arc<Server>, oneshot::Sender<()>);

impl ClusterTask {
    /// Starts it on the event loop, whose reactor this is.
    pub async fn start(
        reactor: &Handle,
        config: &Arc<Config>,
        hosted: &Hosted,
        certificates: Option<Arc<Certificates>>,
    ) -> Result<Self, String> {
        let (stop, stopping) = mpsc::channel(1);
        let (homes, wishes) = mpsc::channel(HOMES);
        let (changes, proposals) = mpsc::channel(PROPOSALS);
        let (takeovers, partings) = mpsc::channel(1);
        let (started, running) = oneshot::channel();
        let (catching_up, caught_up) = watch::channel(None);
        let (config, mut hosted) = (config.clone(), hosted.clone());
        let workers = workers(reactor.clone());
        hosted.workers = workers.clone();
        let wanted = Wanted { started, catching_up, wishes, proposals, partings, stopping };
        let transport = transport(&config, certificates);
        spawn(Class::Control, live(config, hosted, transport, wanted));
        let Running { me, view, changed, bus, gathering, disk, wal, inspector } =
            running.await.map_err(|_| "the cluster's task has ended")??;
        Ok(Self {
            me,
            view,
            changed,
            caught_up,
            bus,
            gathering,
            disk,
            wal,
            inspector,
            homes,
            changes,
            takeovers,
            workers,
            stop,
        })
    }

    /// Hands leaderships over and leaves in order. Its clients drain in between, while requests can still be forwarded.
    pub async fn stop(&self, server: Arc<Server>) {
        let (done, stopped) = oneshot::channel();
        if self.stop.send((server, done)).await.is_ok() {
            let _ = stopped.await;
        }
    }
}

/// Entries are applied on the event loop. Shards are cut and moved by the reactor's pool for blocking work.
fn workers(reactor: Handle) -> Workers {
    Workers::new(move |work| drop(reactor.spawn_blocking(|| with_pool_spares(work))))
        .with_entries_by(|work| spawn(Class::Apply, async { with_pool_spares(work) }))
}

/// What the task gives out; see [`ClusterTask`].
struct Running {
    me: NodeId,
    view: Arc<ArcSwap<View>>,
    changed: watch::Receiver<u64>,
    bus: Bus,
    gathering: Arc<Gathering>,
    disk: Option<watch::Receiver<Condition>>,
    wal: Option<Wal>,
    inspector: Inspector,
}

/// What the rest of the node wants of the task: to hear that it runs, homes for shards, another topology, an end.
struct Wanted {
    started: oneshot::Sender<Result<Running, String>>,
    catching_up: watch::Sender<Option<u64>>,
    wishes: mpsc::Receiver<GroupId>,
    proposals: mpsc::Receiver<Proposed>,
    partings: mpsc::Receiver<Takeover>,
    stopping: mpsc::Receiver<Stop>,
}

/// What nodes speak with each other.
fn transport(config: &Config, certificates: Option<Arc<Certificates>>) -> Arc<dyn Transport> {
    match certificates.filter(|_| config.startup.tls_cluster) {
        Some(certificates) => Arc::new(Tls { certificates }),
        None => Arc::new(Tcp),
    }
}

async fn live(config: Arc<Config>, hosted: Hosted, transport: Arc<dyn Transport>, wanted: Wanted) {
    let Wanted { started, catching_up, mut wishes, mut proposals, mut partings, mut stopping } = wanted;
    // Held until the task ends.
    let held = lock(Path::new(&config.startup.dir));
    let entered = match &held {
        Ok(_) => enter(&config, &hosted, transport).await,
        Err(error) => Err(format!("{}: {error}", config.startup.dir)),
    };
    let cluster = match entered {
        Ok((me, cluster)) => {
            let (view, changed, bus) = (cluster.view(), cluster.changed(), cluster.bus().clone());
            let _ = started.send(Ok(Running {
                me,
                view,
                changed,
                bus,
                gathering: cluster.gathering(),
                disk: cluster.disk(),
                wal: cluster.wal(),
                inspector: cluster.inspector(),
            }));
            cluster
        }
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };
    let go_home = async {
        while let Some(shard) = wishes.recv().await {
            cluster.become_home(shard).await;
        }
    };
    let change = async {
        while let Some(Proposed { change, done }) = proposals.recv().await {
            let _ = done.send(cluster.propose(&change).await);
        }
    };
    let take_over = async {
        while let Some(Takeover { region, done }) = partings.recv().await {
            let _ = done.send(cluster.go_alone(&region, hosted.clock.machine()).await);
        }
    };
    let change = join3(change, take_over, tell_caught_up(&cluster, &catching_up));
    let shape = Shape { shards: config.startup.cluster_shards, copies: config.startup.cluster_copies };
    let keep = join(migrate(&cluster, &hosted, config.clone()), compare(&cluster, &hosted));
    let arrange = join(keep, cluster.arrange(hosted.clock, shape));
    let work = async {
        join4(hosted.follow(cluster.opened(), cluster.view(), &config), go_home, change, arrange).await;
        std::future::pending().await
    };
    // The node goes on with its work for as long as it has clients.
    let leave = async {
        let (server, done) = stopping.recv().await?;
        withdraw(&cluster, &server).await;
        Some(done)
    };
    let done = tokio::select! {
        done = leave => done,
        never = work => never,
    };
    cluster.stop().await;
    if let Some(done) = done {
        let _ = done.send(());
    }
}

/// Between two looks whether this node has caught up with the metadata group.
const GLANCE: Duration = Duration::from_millis(10);

/// See [`ClusterTask::caught_up`]. Its own log doesn't tell: users may have been changed while it was away.
async fn tell_caught_up(cluster: &Cluster, told: &watch::Sender<Option<u64>>) {
    let mut topology = cluster.topology();
    loop {
        let is_current =
            cluster.groups().iter().any(|group| group.id() == GroupId::META && group.as_of().is_some());
        let now = topology.borrow().clone();
        if !is_current || now.nodes.is_empty() {
            tokio::time::sleep(GLANCE).await;
            continue;
        }
        told.send_replace(Some(now.accounts.revision));
        // A node that begins anew knows nothing again.
        if topology.wait_for(|topology| topology.nodes.is_empty()).await.is_err() {
            return;
        }
        told.send_replace(None);
    }
}

async fn enter(
    config: &Config,
    hosted: &Hosted,
    transport: Arc<dyn Transport>,
) -> Result<(NodeId, Cluster), String> {
    let startup = &config.startup;
    let me = node_id(Path::new(&startup.dir), &mut rand::rng())
        .map_err(|error| format!("{}: {error}", startup.dir))?;
    let secret = secret::at_start(config);
    let options = ClusterOptions::read(config, me, transport, secret, rand::random())
        .map_err(|error| format!("cannot use {}: {error}", startup.dir))?;
    let listen = options.listen.first().map_or_else(|| "any address".to_owned(), ToString::to_string);
    let cluster = Cluster::start(options, hosted.factory()).await.map_err(|error| {
        format!("cannot listen for other nodes on {listen}, or read {}: {error}", startup.dir)
    })?;
    Ok((me, cluster))
}
