//! One node: what the process is made of, started in order and stopped in order.
//!
//! Connections, Raft and apply run on the [event loop](slotcast_event_loop). The calling thread keeps the house.

mod absence;
mod cluster_task;
pub mod comparison;
mod descriptors;
mod dump;
mod errand_calls;
mod first_keys;
pub mod forwarding;
mod health;
pub mod hosted;
pub mod housekeeping;
mod hung_stop;
mod journal;
mod leftovers;
mod listening;
pub mod memory;
pub mod migration;
mod mirroring;
mod opinions;
mod outage_watch;
mod relay;
pub mod salvage;
mod saving;
mod sentinel_master;
mod settings;
mod signals;
mod single;
pub mod stall_watch;
mod stopping;
mod supervision;
mod vouching;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use slotcast_base::id::NodeId;
use slotcast_base::metrics::Metrics;
use slotcast_base::time::Clock;
use slotcast_config::Config;
use slotcast_event_loop::blocking_pool::reserve_threads;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{EventLoop, Options, spawn, spawn_boxed};
use slotcast_lua::STACK;
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::workers::Workers;
use slotcast_session::context::Context;
use slotcast_session::info::vitals::Vitals;
use slotcast_session::renames;
use slotcast_session::shared::clients::Clients;
use slotcast_session::shared::saves::Saves;
use slotcast_session::table::vocabulary;
use slotcast_session::users::Users;
use slotcast_session::users::file::configured;
use slotcast_tracking::rings::Rings;
use tokio::sync::{Notify, watch};
use tracing::{error, info, warn};

use crate::log;
use crate::node::cluster_task::ClusterTask;
use crate::node::hosted::{Hosted, Observers};
use crate::node::hung_stop::{ExitGuard, PATIENCE};
use crate::node::listening::{await_names, listen, listen_for_clients};
use crate::node::memory::{defrag, hot_keys, reclaimer};
use crate::node::signals::Signals;
use crate::node::supervision::{PidFile, tell_ready, tell_stopping};
use crate::server::admin::all_nodes::AllNodes;
use crate::server::admin::backup::relay::BackupRelay;
use crate::server::admin::caches::Census;
use crate::server::admin::examining::Examiner;
use crate::server::admin::health::readings::Readings;
use crate::server::admin::refusals::Refusals;
use crate::server::admin::scraping;
use crate::server::connection::handshakes::Handshakes;
use crate::server::connection::{listener, unix};
use crate::server::console::Console;
use crate::server::push::invalidation::Invalidation;
use crate::server::push::notifications::Notifications;
use crate::server::push::observed::Observed;
use crate::server::push::publisher::{Publisher, Traffic};
use crate::server::push::redirects::Redirects;
use crate::server::{SINGLE, Server};

/// Between two looks at the files of certificates.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the exit waits for background work, which may be reading from a hung disk.
const LAST_WORK: Duration = Duration::from_secs(1);

/// Runs a node until a signal or SHUTDOWN. An error is a failure to start, in words for the operator.
pub fn run(mut config: Config) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    let reserve =
        reserve_threads(runtime.handle()).map_err(|error| format!("cannot start a thread: {error}"))?;
    let result = runtime.block_on(async {
        let mut signals = Signals::watch()?;
        tokio::select! {
            biased;
            named = await_names(&mut config.startup) => named?,
            _ = signals.any() => return Ok(()),
        }
        Node::start(Arc::new(config), signals).await
    });
    reserve.release();
    runtime.shutdown_timeout(LAST_WORK);
    result
}

/// What the start would refuse of users and commands. A missing `aclfile` and unusable TLS files only get a warning,
/// because the node's machine may have the right ones.
pub fn check(config: &Config) -> Result<(), String> {
    renames::check(&config.startup.renames)?;
    if config.startup.uses_tls()
        && let Err(why) = Certificates::load(&config.live().tls, config.startup.tls_cluster)
    {
        eprintln!("slotcast: warning: a node would not start on this machine as this user: {why}");
    }
    let file = &config.startup.aclfile;
    if file.is_empty() || std::path::Path::new(file).exists() {
        return configured(config, vocabulary()).map(drop);
    }
    eprintln!("slotcast: aclfile {file} is not there, and its users are not checked");
    Ok(())
}

struct Node {
    server: Arc<Server>,
    cluster: Option<ClusterTask>,
}

