//! One node: what it is made of, and the order in which that starts. The [program] and the simulation both call [`Node::start`].
//!
//! Connections, Raft and apply run on the [event loop](slotcast_event_loop). The calling thread keeps the house.

mod absence;
pub mod cluster_task;
mod comparison;
mod descriptors;
mod dump;
pub mod environment;
mod errand_calls;
mod first_keys;
mod forwarding;
mod health;
pub mod hosted;
mod housekeeping;
mod hung_stop;
mod journal;
mod leftovers;
mod listening;
mod memory;
mod migration;
mod mirroring;
mod opinions;
pub mod program;
mod relay;
pub mod salvage;
mod saving;
mod sentinel_master;
mod serving_watch;
mod settings;
pub mod signals;
mod single;
mod stall_watch;
mod stopping;
mod supervision;
mod system;
mod unknown_shards;
mod vouching;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::id::NodeId;
use slotcast_base::metrics::Metrics;
use slotcast_base::platform;
use slotcast_cluster::Cluster;
use slotcast_config::Config;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{spawn, spawn_boxed};
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::workers::Workers;
use slotcast_session::context::Context;
use slotcast_session::renames;
use slotcast_session::shared::clients::Clients;
use slotcast_session::shared::saves::Saves;
use slotcast_session::table::vocabulary;
use slotcast_session::users::Users;
use slotcast_session::users::file::configured;
use slotcast_tracking::rings::Rings;
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use crate::log;
use crate::node::cluster_task::ClusterTask;
use crate::node::environment::Environment;
use crate::node::hosted::{Hosted, Observers};
use crate::node::listening::Ports;
use crate::node::memory::{hot_keys, reclaimer};
use crate::node::signals::Signals;
use crate::node::supervision::PidFile;
use crate::server::admin::all_nodes::AllNodes;
use crate::server::admin::backup::relay::BackupRelay;
use crate::server::admin::caches::Census;
use crate::server::admin::examining::Examiner;
use crate::server::admin::health::readings::Readings;
use crate::server::admin::refusals::Refusals;
use crate::server::connection::handshakes::Handshakes;
use crate::server::connection::unix::SocketFile;
use crate::server::console::Console;
use crate::server::push::invalidation::Invalidation;
use crate::server::push::notifications::Notifications;
use crate::server::push::observed::Observed;
use crate::server::push::publisher::{Publisher, Traffic};
use crate::server::push::redirects::Redirects;
use crate::server::two_phase::recovery;
use crate::server::{SINGLE, Server};

/// Between two looks at the files of certificates.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(5);

/// A node that runs. Its tasks end with their runtime.
pub struct Node {
    /// What its connections share.
    pub server: Arc<Server>,
    /// `None` in single-node mode.
    pub cluster: Option<ClusterTask>,
    _pid_file: Option<PidFile>,
    _socket_file: Option<SocketFile>,
}

impl Node {
    /// Starts a node, whose shards and groups draw from `seed`. `signals` can end the loading of a single node's keys. An error is
    /// in words for the operator.
    pub async fn start(
        config: Arc<Config>,
        environment: &dyn Environment,
        seed: u64,
        signals: &mut Signals,
    ) -> Result<Node, String> {
        renames::check(&config.startup.renames)?;
        let users = Users::new(&config, vocabulary(), configured(&config, vocabulary())?);
        let certificates = load_certificates(&config)?;
        let (ports, _socket_file) = Ports::open(&config.startup, environment)?;
        let _pid_file = PidFile::write(&config.startup);
        let (rooms, traffic) = Rooms::new(config.clone(), first_metrics());
        let mut rng = StdRng::seed_from_u64(seed);
        let mut hosted = Hosted::new(&config, rooms.observers(), environment.clock(), rng.random());
        let mut saved = 0;
        let task = match traffic {
            Some(traffic) => {
                hosted.workers = environment.shard_workers();
                let task =
                    ClusterTask::start(&config, environment, &hosted, certificates.clone(), rng.random())
                        .await?;
                leftovers::name(&config, &[]);
                rooms.notifications.follow(task.cluster.view());
                relay::start(
                    traffic,
                    rooms.publisher.clone(),
                    &task.cluster,
                    rooms.metrics.clone(),
                    hosted.clock,
                );
                Some(task)
            }
            None => {
                hosted.open(SINGLE);
                single::prepare(&config)?;
                saved = single::begin(&config, &hosted.keyspaces, signals).await?;
                None
            }
        };
        let cluster = task.as_ref().map(|task| &*task.cluster);
        let context = Arc::new(rooms.context(users, &hosted, task.as_ref()));
        let workers = environment.blocking_workers();
        let server = Arc::new(rooms.server(context, &hosted, cluster, certificates, workers));
        server.follow_memory_settings();
        match &task {
            Some(task) => attach(&server, &hosted, task),
            None => keep_alone(&server, saved),
        }
        keep_house(&server, &hosted, cluster);
        environment.start_threads(&server, cluster.map(Cluster::inspector))?;
        log::flush();
        // Last: a request may be waiting already, and it may be a CONFIG SET.
        ports.serve(&server);
        info!(port = config.startup.port, tls_port = config.startup.tls_port, "ready to accept connections");
        Ok(Node { server, cluster: task, _pid_file, _socket_file })
    }
}

