//! A node's life in its cluster: enters it, holds its copies of shards, tells the rest of the node what to route by.
//!
//! All of it runs on one thread, the one that calls [`Cluster::start`]. What the shards' groups replicate into is
//! the caller's: a factory makes a machine for each copy this node comes to hold. Deliberately unknown here: keys,
//! requests, clients' connections.
//!
//! A part of the slotcast server, without a stable API.

mod announcing;
mod arranging;
mod bulletins;
pub mod directory;
mod disk_watch;
pub mod draining;
mod finding;
mod founders;
pub mod inquiry;
mod leaving;
pub mod meta;
mod observer;
pub mod options;
pub mod shards;
pub mod standing;
mod stopping;
mod storage;
mod summoning;
mod tasks;
mod upkeep;
mod view_publisher;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::time::Millis;
use slotcast_net::bus::Bus;
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::wal::flush::Condition;
use slotcast_raft::wal::log::Wal;
use slotcast_topology::Topology;
use slotcast_topology::bulletin::Offer;
use slotcast_topology::change::Change;
use slotcast_topology::gathering::Gathering;
use slotcast_topology::view::{Past, View};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::finding::Finder;
use crate::meta::alone::go_alone;
use crate::meta::identity::{LOG_BYTES, NodeIdentity, Site};
use crate::meta::joining::{Founding, Resolve, enter};
use crate::meta::location::Location;
use crate::meta::message::{ClusterId, Phase};
use crate::meta::proposer::{propose, reach_leader};
use crate::meta::revival::revive;
use crate::meta::service;
use crate::options::{ClusterOptions, SeedAddress};
use crate::shards::{Factory, OpenShards, Shards};
use crate::standing::Inspector;
use crate::storage::Former;
use crate::tasks::Tasks;
use crate::view_publisher::ViewPublisher;

/// Handing over all leaderships takes a few milliseconds; a voter that does not take one by then never will.
const HAND_OVER: Duration = Duration::from_secs(1);

/// A node's part in its cluster. Dropping it ends its tasks, as a crash would; [`Cluster::stop`] does it in order.
pub struct Cluster {
    identity: Arc<NodeIdentity>,
    groups: Groups,
    view_publisher: Arc<ViewPublisher>,
    opened: watch::Receiver<OpenShards>,
    tasks: Mutex<Tasks>,
}