impl Node {
    async fn start(config: Arc<Config>, mut signals: Signals) -> Result<(), String> {
        descriptors::share_out(&config);
        renames::check(&config.startup.renames)?;
        let users = Users::new(&config, vocabulary(), configured(&config, vocabulary())?);
        let certificates = load_certificates(&config)?;
        let unheard = |error| format!("cannot listen: {error}");
        let event_loop = start_event_loop(&config)?;
        let (listeners, (local, _socket_file)) = {
            let _there = event_loop.reactor().enter();
            (listen_for_clients(&config).map_err(unheard)?, unix::listen(&config.startup)?.unzip())
        };
        let scraped = match config.startup.metrics_port {
            0 => Vec::new(),
            port => listen(&config, port).map_err(unheard)?,
        };
        let _pid_file = PidFile::write(&config.startup);
        let (rooms, traffic) = Rooms::new(config.clone(), first_metrics());
        let hosted = Hosted::new(&config, rooms.observers(), Clock::System, rand::random());
        let mut saved = 0;
        let cluster = match traffic {
            Some(traffic) => {
                let cluster =
                    ClusterTask::start(event_loop.reactor(), &config, &hosted, certificates.clone()).await?;
                leftovers::name(&config, &[]);
                rooms.notifications.follow(cluster.view.clone());
                relay::start(traffic, rooms.publisher.clone(), &cluster, rooms.metrics.clone());
                Some(cluster)
            }
            None => {
                hosted.open(SINGLE);
                single::prepare(&config)?;
                saved = single::begin(&config, &hosted.keyspaces, &mut signals).await?;
                None
            }
        };
        let server = Arc::new(server(users, rooms, &hosted, cluster.as_ref(), certificates));
        server.follow_memory_settings();
        if let Some(cluster) = &cluster {
            attach(&server, &hosted, cluster);
        }
        keep_memory(&server, cluster.as_ref())?;
        check_health(&server, cluster.as_ref())?;
        let rings = server.context.rings.clone();
        spawn(Class::Client, async move { rings.wake_many().await });
        spawn_boxed(housekeeping::keep(server.clone()));
        spawn_boxed(server.console.keep());
        spawn_boxed(saving::save_when_asked(server.clone()));
        if cluster.is_none() {
            server.context.saves.cover(saved);
            spawn_boxed(single::save_when_due(server.clone()));
            journal::upkeep::start(&server);
        }
        log::flush();
        // Last: a request may be waiting already, and it may be a CONFIG SET.
        for (listener, port) in listeners {
            spawn(Class::Client, listener::accept(listener, port, server.clone()));
        }
        if let Some(listener) = local {
            spawn(Class::Client, unix::accept(listener, server.clone()));
        }
        for listener in scraped {
            spawn_boxed(scraping::answer(listener, server.clone()));
        }
        info!(port = config.startup.port, tls_port = config.startup.tls_port, "ready to accept connections");
        tell_ready(&config.startup);
        Node { server, cluster }.until_stopped(signals).await.keep_until_exit();
        info!("bye");
        Ok(())
    }

    /// Stops in order when it is told to. A single node that cannot save its keys goes on, as Redis does.
    async fn until_stopped(&self, mut signals: Signals) -> ExitGuard {
        let context = &self.server.context;
        loop {
            self.stop_request(&mut signals).await;
            self.server.is_stopping.store(true, Relaxed);
            let startup = &context.config.startup;
            match &self.cluster {
                Some(cluster) => {
                    tell_stopping(startup);
                    let handover = context.config.live().shutdown_timeout;
                    let guard = ExitGuard::arm(startup.dir.clone().into(), handover, PATIENCE);
                    let mut stopped = pin!(cluster.stop(self.server.clone()));
                    loop {
                        tokio::select! {
                            () = &mut stopped => break,
                            // A further request may say NOW.
                            () = self.stop_request(&mut signals) => {}
                        }
                    }
                    return guard;
                }
                None => match self.stop_single(&mut signals).await {
                    Ok(guard) => {
                        tell_stopping(startup);
                        return guard;
                    }
                    Err(why) => error!("not stopped, since the keys cannot be saved: {why}"),
                },
            }
            self.server.drain.cancel(&context.clients);
            self.server.is_stopping.store(false, Relaxed);
        }
    }

    async fn stop_request(&self, signals: &mut Signals) {
        let context = &self.server.context;
        tokio::select! {
            stop = signals.any() => context.saves.at_end(stop.options(&context.config)),
            () = self.server.shutdown.notified() => info!("SHUTDOWN: stopping"),
        }
    }