/// Counters that know how much memory the process takes without keys.
fn first_metrics() -> Arc<Metrics> {
    let metrics = Arc::new(Metrics::default());
    metrics.startup_memory.store(platform::vitals().anonymous().unwrap_or(0), Relaxed);
    metrics
}

/// Starts the tasks that every node has.
fn keep_house(server: &Arc<Server>, hosted: &Hosted, cluster: Option<&Cluster>) {
    let bus = cluster.map(|cluster| cluster.bus().clone());
    let behind = Arc::new(Notify::new());
    spawn_boxed(reclaimer::reclaim(server.clone(), bus, hosted.workers.clone(), behind.clone()));
    if cluster.is_none() {
        // Each thread that may set deadlines may have to help with expiry too.
        for _ in 0..server.context.config.startup.threads() {
            spawn(Class::Client, reclaimer::help_to_expire(server.clone(), behind.clone()));
        }
    }
    spawn_boxed(health::progress::watch(server.clone(), cluster.and_then(Cluster::wal)));
    let rings = server.context.rings.clone();
    spawn(Class::Client, async move { rings.wake_many().await });
    spawn_boxed(housekeeping::keep(server.clone()));
    spawn_boxed(server.console.keep());
    spawn_boxed(saving::save_when_asked(server.clone()));
}

/// Starts the tasks that write a single node's files, which have the first `saved` changes already.
fn keep_alone(server: &Arc<Server>, saved: u64) {
    server.context.saves.cover(saved);
    spawn_boxed(single::save_when_due(server.clone()));
    journal::upkeep::start(server);
}

/// This node's certificate, if anybody speaks TLS with it; looked at again when its files or CONFIG SET change it.
fn load_certificates(config: &Config) -> Result<Option<Arc<Certificates>>, String> {
    if !config.startup.uses_tls() {
        return Ok(None);
    }
    let loaded = Arc::new(Certificates::load(&config.live().tls, config.startup.tls_cluster)?);
    let changed = loaded.clone();
    config.guard("tls-", move |live| {
        changed.change(&live.tls).map_err(|why| {
            warn!("CONFIG SET changes nothing about TLS: {why}");
            "Unable to update TLS configuration. Check server logs.".to_owned()
        })
    });
    let watched = loaded.clone();
    spawn_boxed(async move {
        loop {
            tokio::time::sleep(CERTIFICATE_INTERVAL).await;
            let certificates = watched.clone();
            // A network's disk may take its time.
            let _ = tokio::task::spawn_blocking(move || certificates.look()).await;
        }
    });
    Ok(Some(loaded))
}

/// Ties the server to its cluster: users, settings, forwarded requests and outages.
fn attach(server: &Arc<Server>, hosted: &Hosted, task: &ClusterTask) {
    let cluster = &task.cluster;
    let bus = cluster.bus();
    server.context.users.replicate(bus.me(), task.changes.clone());
    server.budget.disk.get_or_init(|| cluster.inspector().disk_budget());
    server.budget.reservations.get_or_init(|| cluster.inspector().reservations());
    settings::start(server, bus);
    forwarding::serve(server, bus);
    mirroring::serve(server, bus);
    opinions::serve(server, bus);
    spawn(Class::Control, absence::watch(server.clone(), bus.clone()).map(drop));
    spawn_boxed(sentinel_master::keep(server.clone(), bus.clone(), cluster.inspector()));
    spawn(Class::Client, mirroring::keep(server.clone(), bus.clone()));
    spawn_boxed(unknown_shards::watch(server.clone(), cluster.clone()));
    spawn_boxed(serving_watch::watch(server.context.clone(), cluster.clone()));
    spawn(Class::Control, forwarding::send(server.clone(), hosted.clone(), bus.clone()));
    let inquiry = recovery::inquiry(server, cluster);
    spawn(Class::Control, recovery::keep(server.clone(), inquiry, hosted.settling.clone()));
    spawn_boxed(hot_keys::share(server.clone(), bus.clone()));
    spawn_boxed(follow_users(server.context.clone(), cluster.changed(), task.caught_up.clone()));
}

