//! The typed settings themselves, and the small types some of them need. No defaults here: the table has them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use slotcast_net::tls;
use slotcast_net::tls::ClientAuth;

use crate::network::{Announce, Bind, EndpointType};
use crate::notify::NotifyEvents;
use crate::renames::Renames;
use crate::shutdown::OnSignal;

/// What is fixed when a node starts. One field a directive, of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // the table documents each field
pub struct Startup {
    pub bind: Vec<Bind>,
    /// 0: the system picks one, or there is none if there is a `tls_port`.
    pub port: u16,
    /// 0: none.
    pub tls_port: u16,
    /// Where clients find this node as a replica; 0: nowhere.
    pub replica_port: u16,
    /// The same with TLS.
    pub tls_replica_port: u16,
    /// Where the cluster looks like one standalone Redis; 0: nowhere.
    pub standalone_port: u16,
    /// The same with TLS.
    pub tls_standalone_port: u16,
    /// Where the node answers as a Sentinel; 0: nowhere.
    pub sentinel_port: u16,
    /// The same with TLS.
    pub tls_sentinel_port: u16,
    /// The name of the master there.
    pub sentinel_name: String,
    /// The passwords of those ports; none: they are open.
    pub sentinel_password: Vec<String>,
    /// Where /metrics is served; 0: nowhere.
    pub metrics_port: u16,
    /// Nodes speak TLS with each other.
    pub tls_cluster: bool,
    /// The same once the configuration is read: either directive turns both on.
    pub tls_replication: bool,
    pub tcp_backlog: u32,
    pub protected_mode: bool,
    /// A name and rules each, as they were written.
    pub users: Vec<Vec<String>>,
    pub aclfile: String,
    pub renames: Renames,
    /// Empty: none. Ask [`Startup::own_file`].
    pub unixsocket: String,
    /// 0: as the umask leaves them.
    pub unixsocketperm: u32,
    /// Empty: the process's.
    pub unixsocketgroup: String,
    /// Empty: standard output. Ask [`Startup::own_file`].
    pub logfile: String,
    /// Empty: none. Ask [`Startup::own_file`].
    pub pidfile: String,
    pub supervised: Supervisor,
    /// Whether a setting has named `dir`.
    pub is_dir_given: bool,
    /// Whether a setting has named `notify-keyspace-events`.
    pub are_events_given: bool,
    /// Of a single node, or at a cluster's standalone port.
    pub databases: u32,
    pub enable_debug_command: DebugAccess,
    /// Threads that own connections; 0: one a core. Ask [`Startup::threads`].
    pub io_threads: usize,
    /// Without the system's huge pages.
    pub disable_thp: bool,
    pub dir: String,
    /// A name in `dir`.
    pub dbfilename: String,
    pub durability: Durability,
    pub cluster_enabled: bool,
    pub cluster_seeds: Vec<Address>,
    /// 0: as many as nodes.
    pub cluster_shards: usize,
    /// Copies of each shard, the leader's included; fewer where there are fewer nodes.
    pub cluster_copies: usize,
    /// Empty: none, and at home.
    pub cluster_region: String,
    /// 0: 10000 above the client port. Ask [`Startup::bus_port`].
    pub cluster_port: u16,
    /// Empty: `requirepass`, or else `masterauth`. Ask [`crate::Config::cluster_secret`].
    pub cluster_secret: Vec<String>,
    pub masterauth: Vec<String>,
    pub cluster_heartbeat_interval: Duration,
    /// Least silence of a leader before an election; each node draws between this and twice this.
    pub cluster_election_timeout: Duration,
    pub cluster_replace_after: Duration,
    pub cluster_dns_ttl: Duration,
    pub cluster_auto_recover: bool,
    pub cluster_wait_for_copies: Duration,
}

