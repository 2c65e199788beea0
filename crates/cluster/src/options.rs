//! What a node is told about its cluster.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::NodeId;
use slotcast_base::time::{Clock, Millis};
use slotcast_config::setting::{BUS_PORT_OFFSET, Durability, Startup};
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::transport::Transport;
use slotcast_raft::groups::Groups;
use slotcast_raft::state::Timing;
use slotcast_raft::wal::disk::{Directory, Disk};
use slotcast_raft::wal::recovery::{WalOptions, set_aside};
use slotcast_raft::wal::trust::{Boot, Sync};
use slotcast_raft::wal::writer::Sizes;
use slotcast_topology::{Ports, StandalonePorts};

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
    /// Host that clients are told to reach it at.
    pub host: String,
    /// Port that clients reach it at.
    pub port: u16,
    /// Port that clients with TLS reach it at; 0: none.
    pub tls_port: u16,
    /// Ports where clients see it as a replica.
    pub replica_ports: Ports,
    /// Ports for clients that know no clusters.
    pub standalone: StandalonePorts,
    /// Where it stands; empty: at home.
    pub region: String,
    /// Where the bus listens.
    pub listen: SocketAddr,
    /// The address other nodes are told, if it is another than that of `listen`; the port is `listen`'s.
    pub announce: Option<IpAddr>,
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
        if let Ok(address) = self.host.parse::<IpAddr>() {
            return Ok(SocketAddr::new(address, self.port));
        }
        let found: Vec<SocketAddr> =
            tokio::net::lookup_host((self.host.as_str(), self.port)).await?.collect();
        let own_kind = found.iter().find(|address| address.is_ipv4() == v4);
        own_kind.or(found.first()).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl ClusterOptions {
    /// What the configuration says. Seeds are given by client port: where `cluster-port` is set it is every node's
    /// bus port, otherwise each one's is its client port + 10000.
    pub async fn read(
        startup: &Startup,
        me: NodeId,
        transport: Arc<dyn Transport>,
        secret: Secret,
        seed: u64,
    ) -> io::Result<ClusterOptions> {
        let bus_port = |port: u16| match startup.cluster_port {
            0 => port.saturating_add(BUS_PORT_OFFSET),
            port => port,
        };
        let host = startup.announce_host();
        let announced = SeedAddress { host: host.clone(), port: startup.bus_port() };
        let first_bind = startup.bind.first().map(|bind| bind.address);
        let listen = first_bind.unwrap_or(IpAddr::from([127, 0, 0, 1]));
        let election_min = startup.cluster_election_timeout;
        let timing = Timing {
            heartbeat: startup.cluster_heartbeat_interval,
            election_min,
            election_max: election_min * 2,
            missing_copies: startup.cluster_wait_for_copies,
        };
        let address = |seed: &slotcast_config::setting::Address| SeedAddress {
            host: seed.host.clone(),
            port: bus_port(seed.port),
        };
        Ok(ClusterOptions {
            me,
            port: startup.port,
            tls_port: startup.tls_port,
            replica_ports: Ports { plain: startup.replica_port, tls: startup.tls_replica_port },
            standalone: StandalonePorts {
                data: Ports { plain: startup.standalone_port, tls: startup.tls_standalone_port },
                sentinel: Ports { plain: startup.sentinel_port, tls: startup.tls_sentinel_port },
            },
            region: startup.cluster_region.clone(),
            listen: SocketAddr::new(listen, startup.bus_port()),
            announce: Some(announced.resolve(listen.is_ipv4()).await?.ip()),
            host,
            seeds: startup.cluster_seeds.iter().map(address).collect(),
            shards: startup.cluster_shards,
            copies: startup.cluster_copies,
            timing,
            replace_after: startup.cluster_replace_after,
            log_bytes: LOG_BYTES,
            transport,
            secret,
            durable: Durable::open(startup, seed, Clock::System.machine())?,
            seed,
        })
    }
}
