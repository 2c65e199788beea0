//! The task that runs the node's part of the cluster.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{join, join3, join4};
use slotcast_base::id::GroupId;
use slotcast_cluster::Cluster;
use slotcast_cluster::options::ClusterOptions;
use slotcast_config::Config;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{in_class, spawn};
use slotcast_net::tls::certificates::Certificates;
use slotcast_session::shared::proposed::{PROPOSALS, Proposed, Takeover};
use slotcast_topology::Shape;
use tokio::sync::{mpsc, oneshot, watch};

use crate::node::comparison::compare;
use crate::node::environment::Environment;
use crate::node::hosted::Hosted;
use crate::node::migration::migrate;
use crate::node::settings::secret;
use crate::node::stopping::withdraw;
use crate::server::Server;

/// Shards that wait for their home to be changed (CLUSTER FAILOVER); a client that asks for more is refused.
const HOMES: usize = 64;

/// What the rest of the node has of that task.
pub struct ClusterTask {
    /// The node's part in its cluster.
    pub cluster: Arc<Cluster>,
    /// The revision of the users when this node had caught up with the metadata group; none: it has not yet.
    pub caught_up: watch::Receiver<Option<u64>>,
    /// Takes the shards that this node is to become the home of.
    pub homes: mpsc::Sender<GroupId>,
    /// Takes changes of the topology that clients ask for.
    pub changes: mpsc::Sender<Proposed>,
    /// Takes a region that is to go on alone.
    pub takeovers: mpsc::Sender<Takeover>,
    stop: mpsc::Sender<Stop>,
    _dir_lock: Option<File>,
}

/// Whose clients have to go before the node leaves its cluster, and whom to tell when it has left.
type Stop = (Arc<Server>, oneshot::Sender<()>);

impl ClusterTask {
    /// Starts it on the event loop.
    pub(super) async fn start(
        config: &Arc<Config>,
        environment: &dyn Environment,
        hosted: &Hosted,
        certificates: Option<Arc<Certificates>>,
        seed: u64,
    ) -> Result<Self, String> {
        let startup = &config.startup;
        let (storage, _dir_lock) = environment.open_storage(startup, seed)?;
        let transport = environment.transport(certificates.filter(|_| startup.tls_cluster));
        let secret = secret::at_start(config);
        let options = ClusterOptions::read(config, hosted.clock, transport, storage, secret, seed);
        let listen = options.listen.first().map_or_else(|| "any address".to_owned(), ToString::to_string);
        let entered = in_class(Class::Control, Cluster::start(options, environment.machines(hosted))).await;
        let cluster = Arc::new(entered.map_err(|error| {
            format!("cannot listen for other nodes on {listen}, or read {}: {error}", startup.dir)
        })?);
        let (stop, stopping) = mpsc::channel(1);
        let (homes, wishes) = mpsc::channel(HOMES);
        let (changes, proposals) = mpsc::channel(PROPOSALS);
        let (takeovers, partings) = mpsc::channel(1);
        let (catching_up, caught_up) = watch::channel(None);
        let wanted = Wanted { catching_up, wishes, proposals, partings, stopping };
        spawn(Class::Control, live(cluster.clone(), config.clone(), hosted.clone(), wanted));
        Ok(Self { cluster, caught_up, homes, changes, takeovers, stop, _dir_lock })
    }

    /// Hands leaderships over and leaves in order. Its clients drain in between, while requests can still be forwarded.
    pub async fn stop(&self, server: Arc<Server>) {
        server.context.observations.is_stopping.store(true, Relaxed);
        let (done, stopped) = oneshot::channel();
        if self.stop.send((server, done)).await.is_ok() {
            let _ = stopped.await;
        }
    }
}

/// What the rest of the node wants of the task: to hear that it has caught up, homes for shards, another topology, an end.
struct Wanted {
    catching_up: watch::Sender<Option<u64>>,
    wishes: mpsc::Receiver<GroupId>,
    proposals: mpsc::Receiver<Proposed>,
    partings: mpsc::Receiver<Takeover>,
    stopping: mpsc::Receiver<Stop>,
}

async fn live(cluster: Arc<Cluster>, config: Arc<Config>, hosted: Hosted, wanted: Wanted) {
    let Wanted { catching_up, mut wishes, mut proposals, mut partings, mut stopping } = wanted;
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