impl Cluster {
    /// Starts the bus and enters the cluster, which may take for ever (the log says what it waits for); the view is
    /// empty until then.
    pub fn start(options: ClusterOptions, factory: Factory) -> BoxFuture<'static, io::Result<Cluster>> {
        // Boxed, so that the tasks it spawns are compiled once, here, and not again in every crate that awaits this.
        Box::pin(Cluster::enter(options, factory))
    }

    async fn enter(options: ClusterOptions, factory: Factory) -> io::Result<Cluster> {
        let (bus, location) = listen(&options).await?;
        let site = Site {
            me: options.me,
            region: options.region.clone(),
            timing: options.timing,
            log_bytes: options.log_bytes.min(LOG_BYTES),
            snapshots: options.durable.as_ref().map(|durable| durable.snapshots.clone()),
            replace_after: options.replace_after,
        };
        let (groups, former) = storage::open_groups(&bus, options.durable.as_ref())?;
        let (publisher, topology) = watch::channel(Arc::default());
        let rng = StdRng::seed_from_u64(options.seed);
        let over = matches!(former, Former::Remains);
        let (memory, summons) = match former {
            Former::Life(memory) => (Some(memory), BTreeSet::new()),
            Former::Summons(members) => (None, members),
            Former::Nothing | Former::Remains => (None, BTreeSet::new()),
        };
        let past = if memory.is_some() { Past::of_returning_node(Instant::now()) } else { Past::default() };
        memory.iter().for_each(|memory| location.recall(memory.node.bus.ip()));
        let identity =
            Arc::new(NodeIdentity::new(site, location, bus.clone(), groups.clone(), publisher, rng, memory));
        identity.summon(summons);
        if over {
            identity.forget(false).await;
        }
        let view_publisher = Arc::new(ViewPublisher::new(bus.clone(), topology, identity.waits(), past));
        service::serve(&identity, view_publisher.view());
        bulletins::serve(&bus, &view_publisher);
        let (open, opened) = watch::channel(OpenShards::default());
        let shards = Shards {
            identity: identity.clone(),
            groups: groups.clone(),
            view_publisher: view_publisher.clone(),
            factory,
            log_bytes: options.log_bytes,
            opened: open,
            open: BTreeMap::new(),
            halted: BTreeMap::new(),
            stopped: BTreeMap::new(),
            swept: 0,
            cleared: 0,
            uncleared: BTreeSet::new(),
            cluster: ClusterId(0),
            bequeathed: BTreeSet::new(),
        };
        let mut tasks = Tasks::default();
        let follower = view_publisher.clone();
        tasks.spawn(async move { follower.follow().await });
        tasks.spawn(bulletins::listen(bus, view_publisher.clone()));
        if let Some(wal) = groups.wal() {
            tasks.spawn(disk_watch::watch_own(wal, groups.clone(), identity.clone()));
        }
        tasks.spawn(disk_watch::watch_others(identity.clone()));
        let founding = founding(&options, identity.location.clone());
        tasks.spawn(Finder::new(identity.clone(), groups.clone(), founding.clone()).run());
        tasks.spawn(finding::beckon(identity.clone(), view_publisher.clone()));
        tasks.spawn(groups.clone().keep_witnesses());
        if let Some(durable) = &options.durable {
            tasks.spawn(groups.clone().keep_disk_budget(durable.snapshots.clone()));
        }
        tasks.spawn(summoning::summon(identity.clone()));
        tasks.spawn(live(identity.clone(), founding, shards));
        if let Some(clock) = options.auto_recovery {
            tasks.spawn(meta::auto_recovery::watch(identity.clone(), clock));
        }
        tasks.spawn(announcing::follow(identity.clone(), options.announced));
        Ok(Cluster { identity, groups, view_publisher, opened, tasks: Mutex::new(tasks) })
    }

    /// What to route by. Load it anew for each request.
    pub fn view(&self) -> Arc<ArcSwap<View>> {
        self.view_publisher.view()
    }

    /// A counter that changes after each new view.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.view_publisher.changes()
    }

    /// This node's members of the shards' groups: to propose to, and to check leases of.
    pub fn opened(&self) -> watch::Receiver<OpenShards> {
        self.opened.clone()
    }

    /// This node's end of the bus.
    pub fn bus(&self) -> &Bus {
        &self.identity.bus
    }

    /// What tools say to this node while it belongs to no cluster.
    pub fn gathering(&self) -> Arc<Gathering> {
        self.identity.gathering.clone()
    }

    /// How the log's disk is; none: nothing is kept there.
    pub fn disk(&self) -> Option<watch::Receiver<Condition>> {
        self.groups.wal().map(|wal| wal.condition())
    }

    /// The write-ahead log, if there is one.
    pub fn wal(&self) -> Option<Wal> {
        self.groups.wal()
    }

    /// What looks at this node's part for CLUSTER HEALTH.
    pub fn inspector(&self) -> Inspector {
        Inspector(self.identity.clone())
    }

    /// The metadata group's state.
    pub fn topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.identity.topology()
    }

    /// All Raft members on this node, the metadata group's among them.
    pub fn groups(&self) -> Vec<Group> {
        self.groups.all()
    }

    /// How far this node has come.
    pub fn phase(&self) -> Phase {
        self.identity.hello().phase
    }

    /// What it waits for before it belongs to a cluster, in words for the operator; `None`: nothing any more.
    pub fn waits(&self) -> watch::Receiver<Option<String>> {
        self.identity.waits()
    }

    /// Makes this node the home of a shard; its leadership follows when this node is fit for it.
    pub async fn become_home(&self, shard: GroupId) {
        match propose(&self.identity, &Change::Home { shard, id: self.identity.site.me }).await {
            Ok(()) => tracing::info!("{shard}: this node is its home from now on, as CLUSTER FAILOVER asked"),
            Err(why) => tracing::warn!("{shard}: this node does not become its home: {why}"),
        }
    }

    /// Brings a change into the metadata group's log. It may have been overtaken there.
    pub async fn propose(&self, change: &Change) -> Result<(), String> {
        propose(&self.identity, change).await
    }

    /// Makes sure that the metadata group's leader answers now.
    pub async fn reach_metadata_leader(&self) -> Result<(), String> {
        reach_leader(&self.identity).await
    }

    /// Has this node's region go on without all others, as home is gone; or, at home, the cluster or its shards with the
    /// copies that are left. What may be missing, in sentences; `Err`: why nothing has happened.
    pub async fn go_alone(&self, region: &str, now: Millis) -> Result<Vec<String>, String> {
        match revive(&self.identity, region).await? {
            revived if revived.is_empty() => go_alone(&self.identity, region, now).await,
            revived => Ok(revived),
        }
    }

    /// Tells the other nodes what this one's clients get, and whom it has missed.
    pub fn offer(&self, offer: Offer, missed: BTreeSet<NodeId>) {
        self.view_publisher.offer(offer, missed);
    }

    /// Has those try again who wait for other routes: something else has changed that they were refused for.
    pub fn reroute(&self) {
        self.view_publisher.renew();
    }

    /// Hands all leaderships to other nodes, in a second at most. Requests are still served and redirected; the
    /// node can then be stopped without a failover.
    pub async fn hand_over(&self) {
        leaving::hand_over(&self.groups.all(), &self.identity, HAND_OVER).await;
    }

    /// Waits, until a moment at most, until the other nodes' copies have all that is needed to go on without this node.
    pub async fn wait_until_spared(&self, until: Instant) {
        leaving::wait_until_spared(&self.groups.all(), &self.identity, until).await;
    }

    /// Leaves in order: hands leaderships over, stops all members, closes the bus.
    pub async fn stop(&self) {
        self.hand_over().await;
        *self.tasks.lock() = Tasks::default();
        let members = self.groups.all();
        // A shard with one replica has had no handover that would wait for them.
        let _redeemed = futures::future::join_all(members.iter().map(Group::redeem_pledges)).await;
        futures::future::join_all(members.iter().map(Group::shutdown)).await;
        self.identity.bus.shutdown();
        if let Err(error) = self.groups.stop().await {
            tracing::error!("not all this node has written is on the disk: {error}");
        }
    }
}