/// What CONFIG SET may change while the node runs. One field a directive, of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // the table documents each field
pub struct Live {
    /// Empty: no password asked.
    pub requirepass: String,
    pub acl_pubsub_default: PubsubDefault,
    /// Entries.
    pub acllog_max_len: usize,
    pub maxclients: usize,
    /// Idle clients are closed after this; zero: never.
    pub timeout: Duration,
    /// TCP keep-alive interval; zero: off.
    pub tcp_keepalive: Duration,
    pub io_threads_always_active: bool,
    pub loglevel: LogLevel,
    pub tls: tls::Settings,
    /// Bytes; 0: no limit.
    pub maxmemory: u64,
    pub maxmemory_policy: EvictionPolicy,
    pub maxmemory_samples: usize,
    pub lfu_log_factor: u32,
    /// Minutes.
    pub lfu_decay_time: u32,
    pub activedefrag: bool,
    pub active_defrag_ignore_bytes: u64,
    /// Percent of the allocated bytes.
    pub active_defrag_threshold_lower: u32,
    pub active_defrag_threshold_upper: u32,
    /// Percent of a core.
    pub active_defrag_cycle_min: u32,
    pub active_defrag_cycle_max: u32,
    /// Ask [`Live::client_memory`].
    pub maxmemory_clients: Portion,
    /// Bytes.
    pub proto_max_bulk_len: u64,
    /// Seconds.
    pub stream_idmp_duration: u32,
    /// Idempotent ids for each producer.
    pub stream_idmp_maxsize: u32,
    /// Bytes.
    pub client_query_buffer_limit: u64,
    pub client_output_buffer_limit: OutputLimits,
    /// Keys.
    pub tracking_table_max_keys: usize,
    /// Bytes a shard; `None`: ask [`Live::window_memory`].
    pub invalidation_window_bytes: Option<u64>,
    pub invalidation_window_seconds: Duration,
    pub notify_keyspace_events: NotifyEvents,
    pub notify_keyspace_scope: NotifyScope,
    /// Rounds of upkeep a second. Ask [`Live::upkeep_interval`].
    pub hz: u32,
    pub replica_max_staleness: Duration,
    pub fill_ack: FillAck,
    pub announce: Announce,
    pub cluster_preferred_endpoint_type: EndpointType,
    pub cluster_park_timeout: Duration,
    pub cluster_node_timeout: Duration,
    pub cluster_require_full_coverage: bool,
    /// CLUSTER SLOT-STATS tells more than the number of keys.
    pub cluster_slot_stats_enabled: bool,
    /// `Duration::MAX`: nothing is slow.
    pub slowlog_log_slower_than: Duration,
    pub slowlog_max_len: usize,
    /// A single node saves when any of them is reached.
    pub save: Vec<SavePoint>,
    pub stop_writes_on_bgsave_error: bool,
    /// Never set in a cluster.
    pub appendonly: bool,
    pub appendfsync: Fsync,
    /// 0: the log is rewritten only on request.
    pub auto_aof_rewrite_percentage: u32,
    pub auto_aof_rewrite_min_size: u64,
    /// Zero: nothing is noted.
    pub latency_monitor_threshold: Duration,
    /// How long a script runs before others are answered with BUSY. Zero: they never are.
    pub busy_reply_threshold: Duration,
    /// How long a node that is told to stop waits for copies that lag.
    pub shutdown_timeout: Duration,
    /// `shutdown-linger`.
    pub shutdown_linger: Duration,
    /// SHUTDOWN's options for SIGTERM.
    pub shutdown_on_sigterm: OnSignal,
    /// The same for SIGINT.
    pub shutdown_on_sigint: OnSignal,
    /// What was given for directives that mean nothing here (see `config::unused`).
    pub unused: BTreeMap<&'static str, String>,
}

/// How far the bus listens above the client port unless `cluster-port` says otherwise (the cluster specification's offset).
pub const BUS_PORT_OFFSET: u16 = 10_000;

impl Startup {
    /// Threads that may run the event loop at once, at least one.
    pub fn threads(&self) -> usize {
        match self.io_threads {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            wanted => wanted,
        }
    }

    /// The port this node is known by: `port`, or `tls-port` if that is the only one.
    pub fn client_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// The port other nodes connect to.
    pub fn bus_port(&self) -> u16 {
        match self.cluster_port {
            0 => self.client_port().saturating_add(BUS_PORT_OFFSET),
            port => port,
        }
    }