/// Lets the users be those of the metadata group, for ever. Connections look whether theirs is concerned.
async fn follow_users(
    context: Arc<Context>,
    mut changes: watch::Receiver<u64>,
    mut caught_up: watch::Receiver<Option<u64>>,
) {
    loop {
        // Seen first, then read: whatever changes from here on is noticed.
        changes.borrow_and_update();
        let revision = *caught_up.borrow_and_update();
        let Some(topology) = context.view().map(|view| view.topology.clone()) else { return };
        let is_behind = topology.nodes.is_empty()
            || revision.is_none_or(|revision| topology.accounts.revision < revision);
        if context.users.adopt(&topology.accounts, is_behind) {
            context.clients.wake_all();
        }
        let changed = tokio::select! {
            changed = changes.changed() => changed,
            changed = caught_up.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// What is there before the connections are.
struct Rooms {
    config: Arc<Config>,
    metrics: Arc<Metrics>,
    invalidation: Arc<Invalidation>,
    publisher: Arc<Publisher>,
    notifications: Arc<Notifications>,
    rings: Arc<Rings>,
}

impl Rooms {
    /// Empty ones; and in a cluster the messages that have to be carried between nodes.
    fn new(config: Arc<Config>, metrics: Arc<Metrics>) -> (Rooms, Option<Traffic>) {
        let (publisher, traffic) =
            Publisher::new(config.clone(), metrics.clone(), config.startup.cluster_enabled);
        let publisher = Arc::new(publisher);
        let invalidation = Arc::new(Invalidation::new(config.clone()));
        invalidation.follow_limit();
        let notifications = Arc::new(Notifications::new(&config, publisher.clone()));
        (Rooms { config, metrics, invalidation, publisher, notifications, rings: Arc::default() }, traffic)
    }

    /// Who hears what each copy of a shard tells.
    fn observers(&self) -> Observers {
        let (config, metrics, rings) = (self.config.clone(), self.metrics.clone(), self.rings.clone());
        let (invalidation, notifications) = (self.invalidation.clone(), self.notifications.clone());
        let observed = move |shard| {
            let (config, metrics, rings) = (config.clone(), metrics.clone(), rings.clone());
            Observed::new(config, metrics, invalidation.clone(), notifications.clone(), rings, shard)
        };
        Arc::new(move |shard| Arc::new(observed(shard)))
    }

    /// What session commands look at.
    fn context(&self, users: Arc<Users>, hosted: &Hosted, task: Option<&ClusterTask>) -> Context {
        let cluster = task.map(|task| &*task.cluster);
        let me = cluster.map_or_else(|| NodeId::random(&mut rand::rng()), |cluster| cluster.bus().me());
        let clock = hosted.clock;
        Context {
            me,
            clock,
            started: clock.now(),
            samples: Default::default(),
            run_id: NodeId::random(&mut rand::rng()),
            config: self.config.clone(),
            users,
            clients: if self.config.startup.serves_standalone() {
                Clients::numbered_by(me)
            } else {
                Clients::default()
            },
            metrics: self.metrics.clone(),
            subscribers: self.publisher.subscribers().clone(),
            tracked: self.invalidation.table().clone(),
            saves: Saves::new(clock.now()),
            rewrites: Saves::new(clock.now()),
            import_watch: Default::default(),
            listings: Default::default(),
            observations: Default::default(),
            keyspaces: hosted.keyspaces.clone(),
            groups: hosted.groups.clone(),
            rings: self.rings.clone(),
            homes: task.map(|task| task.homes.clone()),
            gathering: cluster.map(Cluster::gathering).unwrap_or_default(),
            changes: task.map(|task| task.changes.clone()),
            takeovers: task.map(|task| task.takeovers.clone()),
            links: cluster.map(|cluster| cluster.bus().roster().clone()).unwrap_or_default(),
            cluster: cluster.map(Cluster::view),
        }
    }

    /// What the connections share.
    fn server(
        self,
        context: Arc<Context>,
        hosted: &Hosted,
        cluster: Option<&Cluster>,
        certificates: Option<Arc<Certificates>>,
        workers: Workers,
    ) -> Server {
        let bus = || cluster.map(|cluster| cluster.bus().clone());
        let journal = single::first(&hosted.keyspaces).ok().map(|first| first.journal.clone());
        let readings = Arc::new(Readings { certificates: certificates.clone(), ..Readings::default() });
        let refusals = Refusals { shards: hosted.shards.clone(), scripts: Arc::default() };
        let pushers = (self.publisher.clone(), self.invalidation.clone());
        Server {
            scripts: refusals.scripts.clone(),
            examiner: cluster
                .map(|cluster| Examiner::begin(context.clone(), cluster, refusals, readings.clone())),
            all_nodes: bus().map(|bus| AllNodes::begin(context.clone(), bus)),
            backups: bus().map(|bus| BackupRelay::begin(context.clone(), hosted.shards.clone(), bus)),
            redirects: bus().map(|bus| Redirects::begin(context.clone(), pushers, bus)),
            census: Census::begin(context.clone(), bus()),
            console: Console::begin(context.clone(), bus()),
            context,
            shards: hosted.shards.clone(),
            journal: journal.unwrap_or_default(),
            stand_ins: Default::default(),
            forwarded_scripts: Default::default(),
            forwarded_watches: Default::default(),
            replica_scripts: Default::default(),
            scratch: Default::default(),
            invalidation: self.invalidation,
            publisher: self.publisher,
            monitors: Default::default(),
            routes: cluster.map(Cluster::changed),
            handshakes: certificates.map(Handshakes::new),
            readings,
            has_filled: Default::default(),
            drain: Default::default(),
            latecomers: Default::default(),
            fence: Default::default(),
            budget: hosted.budget.clone(),
            workers,
            readers: Arc::default(),
            shutdown: Notify::new(),
        }
    }
}
