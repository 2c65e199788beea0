//! What a node is told about its cluster.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::NodeId;
use slotcast_base::time::{Clock, Millis};
use slotcast_config::Config;
use slotcast_config::network::Announce;
use slotcast_config::setting::{BUS_PORT_OFFSET, Durability, Startup};
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::transport::Transport;
use slotcast_net::local::is_own;
use slotcast_raft::groups::Groups;
use slotcast_raft::state::Timing;
use slotcast_raft::wal::disk::{Directory, Disk};
use slotcast_raft::wal::recovery::{WalOptions, set_aside};
use slotcast_raft::wal::trust::{Boot, Sync};
use slotcast_raft::wal::writer::Sizes;
use slotcast_topology::{Ports, StandalonePorts};
use tokio::sync::watch;

use crate::meta::location::Announced;

/// Bytes of log before a snapshot is written, at least; and that one shard has in memory, whatever the node's budget leaves.
const LOG_BYTES: usize = 64 << 20;

/// Below `dir`: files that were damaged, or of another cluster. While there are any, the node forms no cluster.
const SET_ASIDE: &str = "set-aside";
/// Below `dir`: files that a start with `durability memory` has found.
const UNUSED: &str = "unused";

/// What [`crate::Cluster`] is started with.
#[derive(Clone)]
pub struct ClusterOptions {
    /// This node ([`crate::directory::node_id`]).
    pub me: NodeId,
    /// Where others are told to reach it, and each change of that.
    pub announced: watch::Receiver<Announced>,
    /// Where it stands; empty: at home.
    pub region: String,
    /// Where the bus listens: at the first address, and at the others if it can.
    pub listen: Vec<SocketAddr>,
    /// Bus addresses of all nodes a new cluster is made of, the same on all of them.
    pub seeds: Vec<SeedAddress>,
    /// Shards of a new cluster; 0: as many as nodes.
    pub shards: usize,
    /// Copies of each.
    pub copies: usize,
    /// How fast groups fail over.
    pub timing: Timing,
    /// How long a node must have been silent before an empty one at another address gets its place.
    pub replace_after: Duration,
    /// With `cluster-auto-recover`: the clock that dates a recovery.
    pub auto_recovery: Option<Clock>,
    /// See [`GroupOptions::log_bytes`](slotcast_raft::state::GroupOptions::log_bytes).
    pub log_bytes: usize,
    /// The network.
    pub transport: Arc<dyn Transport>,
    /// What the nodes know each other by.
    pub secret: Secret,
    /// What outlasts the process, and where; `None`: nothing does, and a restarted node begins anew.
    pub durable: Option<Durable>,
    /// Seed of all this node's lots (incarnations, cluster ids): random, except in a simulation.
    pub seed: u64,
}

/// What a node finds on its disk.
pub struct Storage {
    /// The node that the disk belongs to.
    pub owner: NodeId,
    /// See [`ClusterOptions::durable`].
    pub durable: Option<Durable>,
    /// See [`ClusterOptions::log_bytes`].
    pub log_bytes: usize,
}

impl Storage {
    /// Opens the files below `dir`: see [`Durable::open`].
    pub fn open(startup: &Startup, owner: NodeId, draw: u64, now: Millis) -> io::Result<Storage> {
        Ok(Storage { owner, durable: Durable::open(startup, draw, now)?, log_bytes: LOG_BYTES })
    }
}

/// How a node keeps its logs.
#[derive(Clone)]
pub struct Durable {
    /// The write-ahead log.
    pub wal: WalOptions,
    /// Where snapshots are kept.
    pub snapshots: Arc<dyn Disk>,
}

impl Durable {
    /// What the configuration says: nothing with `durability memory`. Files from before are then moved away, since the node goes on
    /// without them. `now` names the folder for what is set aside.
    pub fn open(startup: &Startup, draw: u64, now: Millis) -> io::Result<Option<Durable>> {
        let dir = PathBuf::from(&startup.dir);
        let below = if startup.durability == Durability::Memory { UNUSED } else { SET_ASIDE };
        let aside = dir.join(below).join(now.to_string());
        let disk = Arc::new(Directory::open(&dir.join("wal"), &aside)?);
        let snapshots = Arc::new(Directory::open(&dir.join("snapshots"), &aside)?);
        let sync = match startup.durability {
            Durability::Quorum => Sync::Background,
            Durability::QuorumFsync => Sync::Always,
            Durability::Memory => {
                tracing::warn!(
                    "durability memory: nothing is kept on disk, a node that stops has lost what it held"
                );
                set_aside(&*disk)?;
                Groups::clear_snapshots(&*snapshots, true)?;
                if aside.exists() {
                    tracing::warn!("the log and snapshots from before are now in {}", aside.display());
                }
                return Ok(None);
            }
        };
        let wal = WalOptions { disk, sync, boot: Boot::present(), draw, sizes: Sizes::default() };
        Ok(Some(Durable { wal, snapshots }))
    }
}