    /// Where a file is to be that the node makes. Redis works in `dir`, so a relative name is in it, if it was given; then `dir` is
    /// created.
    pub fn own_file(&self, name: &str) -> PathBuf {
        if !self.is_dir_given || Path::new(name).is_absolute() {
            return name.into();
        }
        // Whoever opens the file says what is wrong.
        let _ = std::fs::create_dir_all(&self.dir);
        Path::new(&self.dir).join(name)
    }

    /// Whether anybody speaks TLS with this node.
    pub fn uses_tls(&self) -> bool {
        [self.tls_port, self.tls_standalone_port, self.tls_sentinel_port] != [0; 3]
            || (self.tls_cluster && self.cluster_enabled)
    }

    /// Whether it is a cluster's node with a port where the cluster looks like one Redis.
    pub fn serves_standalone(&self) -> bool {
        self.cluster_enabled && (self.standalone_port != 0 || self.tls_standalone_port != 0)
    }

    /// The addresses of `bind`, each once (a name may repeat one), and whether they may be missing.
    pub fn addresses(&self) -> Vec<(IpAddr, bool)> {
        let mut addresses: Vec<(IpAddr, bool)> = Vec::new();
        for bind in &self.bind {
            for address in &bind.addresses {
                match addresses.iter_mut().find(|(known, _)| known == address) {
                    Some((_, optional)) => *optional &= bind.optional,
                    None => addresses.push((*address, bind.optional)),
                }
            }
        }
        addresses
    }

    /// What the node calls its own host where no topology says it.
    pub fn own_host(&self, announce: &Announce) -> String {
        let bound = self
            .addresses()
            .into_iter()
            .map(|(address, _)| address)
            .find(|address| !address.is_unspecified());
        let bound = || bound.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string();
        announce.host().map_or_else(bound, str::to_owned)
    }

    /// Whether clients on this machine find it over loopback.
    pub fn binds_loopback(&self) -> bool {
        let mut addresses = self.bind.iter().flat_map(|bind| &bind.addresses);
        addresses.any(|address| address.is_loopback() || address.is_unspecified())
    }

    /// All its ports by their directives; 0: none.
    pub fn ports(&self) -> [(&'static str, u16); 10] {
        [
            ("port", self.port),
            ("tls-port", self.tls_port),
            ("replica-port", self.replica_port),
            ("tls-replica-port", self.tls_replica_port),
            ("standalone-port", self.standalone_port),
            ("tls-standalone-port", self.tls_standalone_port),
            ("sentinel-port", self.sentinel_port),
            ("tls-sentinel-port", self.tls_sentinel_port),
            ("metrics-port", self.metrics_port),
            ("cluster-port", if self.cluster_enabled { self.bus_port() } else { 0 }),
        ]
    }

    /// What others connect to in order to reach one of this node's ports. 0 stays 0.
    pub fn published(&self, announce: &Announce, own: u16) -> u16 {
        let named = match own {
            0 => return 0,
            _ if own == self.tls_port && announce.tls_port != 0 => announce.tls_port,
            // With TLS alone, too: Redis before 7.2 means that by `cluster-announce-port`.
            _ if own == self.client_port() => announce.port,
            _ if own == self.bus_port() => announce.bus_port,
            _ => 0,
        };
        let mapped = || announce.mapped_ports.iter().find(|mapping| mapping.own == own);
        if named != 0 { named } else { mapped().map_or(own, |mapping| mapping.published) }
    }

    /// Refuses `cluster-announce-` settings that make no sense for this node.
    pub fn check_announce(&self, announce: &Announce) -> Result<(), String> {
        announce.check(&self.ports().map(|(_, port)| port))
    }
}

impl Live {
    /// Bytes that all clients' buffers may take together; 0: no limit.
    pub fn client_memory(&self) -> u64 {
        match self.maxmemory_clients {
            Portion::Bytes(bytes) => bytes,
            Portion::Percent(percent) => self.maxmemory / 100 * u64::from(percent),
        }
    }

    /// Bytes that the invalidation logs of all replicas share, unless `invalidation-window-bytes` says how much each has.
    pub fn window_memory(&self) -> usize {
        self.part_of_maxmemory(32, 4 << 20, 96 << 20)
    }