    /// A node that must save serves on until its disk answers, or until another request lets it stop without saving.
    async fn stop_single(&self, signals: &mut Signals) -> Result<ExitGuard, String> {
        let arm = |patience| {
            ExitGuard::arm(self.server.context.config.startup.dir.clone().into(), Duration::ZERO, patience)
        };
        let mut wish = self.server.context.saves.status().at_end;
        let mut able = pin!(single::until_able_to_save(&self.server));
        while single::patience_at_end(&self.server, wish).is_none() {
            tokio::select! {
                () = &mut able => break,
                () = self.stop_request(signals) => {}
            }
            // A plain SIGTERM must not take back a SHUTDOWN SAVE.
            let later = self.server.context.saves.status().at_end;
            wish.save = later.save.or(wish.save);
            wish.force |= later.force;
        }
        let _while_saving = single::patience_at_end(&self.server, wish).map(arm);
        single::end(&self.server, wish).await?;
        Ok(arm(PATIENCE))
    }
}

/// Counters that know how much memory the process takes without keys.
fn first_metrics() -> Arc<Metrics> {
    let (metrics, vitals) = (Arc::new(Metrics::default()), Vitals::read());
    metrics.startup_memory.store(vitals.resident.saturating_sub(vitals.resident_files), Relaxed);
    metrics
}