/// A seed's host (name or address) and bus port.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub struct SeedAddress {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for SeedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl SeedAddress {
    /// Its address at this moment, one of this node's own kind (`v4`) if there is one.
    pub async fn resolve(&self, v4: bool) -> io::Result<SocketAddr> {
        let first = lookup(&self.host, v4).await?.into_iter().next();
        Ok(SocketAddr::new(first.ok_or(io::ErrorKind::NotFound)?, self.port))
    }
}

/// The addresses of a host at this moment, those of this node's own kind (`v4`) first.
pub(crate) async fn lookup(host: &str, v4: bool) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let mut found: Vec<IpAddr> = tokio::net::lookup_host((host, 0)).await?.map(|found| found.ip()).collect();
    found.sort_by_key(|address| address.is_ipv4() != v4);
    Ok(found)
}

/// What the configuration has this node announce, now and after each CONFIG SET.
fn announcements(config: &Config) -> watch::Receiver<Announced> {
    let (sender, announcements) = watch::channel(announced(&config.startup, &config.live().announce));
    let startup = config.startup.clone();
    config.guard("cluster-announce-", move |live| startup.check_announce(&live.announce));
    let startup = config.startup.clone();
    config.on_change(move |live| {
        let now = announced(&startup, &live.announce);
        sender.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
    });
    announcements
}

fn announced(startup: &Startup, announce: &Announce) -> Announced {
    let published = |own| startup.published(announce, own);
    let ports = |plain, tls| Ports { plain: published(plain), tls: published(tls) };
    Announced {
        host: announce.host().map(str::to_owned),
        hostname: announce.hostname.clone(),
        dns_ttl: startup.cluster_dns_ttl,
        zone: announce.zone(),
        ports: ports(startup.port, startup.tls_port),
        replica_ports: ports(startup.replica_port, startup.tls_replica_port),
        standalone: StandalonePorts {
            data: ports(startup.standalone_port, startup.tls_standalone_port),
            sentinel: ports(startup.sentinel_port, startup.tls_sentinel_port),
        },
        bus_port: Some(published(startup.bus_port())),
    }
}

impl ClusterOptions {
    /// What the configuration says. Seeds are given by client port. Unless one names its bus port too, that is `cluster-port`
    /// where this is set, and otherwise its client port + 10000.
    pub fn read(
        config: &Config,
        clock: Clock,
        transport: Arc<dyn Transport>,
        storage: Storage,
        secret: Secret,
        seed: u64,
    ) -> ClusterOptions {
        let startup = &config.startup;
        let bus_port = |port: u16| match startup.cluster_port {
            0 => port.saturating_add(BUS_PORT_OFFSET),
            port => port,
        };
        let addresses = startup.addresses().into_iter();
        let addresses = addresses.filter(|(address, is_optional)| !is_optional || is_own(*address));
        let election_min = startup.cluster_election_timeout;
        let timing = Timing {
            heartbeat: startup.cluster_heartbeat_interval,
            election_min,
            election_max: election_min * 2,
            missing_copies: startup.cluster_wait_for_copies,
        };
        let address = |seed: &slotcast_config::setting::Address| SeedAddress {
            host: seed.host.clone(),
            port: seed.bus_port.unwrap_or(bus_port(seed.port)),
        };
        ClusterOptions {
            me: storage.owner,
            announced: announcements(config),
            region: startup.cluster_region.clone(),
            listen: addresses.map(|(address, _)| SocketAddr::new(address, startup.bus_port())).collect(),
            seeds: startup.cluster_seeds.iter().map(address).collect(),
            shards: startup.cluster_shards,
            copies: startup.cluster_copies,
            timing,
            replace_after: startup.cluster_replace_after,
            auto_recovery: startup.cluster_auto_recover.then_some(clock),
            log_bytes: storage.log_bytes,
            transport,
            secret,
            durable: storage.durable,
            seed,
        }
    }
}
