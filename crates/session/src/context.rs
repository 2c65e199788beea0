//! What session commands may look at: the node around the session. Shared by all its connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::metrics::Metrics;
use slotcast_base::time::{Clock, Millis};
use slotcast_config::Config;
use slotcast_config::setting::Durability;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::journal::queue::Journal;
use slotcast_net::bus::roster::Roster;
use slotcast_raft::group::Group;
use slotcast_topology::PortKind;
use slotcast_topology::gathering::Gathering;
use slotcast_topology::health::import::Imports;
use slotcast_topology::view::View;
use slotcast_tracking::ring::Ring;
use slotcast_tracking::rings::Rings;
use slotcast_tracking::table::Table;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::pubsub::registry::Registry;
use crate::sampling::Samples;
use crate::sampling::large::{Keyspaces, Survey};
use crate::shared::clients::{Client, Clients};
use crate::shared::imports::ImportWatch;
use crate::shared::listings::Listings;
use crate::shared::outage::Observations;
use crate::shared::proposed::{Proposed, Takeover};
use crate::shared::saves::Saves;
use crate::users::Users;

/// The node around a session.
pub struct Context {
    /// This node.
    pub me: NodeId,
    /// Where time comes from.
    pub clock: Clock,
    /// When the node started.
    pub started: Millis,
    /// Drawn at start (INFO's run_id).
    pub run_id: NodeId,
    /// The configuration, with what CONFIG SET changes.
    pub config: Arc<Config>,
    /// Who may log in, and what each may do.
    pub users: Arc<Users>,
    /// The connections.
    pub clients: Clients,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// Busy slots, and busy and large keys.
    pub samples: Samples,
    /// Who subscribes to what.
    pub subscribers: Arc<Registry>,
    /// The keys that caching clients may hold.
    pub tracked: Arc<Table>,
    /// Saving at clients' request.
    pub saves: Saves,
    /// Rewrites of a single node's append-only log.
    pub rewrites: Saves,
    /// See [`Context::imports`].
    pub import_watch: ImportWatch,
    /// See [`Context::serving`].
    pub observations: Observations,
    /// The keyspaces of the shards with a copy here; in single-node mode one, of shard 1, with
    /// its databases.
    pub keyspaces: Arc<ArcSwap<BTreeMap<GroupId, Arc<Keyspace>>>>,
    /// This node's members of the same shards' groups; none in single-node mode.
    pub groups: Arc<ArcSwap<BTreeMap<GroupId, Group>>>,
    /// The invalidation logs of the same shards.
    pub rings: Arc<Rings>,
    /// Takes the shards that this node is to become the home of; `None` in single-node mode.
    pub homes: Option<mpsc::Sender<GroupId>>,
    /// What tools say to a node that belongs to no cluster yet.
    pub gathering: Arc<Gathering>,
    /// Takes changes of the topology that clients ask for; `None` in single-node mode.
    pub changes: Option<mpsc::Sender<Proposed>>,
    /// Takes a region that is to go on alone; `None` in single-node mode.
    pub takeovers: Option<mpsc::Sender<Takeover>>,
    /// The connections to and from other nodes.
    pub links: Arc<Roster>,
    /// What clients are shown of the view.
    pub listings: Listings,
    /// The cluster as this node sees it; `None` in single-node mode.
    pub cluster: Option<Arc<ArcSwap<View>>>,
}

impl Context {
    /// A shard's invalidation log: that of the replica here, unless the standalone port has a mirror in its place.
    pub fn log(&self, shard: GroupId, is_standalone: bool) -> Option<Arc<Ring>> {
        let mirrored =
            self.rings.mirrors.all().get(&shard).filter(|_| is_standalone).map(|mirror| mirror.ring.clone());
        mirrored.or_else(|| self.rings.ring(shard).filter(|_| self.keyspaces.load().contains_key(&shard)))
    }

    /// When a quorum last stood behind one of a shard's logs. To be asked before the log is read.
    pub fn confirmed_at(&self, shard: GroupId, log: &Arc<Ring>) -> Option<Instant> {
        let now = Instant::now();
        if let Some(mirror) =
            self.rings.mirrors.all().get(&shard).filter(|mirror| Arc::ptr_eq(&mirror.ring, log))
        {
            return mirror.as_of(now);
        }
        let as_of = if self.cluster.is_some() { self.groups.load().get(&shard)?.as_of()? } else { now };
        // Another replica may have taken its place meanwhile.
        self.rings.ring(shard).filter(|own| Arc::ptr_eq(own, log)).map(|_| as_of)
    }