    /// Bytes that the Raft logs of all replicas share in memory. More where they are nowhere else.
    pub fn log_memory(&self, durability: Durability) -> usize {
        match durability {
            Durability::Memory => self.part_of_maxmemory(8, 16 << 20, 192 << 20),
            Durability::Quorum | Durability::QuorumFsync => self.part_of_maxmemory(64, 4 << 20, 32 << 20),
        }
    }

    /// The most where there is no limit.
    fn part_of_maxmemory(&self, part: u64, least: u64, most: u64) -> usize {
        (if self.maxmemory == 0 { most } else { (self.maxmemory / part).clamp(least, most) }) as usize
    }

    /// Whether every request is timed, also those that are always quick: somebody wants to know of each.
    pub fn times_every_request(&self) -> bool {
        self.slowlog_log_slower_than < Duration::from_millis(1) || !self.latency_monitor_threshold.is_zero()
    }

    /// Time between two rounds of upkeep (expiry, eviction, idle clients).
    pub fn upkeep_interval(&self) -> Duration {
        Duration::from_secs(1) / self.hz.max(1)
    }
}

/// So many seconds after the last save, if there were so many changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub struct SavePoint {
    pub seconds: u64,
    pub changes: u64,
}

/// A size in bytes, or so many hundredths of `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub enum Portion {
    Bytes(u64),
    Percent(u8),
}

impl Default for Portion {
    fn default() -> Self {
        Self::Bytes(0)
    }
}

impl fmt::Display for Portion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{bytes}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// `host:port` of a node's client port; the host is a name or an address (`[::1]:7001` for IPv6). `@port` behind it is the
/// node's bus port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[allow(missing_docs)] // said above
pub struct Address {
    pub host: String,
    pub port: u16,
    pub bus_port: Option<u16>,
}

impl FromStr for Address {
    type Err = ();
    fn from_str(text: &str) -> Result<Address, ()> {
        let (text, bus_port) = match text.rsplit_once('@') {
            Some((text, port)) => (text, Some(port.parse().ok().filter(|port| *port != 0).ok_or(())?)),
            None => (text, None),
        };
        let (host, port) = text.rsplit_once(':').ok_or(())?;
        let port = port.parse().map_err(|_| ())?;
        let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let host = inner.unwrap_or(host);
        if host.is_empty() || port == 0 || (inner.is_none() && host.contains(':')) {
            return Err(());
        }
        Ok(Address { host: host.to_owned(), port, bus_port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)?;
        } else {
            write!(f, "{}:{}", self.host, self.port)?;
        }
        self.bus_port.map_or(Ok(()), |port| write!(f, "@{port}"))
    }
}

/// When an outbox is too full: at once above `hard`, or above `soft` for `soft_time` on end. Bytes; 0: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub struct OutputLimit {
    pub hard: u64,
    pub soft: u64,
    pub soft_time: Duration,
}

/// The limits by class of client, as Redis classes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}

/// A setting that takes one of a few words.
pub trait Choice: Copy + PartialEq + 'static {
    /// Every word and what it means, in the order error messages list them.
    const ALL: &'static [(&'static str, Self)];

    /// The word for this value.
    fn word(self) -> &'static str {
        Self::ALL.iter().find(|(_, value)| *value == self).map_or("", |(word, _)| word)
    }
}

/// What goes when memory is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// Nothing: writes that need memory are refused.
    #[default]
    NoEviction,
    /// The key idle longest for the number of its uses, of a sample.
    AllKeysAdaptive,
    /// The key used longest ago, of a sample.
    AllKeysLru,
    /// The key used least frequently, of a sample.
    AllKeysLfu,
    /// Any key.
    AllKeysRandom,
    /// Of the keys that expire, the one used longest ago, of a sample.
    VolatileLru,
    /// Of these the one idle longest for the number of its uses, of a sample.
    VolatileAdaptive,
    /// Of these the one used least frequently, of a sample.
    VolatileLfu,
    /// Any of these.
    VolatileRandom,
    /// Of these the one that expires soonest, of a sample.
    VolatileTtl,
}