fn start_event_loop(config: &Arc<Config>) -> Result<EventLoop, String> {
    let (threads, config) = (config.startup.threads(), config.clone());
    let is_always_wide = Box::new(move || config.live().io_threads_always_active);
    let started = EventLoop::start(Options { threads, stack: STACK, is_always_wide });
    started.inspect(EventLoop::install).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Starts the background checks that health reads.
fn check_health(server: &Arc<Server>, cluster: Option<&ClusterTask>) -> Result<(), String> {
    spawn_boxed(health::progress::watch(server.clone(), cluster.and_then(|cluster| cluster.wal.clone())));
    health::files::start(server, cluster.map(|cluster| cluster.inspector.clone()))
}

/// Starts expiry, eviction and defragmentation. On a single node each thread that may set deadlines may have to help with expiry too.
fn keep_memory(server: &Arc<Server>, cluster: Option<&ClusterTask>) -> Result<(), String> {
    slotcast_base::chores::start();
    let (bus, behind) = (cluster.map(|cluster| cluster.bus.clone()), Arc::new(Notify::new()));
    let workers = cluster.map(|cluster| cluster.workers.clone()).unwrap_or_default();
    spawn_boxed(reclaimer::reclaim(server.clone(), bus.clone(), workers, behind.clone()));
    match bus {
        Some(bus) => drop(spawn_boxed(hot_keys::share(server.clone(), bus))),
        None => (0..server.context.config.startup.threads())
            .for_each(|_| spawn(Class::Client, reclaimer::help_to_expire(server.clone(), behind.clone()))),
    }
    defrag::start(server.context.clone())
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
fn attach(server: &Arc<Server>, hosted: &Hosted, cluster: &ClusterTask) {
    server.context.users.replicate(cluster.me, cluster.changes.clone());
    server.budget.disk.get_or_init(|| cluster.inspector.disk_budget());
    server.budget.reservations.get_or_init(|| cluster.inspector.reservations());
    settings::start(server, &cluster.bus);
    forwarding::serve(server, &cluster.bus);
    mirroring::serve(server, &cluster.bus);
    opinions::serve(server, &cluster.bus);
    spawn(Class::Control, absence::watch(server.clone(), cluster.bus.clone()).map(drop));
    spawn_boxed(sentinel_master::keep(server.clone(), cluster.bus.clone(), cluster.inspector.clone()));
    spawn(Class::Client, mirroring::keep(server.clone(), cluster.bus.clone()));
    spawn_boxed(outage_watch::watch(server.context.clone(), cluster.changed.clone(), cluster.disk.clone()));
    spawn(Class::Control, forwarding::send(server.clone(), hosted.clone(), cluster.bus.clone()));
    spawn_boxed(follow_users(server.context.clone(), cluster.changed.clone(), cluster.caught_up.clone()));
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
pub struct Rooms {
    config: Arc<Config>,
    metrics: Arc<Metrics>,
    invalidation: Arc<Invalidation>,
    publisher: Arc<Publisher>,
    notifications: Arc<Notifications>,
    rings: Arc<Rings>,
}

impl Rooms {
    /// Empty ones; and in a cluster the messages that have to be carried between nodes.
    pub fn new(config: Arc<Config>, metrics: Arc<Metrics>) -> (Rooms, Option<Traffic>) {
        let (publisher, traffic) =
            Publisher::new(config.clone(), metrics.clone(), config.startup.cluster_enabled);
        let publisher = Arc::new(publisher);
        let invalidation = Arc::new(Invalidation::new(config.clone()));
        invalidation.follow_limit();
        let notifications = Arc::new(Notifications::new(&config, publisher.clone()));
        (Rooms { config, metrics, invalidation, publisher, notifications, rings: Arc::default() }, traffic)
    }

    /// Who hears what each copy of a shard tells.
    pub fn observers(&self) -> Observers {
        let (config, metrics, rings) = (self.config.clone(), self.metrics.clone(), self.rings.clone());
        let (invalidation, notifications) = (self.invalidation.clone(), self.notifications.clone());
        let observed = move |shard| {
            let (config, metrics, rings) = (config.clone(), metrics.clone(), rings.clone());
            Observed::new(config, metrics, invalidation.clone(), notifications.clone(), rings, shard)
        };
        Arc::new(move |shard| Arc::new(observed(shard)))
    }

    /// What session commands look at, but for a cluster's part.
    pub fn context(&self, me: NodeId, users: Arc<Users>, hosted: &Hosted) -> Context {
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
            lost_majorities: Default::default(),
            keyspaces: hosted.keyspaces.clone(),
            groups: hosted.groups.clone(),
            rings: self.rings.clone(),
            homes: None,
            gathering: Arc::default(),
            changes: None,
            takeovers: None,
            links: Arc::default(),
            cluster: None,
        }
    }

    /// What the connections share, but for TLS and a cluster's part.
    pub fn server(self, context: Arc<Context>, hosted: &Hosted) -> Server {
        let journal = single::first(&hosted.keyspaces).ok().map(|first| first.journal.clone());
        Server {
            census: Census::begin(context.clone(), None),
            console: Console::begin(context.clone(), None),
            context,
            shards: hosted.shards.clone(),
            journal: journal.unwrap_or_default(),
            stand_ins: Default::default(),
            forwarded_scripts: Default::default(),
            replica_scripts: Default::default(),
            invalidation: self.invalidation,
            publisher: self.publisher,
            monitors: Default::default(),
            routes: None,
            handshakes: None,
            examiner: None,
            readings: Arc::default(),
            all_nodes: None,
            backups: None,
            redirects: None,
            is_stopping: Default::default(),
            has_filled: Default::default(),
            drain: Default::default(),
            latecomers: Default::default(),
            fence: Default::default(),
            budget: hosted.budget.clone(),
            scripts: Arc::default(),
            workers: Workers::default(),
            readers: Arc::default(),
            shutdown: Notify::new(),
        }
    }
}

/// The pool of the thread that asks. Its runtime is never shut down, so no script keeps the process from ending.
fn script_workers() -> Workers {
    Workers::new(|work| drop(tokio::task::spawn_blocking(work)))
}

/// What the connections share.
fn server(
    users: Arc<Users>,
    rooms: Rooms,
    hosted: &Hosted,
    cluster: Option<&ClusterTask>,
    certificates: Option<Arc<Certificates>>,
) -> Server {
    let readings = Arc::new(Readings { certificates: certificates.clone(), ..Readings::default() });
    let handshakes = certificates.map(Handshakes::new);
    let Some(cluster) = cluster else {
        let context = rooms.context(NodeId::random(&mut rand::rng()), users, hosted);
        return Server {
            handshakes,
            readings,
            workers: script_workers(),
            ..rooms.server(Arc::new(context), hosted)
        };
    };
    let context = Arc::new(Context {
        homes: Some(cluster.homes.clone()),
        gathering: cluster.gathering.clone(),
        changes: Some(cluster.changes.clone()),
        takeovers: Some(cluster.takeovers.clone()),
        links: cluster.bus.roster().clone(),
        cluster: Some(cluster.view.clone()),
        ..rooms.context(cluster.me, users, hosted)
    });
    let ClusterTask { bus, disk, inspector, changed, .. } = cluster;
    let refusals =
        Refusals { shards: hosted.shards.clone(), scripts: Arc::default(), is_stopping: Arc::default() };
    Server {
        scripts: refusals.scripts.clone(),
        is_stopping: refusals.is_stopping.clone(),
        routes: Some(changed.clone()),
        handshakes,
        examiner: Some(Examiner::begin(
            context.clone(),
            bus.clone(),
            disk.clone(),
            inspector.clone(),
            refusals,
            readings.clone(),
        )),
        readings,
        all_nodes: Some(AllNodes::begin(context.clone(), bus.clone())),
        backups: Some(BackupRelay::begin(context.clone(), hosted.shards.clone(), bus.clone())),
        redirects: Some(Redirects::begin(
            context.clone(),
            (rooms.publisher.clone(), rooms.invalidation.clone()),
            bus.clone(),
        )),
        census: Census::begin(context.clone(), Some(bus.clone())),
        console: Console::begin(context.clone(), Some(bus.clone())),
        workers: script_workers(),
        ..rooms.server(context, hosted)
    }
}