    /// The view a request goes by.
    pub fn view(&self) -> Option<Arc<View>> {
        self.cluster.as_ref().map(|cluster| cluster.load_full())
    }

    /// The time by which a database's keys of a slot expire.
    pub fn time_of(&self, database: u32, slot: u16) -> Millis {
        let of_log =
            |view: Arc<View>| self.groups.load().get(&view.topology.owner(database, slot)?)?.clock()?.now();
        self.view().and_then(of_log).map_or_else(|| self.clock.machine(), |time| time.millis())
    }

    /// The open and broken imports into the replicas here. One without a batch is timed from the first call that finds it.
    pub fn imports(&self) -> Imports {
        let (keyspaces, groups) = (self.keyspaces.load(), self.groups.load());
        let active = keyspaces.iter().filter(|(_, keyspace)| keyspace.import.is_active());
        let shards = active.map(|(shard, keyspace)| {
            let time = groups.get(shard).and_then(|group| group.clock()?.now());
            (
                *shard,
                keyspace.import.status(),
                time.map_or_else(|| self.clock.machine(), |time| time.millis()),
            )
        });
        self.import_watch.look(shards, self.clock.now())
    }

    /// Whether there is any.
    pub fn is_importing(&self) -> bool {
        self.keyspaces.load().values().any(|keyspace| keyspace.import.is_active())
    }

    /// Whether clients at this port are told that there is a cluster.
    pub fn shows_cluster(&self, port: PortKind) -> bool {
        self.cluster.is_some() && !port.standalone
    }

    /// Whether CLIENT PAUSE holds writes back.
    pub fn is_paused(&self) -> bool {
        self.clients.pause.is_on(self.clock.now())
    }

    /// The connections to list and count: those at one kind of port, or all. Those that only have yet to notice that they are
    /// killed, or that their user is deleted, are left out.
    pub fn connections(&self, port: Option<PortKind>) -> Vec<Arc<Client>> {
        let mut clients = self.clients.list();
        clients.retain(|client| {
            let profile = client.profile.lock();
            // A name that is no UTF-8 cannot be looked up by what is shown of it.
            let has_user = profile.user.contains(char::REPLACEMENT_CHARACTER)
                || self.users.exists(profile.user.as_bytes());
            let is_shown_at = |port: PortKind| {
                port.replica == profile.port.replica && (profile.port.sentinel || !port.sentinel)
            };
            has_user && !client.is_killed() && port.is_none_or(is_shown_at)
        });
        clients
    }

    /// Bytes of all keyspaces together.
    pub fn used_memory(&self) -> u64 {
        let keyspaces = self.keyspaces.load();
        let databases = keyspaces.values().flat_map(|keyspace| keyspace.databases());
        databases.map(|keyspace| keyspace.usage().bytes.max(0) as u64).sum()
    }

    /// All databases of the shards that this node leads.
    pub fn led_keyspaces(&self) -> Keyspaces {
        let mut led = Keyspaces::new();
        for (shard, first) in self.keyspaces.load().iter().filter(|(shard, _)| self.leads(**shard)) {
            led.extend(first.databases().map(|keyspace| ((*shard, keyspace.number), keyspace.clone())));
        }
        led
    }

    /// The largest keys that have been found in them.
    pub fn large_keys(&self) -> Survey {
        self.samples.large.survey(&self.led_keyspaces(), |database, slot| self.time_of(database, slot))
    }

    /// A single node's append-only log, if `appendonly` asks for one.
    pub fn journal(&self) -> Option<Arc<Journal>> {
        let keyspaces = self.config.live().appendonly.then(|| self.keyspaces.load())?;
        keyspaces.values().next().map(|first| first.journal.clone())
    }

    /// Whether `stop-writes-on-bgsave-error` is in force. A cluster's writes do not depend on saves.
    #[inline]
    pub fn refuses_writes(&self) -> bool {
        if !self.saves.is_failing() || self.cluster.is_some() {
            return false;
        }
        let live = self.config.live();
        live.stop_writes_on_bgsave_error && !live.save.is_empty()
    }

    /// Why this node keeps no keys on disk; `None`: it does.
    pub fn keeps_nothing(&self) -> Option<&'static str> {
        let is_memory = self.cluster.is_some() && self.config.startup.durability == Durability::Memory;
        is_memory.then_some("durability is memory, this node keeps no keys on disk")
    }

    /// Whether the node serves this shard as its leader (always, in single-node mode).
    pub fn leads(&self, shard: GroupId) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.load().serves(shard))
    }
}