impl Choice for EvictionPolicy {
    const ALL: &'static [(&'static str, Self)] = &[
        ("volatile-lru", Self::VolatileLru),
        ("volatile-lfu", Self::VolatileLfu),
        ("volatile-random", Self::VolatileRandom),
        ("volatile-ttl", Self::VolatileTtl),
        ("allkeys-lru", Self::AllKeysLru),
        ("allkeys-lfu", Self::AllKeysLfu),
        ("allkeys-random", Self::AllKeysRandom),
        ("noeviction", Self::NoEviction),
        ("volatile-adaptive", Self::VolatileAdaptive),
        ("allkeys-adaptive", Self::AllKeysAdaptive),
    ];
}

impl Choice for EndpointType {
    const ALL: &'static [(&'static str, Self)] =
        &[("ip", Self::Ip), ("hostname", Self::Hostname), ("unknown-endpoint", Self::Unknown)];
}

impl Choice for ClientAuth {
    const ALL: &'static [(&'static str, Self)] =
        &[("yes", Self::Yes), ("no", Self::No), ("optional", Self::Optional)];
}

/// When a single node's append-only log is brought to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fsync {
    /// Before a write is acknowledged.
    Always,
    /// Once a second.
    #[default]
    EverySecond,
    /// When the kernel sees fit.
    Never,
}

impl Choice for Fsync {
    const ALL: &'static [(&'static str, Self)] =
        &[("everysec", Self::EverySecond), ("always", Self::Always), ("no", Self::Never)];
}

/// What an acknowledged write has outlasted by the time it is acknowledged (docs/reference/durability.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// It is on a majority of the copies, written to their logs; the disks follow within a second.
    #[default]
    Quorum,
    /// It is on the disks of a majority of the copies.
    QuorumFsync,
    /// It is in the memory of a majority of the copies; no files.
    Memory,
}

impl Choice for Durability {
    const ALL: &'static [(&'static str, Self)] =
        &[("quorum", Self::Quorum), ("quorum-fsync", Self::QuorumFsync), ("memory", Self::Memory)];
}

/// Who must have a SET of an absent, evictable key before it is acknowledged (docs/reference/durability.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FillAck {
    /// A majority of the replicas, as for every write.
    #[default]
    Quorum,
    /// The leader.
    Leader,
}

impl Choice for FillAck {
    const ALL: &'static [(&'static str, Self)] = &[("quorum", Self::Quorum), ("leader", Self::Leader)];
}

/// Who has started the node, and waits to hear that it is ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Supervisor {
    /// Nobody.
    #[default]
    No,
    /// systemd, with `Type=notify`.
    Systemd,
    /// The same if the environment says so.
    Auto,
    /// It is told nothing.
    Upstart,
}

impl Choice for Supervisor {
    const ALL: &'static [(&'static str, Self)] =
        &[("upstart", Self::Upstart), ("systemd", Self::Systemd), ("auto", Self::Auto), ("no", Self::No)];
}

/// Who may use DEBUG.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DebugAccess {
    /// Nobody.
    #[default]
    No,
    /// Connections from this machine.
    Local,
    /// Everybody who may run administrators' commands.
    Yes,
}

impl Choice for DebugAccess {
    const ALL: &'static [(&'static str, Self)] =
        &[("no", Self::No), ("local", Self::Local), ("yes", Self::Yes)];
}

/// Whose events a node announces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotifyScope {
    /// Those of the shards it leads, as a Redis does: who wants all asks every node.
    #[default]
    Node,
    /// Those of all shards: who wants all asks any node.
    Cluster,
}

impl Choice for NotifyScope {
    const ALL: &'static [(&'static str, Self)] = &[("node", Self::Node), ("cluster", Self::Cluster)];
}

/// Which channels a new user may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PubsubDefault {
    /// All.
    AllChannels,
    /// None.
    #[default]
    ResetChannels,
}

impl Choice for PubsubDefault {
    const ALL: &'static [(&'static str, Self)] =
        &[("allchannels", Self::AllChannels), ("resetchannels", Self::ResetChannels)];
}

/// How much the log tells, in Redis's words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // Redis's words
pub enum LogLevel {
    Debug,
    Verbose,
    #[default]
    Notice,
    Warning,
    Nothing,
}

impl Choice for LogLevel {
    const ALL: &'static [(&'static str, Self)] = &[
        ("debug", Self::Debug),
        ("verbose", Self::Verbose),
        ("notice", Self::Notice),
        ("warning", Self::Warning),
        ("nothing", Self::Nothing),
    ];
}