/// Starts the bus at all its addresses.
async fn listen(options: &ClusterOptions) -> io::Result<(Bus, Arc<Location>)> {
    let Some((first, further)) = options.listen.split_first() else {
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "this machine has no address of bind"));
    };
    let bus = Bus::start(options.me, options.secret.clone(), *first, options.transport.clone()).await?;
    let mut listening = vec![bus.local_addr()];
    for addr in further {
        match bus.listen_also(*addr).await {
            Ok(()) => listening.push(*addr),
            // Not fatal: a proxy in front of the bus may have the port there.
            Err(error) => tracing::warn!(%addr, %error, "not listening for other nodes there"),
        }
    }
    let location = Arc::new(Location::new(listening, options.announced.borrow().clone()));
    let learner = location.clone();
    bus.on_contact(Box::new(move |contact| learner.note(contact)));
    Ok((bus, location))
}

/// Life after life: into the cluster, then with it until it goes on without this one.
async fn live(identity: Arc<NodeIdentity>, founding: Founding, mut shards: Shards) {
    loop {
        let cluster = enter(&identity, &founding).await;
        tracing::info!("this node ({}) belongs to cluster {cluster}", identity.site.me.short());
        let life = identity.life().borrow().clone();
        if life.resumed.is_some() {
            identity.is_loading.store(true, Relaxed);
            futures::future::join(summoning::listen(&identity, &life), identity.inquire(cluster)).await;
        }
        shards.cluster = cluster;
        let why = shards.follow(&life).await;
        identity.is_loading.store(false, Relaxed);
        identity.stopped.lock().clear();
        identity.damaged.lock().clear();
        identity.panics.lock().clear();
        if identity.life().borrow().resumed.is_some() && identity.runs(life.incarnation).is_none() {
            continue; // It has gone over into another cluster, with what it has.
        }
        if !shards.groups.has_disk_failed() {
            tracing::error!("this node begins anew, empty: {why}");
        }
        let has_failed = life.group.is_some_and(|group| group.state().borrow().failed.is_some());
        identity.end(life.incarnation, has_failed).await;
    }
}

fn founding(options: &ClusterOptions, location: Arc<Location>) -> Founding {
    let seeds = options.seeds.clone();
    let names = seeds.iter().map(SeedAddress::to_string).collect();
    let resolve: Resolve = Arc::new(move |at| {
        let (seed, v4) = (seeds.get(at).cloned(), location.bus().is_ipv4());
        Box::pin(async move {
            let seed = seed.ok_or(io::ErrorKind::NotFound)?;
            seed.resolve(v4).await
        })
    });
    Founding { seeds: names, resolve, shards: options.shards, copies: options.copies }
}
