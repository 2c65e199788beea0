//! The directives, one row each. From here come the parser of the file, the flags, the help, CONFIG GET and SET, and
//! the test that `cluster.conf` explains them all. Adding a directive: a field in `setting.rs`, a row here among those
//! of its topic, and a paragraph in `cluster.conf`. `UPDATE_GOLDEN=1 cargo test --test readme` then adds it to the reference.
//!
//! A name that redis.conf has means what it means there. Which struct a row points into says whether CONFIG SET may
//! change it: the compiler keeps that promise.

use self::Scope::{Agreed, All, Node};
use crate::field::Field;
use crate::setting::{Live, Startup};

/// Whom a directive concerns. It says where a CONFIG SET at the standalone port goes, and what `CLUSTER HEALTH` compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// It says where one node is, or fits it to its machine. CONFIG SET stays at the node that is asked.
    Node,
    /// CONFIG SET goes to all nodes. They may differ, or are compared in a way of their own, as for `maxmemory` and secrets.
    All,
    /// Like `All`, and a client would notice which node serves it if they differed. Health compares the values and shows them.
    Agreed,
}

/// One directive.
pub struct Directive {
    /// As redis.conf and CONFIG GET spell it.
    pub name: &'static str,
    /// Whether it belongs to one node or to all.
    pub scope: Scope,
    /// As it would stand in the file.
    pub default: &'static str,
    /// A paragraph for `--help` and the reference. It stands alone, because `slotcast help NAME` prints no other.
    pub doc: &'static str,
    /// Kind, range and place of the value.
    pub value: Value,
}

/// Where a directive's value lives, and so when it can change.
pub enum Value {
    /// Read when the node starts.
    Startup(Field<Startup>),
    /// CONFIG SET may change it.
    Live(Field<Live>),
    /// Nowhere: the lines of another file take the place of this one.
    Include,
}

const fn startup(
    name: &'static str,
    scope: Scope,
    default: &'static str,
    field: Field<Startup>,
    doc: &'static str,
) -> Directive {
    Directive { name, scope, default, doc, value: Value::Startup(field) }
}

const fn live(
    name: &'static str,
    scope: Scope,
    default: &'static str,
    field: Field<Live>,
    doc: &'static str,
) -> Directive {
    Directive { name, scope, default, doc, value: Value::Live(field) }
}

/// Directives whose values no message repeats.
pub const SECRETS: &[&str] = &[
    "requirepass",
    "sentinel-password",
    "cluster-secret",
    "masterauth",
    "primaryauth",
    "user",
    "masteruser",
    "primaryuser",
    "rename-command",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// Redis's upper bound of most numbers.
const INT_MAX: u64 = i32::MAX as u64;
const MINUTE_MS: u64 = 60_000;
const MIB: u64 = 1 << 20;
/// The greatest `proto-max-bulk-len`; more is refused. Lengths in the log have 32 bits, and an entry holds more than a request.
const MAX_BULK: u64 = 2 << 30;

/// All directives, in the order of `cluster.conf`.
#[rustfmt::skip] // a row reads as a row
pub static DIRECTIVES: &[Directive] = &[
    // Network
    startup("bind", Node, "127.0.0.1 -::1", Field::Binds(|s| &mut s.bind),
        "Addresses or host names to listen on, for clients and for the other nodes. * is every IPv4 address, ::* every IPv6 one; \
         an address with - in front is skipped if the machine does not have it."),
    startup("port", Node, "6379", Field::Port(|s| &mut s.port),
        "The port for clients; in a cluster, for cluster clients and slotcast's own commands. 0: none if there is a tls-port or \
         a unixsocket; otherwise a single node lets the system pick one."),
    startup("replica-port", Node, "0", Field::Port(|s| &mut s.replica_port),
        "A port at which a cluster node appears as a replica. It answers reads of all shards that it holds, and redirects \
         everything else. 0: none, and only a node that leads nothing is listed as a replica."),
    startup("standalone-port", Node, "0", Field::Port(|s| &mut s.standalone_port),
        "A cluster node's port for plain clients. There every node looks like one standalone Redis, and never redirects. 0: \
         none."),
    startup("sentinel-port", Node, "0", Field::Port(|s| &mut s.sentinel_port),
        "A cluster node's port for Sentinel clients. It answers as a Redis Sentinel, and names a standalone-port as the master. \
         0: none."),
    startup("sentinel-name", Agreed, "mymaster", Field::Text(|s| &mut s.sentinel_name),
        "The name under which Sentinel clients ask for the master. The same on all nodes."),
    startup("sentinel-password", All, "\"\"", Field::Secrets(|s| &mut s.sentinel_password),
        "The password of sentinel-port, and while it is being changed the one before. Empty: none, whatever requirepass says."),
    startup("metrics-port", Node, "0", Field::Port(|s| &mut s.metrics_port),
        "The HTTP port for /metrics, the probes and the console, at the addresses of bind. 0: none. Prometheus logs in (HTTP \
         Basic) as a user that may run INFO, unless the default user may and has no password."),
    startup("tcp-backlog", Node, "511", Field::Number(|s| &mut s.tcp_backlog, 1, 65_535),
        "Connections the kernel keeps waiting to be accepted (it caps this at net.core.somaxconn)."),
    startup("unixsocket", Node, "\"\"", Field::Text(|s| &mut s.unixsocket),
        "A Unix socket where clients are served as at port; with port 0, instead of it. Empty: none."),
    startup("unixsocketperm", Node, "0", Field::Mode(|s| &mut s.unixsocketperm),
        "The permissions of unixsocket. A client needs write permission to connect. 0: as the umask leaves them."),
    startup("unixsocketgroup", Node, "\"\"", Field::Text(|s| &mut s.unixsocketgroup),
        "The group that owns unixsocket, by name or number. Empty: the group of the process."),
    startup("protected-mode", All, "yes", Field::YesNo(|s| &mut s.protected_mode),
        "yes: refuse to start when bind reaches beyond this machine and the default user needs no password."),
    live("requirepass", All, "\"\"", Field::Text(|s| &mut s.requirepass),
        "The default user's password, which clients must give with AUTH or HELLO. Empty: none."),
    startup("user", All, "\"\"", Field::Users(|s| &mut s.users),
        "A user's name and rules, as ACL SETUSER takes them. Repeat it for each user. In a cluster, ACL SETUSER and ACL DELUSER \
         override it."),
    startup("aclfile", Node, "\"\"", Field::Text(|s| &mut s.aclfile),
        "A file of users, in place of user lines, for ACL LOAD and ACL SAVE."),
    startup("rename-command", All, "\"\"", Field::Renames(|s| &mut s.renames),
        "Gives a command a new name for clients and scripts. An empty name disables the command. Repeat it for each command, \
         and give all nodes the same lines."),
    live("acl-pubsub-default", Agreed, "resetchannels", Field::PubsubDefault(|s| &mut s.acl_pubsub_default),
        "Which channels a new user may use to begin with: allchannels or resetchannels (none)."),
    live("acllog-max-len", All, "128", Field::Count(|s| &mut s.acllog_max_len, 0, 1 << 20),
        "Entries of ACL LOG, which shows what was denied lately."),
    live("maxclients", All, "10000", Field::Count(|s| &mut s.maxclients, 1, u32::MAX as usize),
        "The most connections that the node serves at once. Further ones get an error and are closed."),
    live("timeout", Agreed, "0", Field::Seconds(|s| &mut s.timeout, 0, INT_MAX),
        "Seconds after which an idle client is closed. 0: never."),
    live("tcp-keepalive", All, "300", Field::Seconds(|s| &mut s.tcp_keepalive, 0, INT_MAX),
        "Seconds between TCP keep-alive probes to a silent client. 0: none."),
    startup("io-threads", Node, "0", Field::Count(|s| &mut s.io_threads, 0, 128),
        "The most threads that serve clients and replicate at once. A node uses as many as its load needs. 0: one per core."),
    live("io-threads-always-active", All, "no", Field::YesNo(|s| &mut s.io_threads_always_active),
        "Use all of io-threads, whatever the load. A request then takes more processor time."),
    startup("disable-thp", Node, "yes", Field::YesNo(|s| &mut s.disable_thp),
        "yes: do not use transparent huge pages. With them, a node whose values change keeps a tenth more memory than it needs."),

    startup("enable-debug-command", Agreed, "no", Field::DebugAccess(|s| &mut s.enable_debug_command),
        "Who may use DEBUG, which clients' tests need: no, local (connections from this machine) or yes."),

    // TLS
    startup("tls-port", Node, "0", Field::Port(|s| &mut s.tls_port),
        "The port clients connect to with TLS, beside port or, with port 0, instead of it. 0: none."),
    startup("tls-replica-port", Node, "0", Field::Port(|s| &mut s.tls_replica_port),
        "The same as replica-port for clients with TLS. 0: none."),
    startup("tls-standalone-port", Node, "0", Field::Port(|s| &mut s.tls_standalone_port),
        "The same as standalone-port for clients with TLS. 0: none."),
    startup("tls-sentinel-port", Node, "0", Field::Port(|s| &mut s.tls_sentinel_port),
        "The same as sentinel-port for clients with TLS. 0: none."),
    // The paths are for all nodes, each with its own file there: a rotation that reached one node would let the others' expire.
    live("tls-cert-file", All, "\"\"", Field::Text(|s| &mut s.tls.cert_file),
        "This node's certificate in PEM, followed by any intermediate certificates. The node notices a new file, and uses it \
         for new connections."),
    live("tls-key-file", All, "\"\"", Field::Text(|s| &mut s.tls.key_file),
        "The private key of tls-cert-file, in PEM and without a passphrase."),
    live("tls-ca-cert-file", All, "\"\"", Field::Text(|s| &mut s.tls.ca_cert_file),
        "The certificates of the CAs that clients' and other nodes' certificates have to be signed by, in PEM."),
    live("tls-ca-cert-dir", All, "\"\"", Field::Text(|s| &mut s.tls.ca_cert_dir),
        "A directory of files like tls-ca-cert-file. The node reads all of them."),
    live("tls-auth-clients", Agreed, "yes", Field::ClientAuth(|s| &mut s.tls.auth_clients),
        "yes: a client must show a certificate from a trusted CA. optional: a certificate is checked if the client shows one. \
         no: clients are not asked for one."),
    live("tls-protocols", Agreed, "\"\"", Field::Text(|s| &mut s.tls.protocols),
        "The versions of TLS that may be used, of TLSv1.2 and TLSv1.3. Older ones never are. Empty: both."),
    live("tls-ciphers", Agreed, "\"\"", Field::Text(|s| &mut s.tls.ciphers),
        "The ciphers that TLS 1.2 may use, as a list of OpenSSL's. Only those with ECDHE and AES-GCM or ChaCha20 ever are. Empty: all of these."),
    live("tls-ciphersuites", Agreed, "\"\"", Field::Text(|s| &mut s.tls.ciphersuites),
        "The cipher suites that TLS 1.3 may use, with colons between them. Empty: all."),
    live("tls-prefer-server-ciphers", All, "no", Field::YesNo(|s| &mut s.tls.prefer_server_ciphers),
        "yes: the order in tls-ciphers and tls-ciphersuites decides which cipher is used. no: the client's order does."),
    startup("tls-cluster", All, "no", Field::YesNo(|s| &mut s.tls_cluster),
        "yes: nodes speak TLS with each other, and each must show a certificate from a trusted CA. The same on all nodes."),
    startup("tls-replication", All, "no", Field::YesNo(|s| &mut s.tls_replication),
        "yes: the same as tls-cluster yes, since replicas are kept over the same connections. no does not turn that off."),

    // Log and directory
    live("loglevel", All, "notice", Field::LogLevel(|s| &mut s.loglevel),
        "How much is logged: debug, verbose, notice, warning or nothing."),
    startup("logfile", Node, "\"\"", Field::Text(|s| &mut s.logfile),
        "The file that the log is appended to. It may be rotated without a signal. Empty: standard output."),
    startup("pidfile", Node, "\"\"", Field::Text(|s| &mut s.pidfile),
        "A file that holds the process's id while the node runs. Empty: none."),
    startup("supervised", Node, "no", Field::Supervisor(|s| &mut s.supervised),
        "systemd: tell it when the node accepts connections, for a unit of Type=notify. auto: the same if NOTIFY_SOCKET is set."),
    Directive { name: "include", scope: Node, default: "\"\"", value: Value::Include,
        doc: "A file of settings that is read in the place of this one; with * or ?, all that match, in the order of their names." },
    startup("dir", Node, "data", Field::Text(|s| &mut s.dir),
        "The data directory, which the node creates. A cluster node keeps its identity, logs and snapshots there, and a single \
         node its dump.rdb. Two nodes never share one."),

    // A single node's file
    live("save", All, "3600 1 300 100 60 10000", Field::SavePoints(|s| &mut s.save),
        "Pairs of seconds and changes. A single node saves its keys once that many seconds have passed with at least that many \
         changes, and at a graceful shutdown. Empty: never. Cluster nodes use their Raft logs instead."),
    live("stop-writes-on-bgsave-error", All, "no", Field::YesNo(|s| &mut s.stop_writes_on_bgsave_error),
        "yes: a single node with save rules answers writes and PING with MISCONF from a failed background save until a save \
         succeeds, as Redis does by default."),
    startup("dbfilename", Node, "dump.rdb", Field::Text(|s| &mut s.dbfilename),
        "The file in dir that a single node's keys are in, in Redis's format. It is read when the node starts."),
    live("appendonly", All, "no", Field::YesNo(|s| &mut s.appendonly),
        "yes: a single node writes each change to a log in dir before it answers, and replays that when it starts. A cluster's \
         nodes have their Raft logs: see durability."),
    live("appendfsync", All, "everysec", Field::Fsync(|s| &mut s.appendfsync),
        "When the append-only log is synced to disk, so that it survives a power loss: always (before the reply), everysec, or \
         no (when the kernel does it)."),
    live("auto-aof-rewrite-percentage", All, "100", Field::Number(|s| &mut s.auto_aof_rewrite_percentage, 0, i32::MAX as u32),
        "The append-only log is compacted when it has grown by this percentage since the last compaction. 0: only by \
         BGREWRITEAOF."),
    live("auto-aof-rewrite-min-size", All, "64mb", Field::Bytes(|s| &mut s.auto_aof_rewrite_min_size, 0, i64::MAX as u64),
        "The size up to which the append-only log is not compacted automatically."),

    startup("databases", Agreed, "16", Field::Number(|s| &mut s.databases, 1, 1024),
        "Databases that SELECT can choose from, numbered from 0. A cluster has the others only at its standalone-port, and \
         keeps them all in its first shard."),

    // Memory
    live("maxmemory", All, "0", Field::Memory(|s| &mut s.maxmemory),
        "Bytes that the keys and values of this node may take, over all shards it holds; or a part of the container's limit or \
         the machine's memory, as 75%. 0: no limit."),
    live("maxmemory-policy", Agreed, "noeviction", Field::Policy(|s| &mut s.maxmemory_policy),
        "What to evict at maxmemory. noeviction refuses writes instead. allkeys-adaptive, the best for a cache, evicts the key \
         idle longest for its number of uses. The others work as in Redis; volatile policies evict only keys that expire."),
    live("maxmemory-samples", Agreed, "5", Field::Count(|s| &mut s.maxmemory_samples, 1, 64),
        "Keys looked at to choose one to evict (the adaptive policies: three times as many): more is more exact and slower."),
    live("lfu-log-factor", Agreed, "10", Field::Number(|s| &mut s.lfu_log_factor, 0, INT_MAX as u32),
        "For the lfu policies: how slowly a key's counter of uses (up to 255) rises. With 10 it is full after a million."),
    live("lfu-decay-time", Agreed, "1", Field::Number(|s| &mut s.lfu_decay_time, 0, INT_MAX as u32),
        "For the lfu policies: the idle minutes after which a key's counter of uses falls by one. 0: it never falls."),
    live("activedefrag", All, "yes", Field::YesNo(|s| &mut s.activedefrag),
        "yes: move keys in the background to close the gaps that removed keys leave in memory, so that it returns to the system."),
    live("active-defrag-ignore-bytes", All, "4mb", Field::Bytes(|s| &mut s.active_defrag_ignore_bytes, 0, i64::MAX as u64),
        "Defragmentation does not start while fragmentation wastes fewer bytes than this."),
    live("active-defrag-threshold-lower", All, "1", Field::Number(|s| &mut s.active_defrag_threshold_lower, 0, INT_MAX as u32),
        "Defragmentation does not start while fragmentation is below this percentage of the allocated memory."),
    live("active-defrag-threshold-upper", All, "10", Field::Number(|s| &mut s.active_defrag_threshold_upper, 0, INT_MAX as u32),
        "The percentage of fragmentation at which defragmentation makes its greatest effort."),
    live("active-defrag-cycle-min", All, "5", Field::Number(|s| &mut s.active_defrag_cycle_min, 0, INT_MAX as u32),
        "The effort of defragmentation at active-defrag-threshold-lower, in percent of one core."),
    live("active-defrag-cycle-max", All, "75", Field::Number(|s| &mut s.active_defrag_cycle_max, 0, INT_MAX as u32),
        "The effort of defragmentation at active-defrag-threshold-upper, in percent of one core."),

    live("maxmemory-clients", All, "0", Field::Portion(|s| &mut s.maxmemory_clients),
        "Bytes that all clients' buffers may take together (requests not yet complete, replies not yet read, pushes, MULTI's \
         queues), or a part of maxmemory, as 5%. Beyond it the client that takes most is closed. 0: no limit."),

    // Limits of a client
    live("stream-idmp-duration", Agreed, "100", Field::Number(|s| &mut s.stream_idmp_duration, 1, 86_400),
        "Seconds for which a stream remembers a message of XADD IDMP. A stream takes it at its first such XADD; XCFGSET changes it."),
    live("stream-idmp-maxsize", Agreed, "100", Field::Number(|s| &mut s.stream_idmp_maxsize, 1, 10_000),
        "How many messages of XADD IDMP a stream remembers per producer. A stream takes the value at its first such XADD; \
         XCFGSET changes it."),
    live("proto-max-bulk-len", Agreed, "64mb", Field::Bytes(|s| &mut s.proto_max_bulk_len, MIB, MAX_BULK),
        "The longest request or transaction (but for 1mb of keys and options), and so the longest value; a longer one is \
         refused. Every replica holds a value two or three times while it is written."),
    live("client-query-buffer-limit", Agreed, "1gb", Field::Bytes(|s| &mut s.client_query_buffer_limit, MIB, i64::MAX as u64),
        "Bytes a client may have sent of requests that are not yet complete; one that sends more is closed. It also limits \
         a client's queued commands, watched keys, subscriptions and tracking prefixes, each kind by itself."),
    live("client-output-buffer-limit", Agreed, "normal 1gb 256mb 60 replica 256mb 64mb 60 pubsub 32mb 8mb 60",
        Field::OutputLimits(|s| &mut s.client_output_buffer_limit),
        "Limits the replies and pushes that wait for a client. The client is closed above the hard limit, or after that many \
         seconds above the soft limit. 0: no limit. Repeat it for each class."),
    live("tracking-table-max-keys", Agreed, "1000000", Field::Count(|s| &mut s.tracking_table_max_keys, 0, usize::MAX),
        "Keys remembered for client-side caching; beyond it the clients of some key are told to drop it. 0: no limit."),
    live("invalidation-window-bytes", Agreed, "auto", Field::BytesOrAuto(|s| &mut s.invalidation_window_bytes, 1 << 40),
        "Bytes of recent changes that each replica remembers for near caches that reconnect. A cache that has missed more drops \
         the shard's keys. auto: the node's replicas share 1/32 of maxmemory, between 4mb and 96mb."),
    live("invalidation-window-seconds", Agreed, "600", Field::Seconds(|s| &mut s.invalidation_window_seconds, 1, INT_MAX),
        "The longest time for which a replica remembers a change for near caches that reconnect."),
    live("notify-keyspace-events", Agreed, "\"\"", Field::Events(|s| &mut s.notify_keyspace_events),
        "Which keyspace notifications are published, in redis.conf's letters. K and E choose the keyspace and keyevent \
         channels. Classes include g (generic), x (expired), e (evicted) and A (all but n, new keys, and m, misses). Empty: \
         none."),
    live("notify-keyspace-scope", Agreed, "node", Field::Scope(|s| &mut s.notify_keyspace_scope),
        "node: this node announces the events of the shards it leads, as a Redis Cluster's does. cluster: those of all \
         shards, so that subscribing on any one node is enough. The same on all nodes, like notify-keyspace-events."),
    live("hz", All, "10", Field::Number(|s| &mut s.hz, 1, 500),
        "How many times per second the node looks for expired keys, keys to evict and idle clients."),

    live("slowlog-log-slower-than", All, "10000", Field::Micros(|s| &mut s.slowlog_log_slower_than),
        "SLOWLOG records requests that run for at least this many microseconds. -1: it records none."),
    live("slowlog-max-len", All, "128", Field::Count(|s| &mut s.slowlog_max_len, 0, 1 << 20),
        "Requests kept for SLOWLOG, the newest."),
    live("commandlog-execution-slower-than", All, "10000", Field::Micros(|s| &mut s.slowlog_log_slower_than),
        "Valkey's name of slowlog-log-slower-than."),
    live("commandlog-slow-execution-max-len", All, "128", Field::Count(|s| &mut s.slowlog_max_len, 0, 1 << 20),
        "Valkey's name of slowlog-max-len."),

    live("latency-monitor-threshold", All, "0", Field::Millis(|s| &mut s.latency_monitor_threshold, 0, MINUTE_MS),
        "LATENCY records events that take at least this many milliseconds. 0: it records none."),

    live("busy-reply-threshold", Agreed, "5000", Field::Millis(|s| &mut s.busy_reply_threshold, 0, i64::MAX as u64),
        "Milliseconds that a script may run before the requests that wait for it are answered with BUSY. 0: they never are."),
    live("lua-time-limit", All, "5000", Field::Millis(|s| &mut s.busy_reply_threshold, 0, i64::MAX as u64),
        "The older name of busy-reply-threshold."),

    // Cluster
    startup("cluster-enabled", All, "no", Field::YesNo(|s| &mut s.cluster_enabled),
        "yes: this node is one of a cluster. no: it serves all slots alone."),
    startup("cluster-seeds", All, "\"\"", Field::Addresses(|s| &mut s.cluster_seeds),
        "The host:port, or host:port@bus-port, of every node of a new cluster. The cluster forms only once, when all are \
         present and empty. Without seeds, a node waits for redis-cli --cluster create or CLUSTER MEET."),
    startup("cluster-shards", All, "0", Field::Count(|s| &mut s.cluster_shards, 0, 1024),
        "Shards a new cluster is made with; each is a Raft group that owns an equal part of the 16384 slots. 0: as many \
         as nodes, also when nodes come and go. CLUSTER ARRANGE changes it later."),
    startup("cluster-copies", All, "3", Field::Count(|s| &mut s.cluster_copies, 1, 7),
        "The number of replicas of each shard, its leader included. Choose an odd number: a shard serves while more than half \
         of its replicas are up."),
    startup("cluster-region", Node, "\"\"", Field::Text(|s| &mut s.cluster_region),
        "This node's region. The region that formed the cluster leads all shards. Every other region keeps a replica of each \
         for reads (replica-port), until CLUSTER PROMOTE makes it lead. Empty: the leading region."),
    live("availability-zone", Node, "\"\"", Field::Text(|s| &mut s.announce.zone),
        "A name shared by the nodes that may fail together, such as a data centre or a rack. The replicas of each shard spread over \
         the zones, and clients can prefer those of their own. Empty: the node fails alone."),
    startup("cluster-port", Node, "0", Field::Port(|s| &mut s.cluster_port),
        "The port the other nodes connect to. 0: port + 10000 (tls-port + 10000 with port 0)."),
    live("cluster-announce-ip", Node, "\"\"", Field::Text(|s| &mut s.announce.ip),
        "The address or host name at which clients and nodes are told to reach this node. The node waits until a name resolves. \
         Empty: the address of bind; of several, the one that other nodes use."),
    live("cluster-announce-port", Node, "0", Field::Port(|s| &mut s.announce.port),
        "What clients are told in place of port, behind a port mapping (in place of tls-port, if that is the only one). 0: port."),
    live("cluster-announce-tls-port", Node, "0", Field::Port(|s| &mut s.announce.tls_port),
        "What clients with TLS are told in place of tls-port. 0: tls-port."),
    live("cluster-announce-bus-port", Node, "0", Field::Port(|s| &mut s.announce.bus_port),
        "What other nodes are told in place of cluster-port. 0: cluster-port."),
    live("cluster-announce-mapped-ports", Node, "\"\"", Field::PortMappings(|s| &mut s.announce.mapped_ports),
        "The published numbers of any ports behind a port mapping, such as standalone-port and sentinel-port: pairs \
         published:own, as docker run -p takes them."),
    live("cluster-announce-hostname", Node, "\"\"", Field::Hostname(|s| &mut s.announce.hostname),
        "A name for this node that clients are told beside its address, or in its place (cluster-preferred-endpoint-type)."),
    live("cluster-preferred-endpoint-type", Agreed, "ip", Field::Endpoint(|s| &mut s.cluster_preferred_endpoint_type),
        "Where this node sends clients. ip: to a node's cluster-announce-ip or address. hostname: to its cluster-announce-hostname. \
         unknown-endpoint: to the host that they have asked, at the node's port."),
    startup("cluster-secret", All, "\"\"", Field::Secrets(|s| &mut s.cluster_secret),
        "The secret with which nodes authenticate each other. Empty: requirepass, or else masterauth. To change it, restart \
         each node with the new secret followed by the old one, and then with the new one alone."),
    startup("masterauth", All, "\"\"", Field::Secrets(|s| &mut s.masterauth),
        "Takes the place of cluster-secret where neither that nor requirepass is set."),
    startup("primaryauth", All, "\"\"", Field::Secrets(|s| &mut s.masterauth),
        "Valkey's name of masterauth."),
    startup("durability", All, "quorum", Field::Durability(|s| &mut s.durability),
        "When a cluster acknowledges a write. quorum: once a majority of replicas have logged it; logs are synced within a \
         second. quorum-fsync: once a majority have synced it. memory: once a majority have it; nothing is kept on disk."),
    startup("cluster-heartbeat-interval", Agreed, "50", Field::Millis(|s| &mut s.cluster_heartbeat_interval, 5, MINUTE_MS),
        "Milliseconds between the heartbeats of a shard's leader."),
    startup("cluster-election-timeout", Agreed, "200", Field::Millis(|s| &mut s.cluster_election_timeout, 10, MINUTE_MS),
        "Followers elect a new leader after a silence of once to twice this. A failover takes two to four times this, or \
         twice this if the leader's process has died. At least twice cluster-heartbeat-interval."),
    startup("cluster-replace-after", Agreed, "15", Field::Seconds(|s| &mut s.cluster_replace_after, 1, INT_MAX),
        "How long a node must be silent before its replicas go to an empty node that joins, or to the others if there are more \
         nodes than cluster-copies. An empty node at the same address gets them at once."),
    startup("cluster-dns-ttl", Node, "0", Field::Seconds(|s| &mut s.cluster_dns_ttl, 0, INT_MAX),
        "For how long after its start this node's name may still resolve to a former address. Meanwhile, clients are not sent \
         to that name."),
    startup("cluster-auto-recover", All, "no", Field::YesNo(|s| &mut s.cluster_auto_recover),
        "Does CLUSTER RECOVER FORCE when a majority is lost and empty nodes have the host names of all that are missing. It can lose \
         acknowledged writes: only for nodes whose dir ends with their machine."),
    startup("cluster-wait-for-copies", Agreed, "60", Field::Seconds(|s| &mut s.cluster_wait_for_copies, 0, INT_MAX),
        "Seconds that a shard without a leader waits, after machines have lost power, for replicas that are missing: writes \
         of the last second may be on no other disk. Then a majority is enough."),
    live("cluster-node-timeout", Agreed, "1000", Field::Millis(|s| &mut s.cluster_node_timeout, 50, 3_600_000),
        "Milliseconds of silence after which a node is marked as failed for clients (CLUSTER NODES, SHARDS)."),
    live("cluster-park-timeout", Agreed, "2000", Field::Millis(|s| &mut s.cluster_park_timeout, 0, MINUTE_MS),
        "Milliseconds a request waits for its shard to have a leader before the client gets CLUSTERDOWN."),
    live("replica-max-staleness", Agreed, "1000", Field::Millis(|s| &mut s.replica_max_staleness, 0, 3_600_000),
        "Milliseconds by which a replica read under READONLY may be behind its leader; beyond, MOVED. 0: any age."),
    live("fill-ack", Agreed, "quorum", Field::FillAck(|s| &mut s.fill_ack),
        "leader: a SET of an absent key that maxmemory-policy may evict is answered before it is replicated. \
         A failover may turn it into a miss."),
    live("cluster-slot-stats-enabled", All, "no", Field::YesNo(|s| &mut s.cluster_slot_stats_enabled),
        "yes: CLUSTER SLOT-STATS also tells the time and the bytes of each slot's requests. It costs nothing more."),
    live("cluster-require-full-coverage", Agreed, "yes", Field::YesNo(|s| &mut s.cluster_require_full_coverage),
        "yes: a shard that is down makes cluster_state and /ready fail on every node. no: it does not. The other shards serve either way."),
    live("shutdown-timeout", All, "5", Field::Seconds(|s| &mut s.shutdown_timeout, 0, INT_MAX),
        "Seconds that a node which is told to stop (SIGTERM, SHUTDOWN) goes on serving while other replicas lack some of the \
         log, so that nobody notices its end. Nodes that don't answer are not waited for."),
    live("shutdown-linger", All, "10", Field::Seconds(|s| &mut s.shutdown_linger, 0, INT_MAX),
        "Seconds that a cluster node stays at most after it has handed its shards over, to redirect the clients that still come. \
         A node that no client uses does not wait."),
    live("shutdown-on-sigterm", All, "default", Field::OnSignal(|s| &mut s.shutdown_on_sigterm),
        "SHUTDOWN's options for SIGTERM. save: a single node is to write dump.rdb even without save rules. nosave: do not \
         write it. force: stop even if that fails. now: a cluster node skips shutdown-timeout and shutdown-linger."),
    live("shutdown-on-sigint", All, "default", Field::OnSignal(|s| &mut s.shutdown_on_sigint),
        "The same as shutdown-on-sigterm, for SIGINT."),
];

/// The row of a name, in either case.
pub fn find(name: &str) -> Option<&'static Directive> {
    DIRECTIVES.iter().find(|row| row.name.eq_ignore_ascii_case(name))
}

/// The known name nearest to a misspelt one, if any is near.
pub fn nearest(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let far = name.len().div_ceil(3).max(1);
    let distances = DIRECTIVES.iter().map(|row| (distance(&name, row.name), row.name));
    let near = distances.min().filter(|(distance, _)| *distance <= far).map(|(_, name)| name);
    let begun = |row: &&Directive| name.len() > 2 && row.name.starts_with(&name);
    near.or_else(|| DIRECTIVES.iter().find(begun).map(|row| row.name))
}

/// Levenshtein's distance. Names are short: a misspelt one longer than this is near to nothing.
fn distance(a: &str, b: &str) -> usize {
    const LONGEST: usize = 64;
    if a.len() > LONGEST {
        return usize::MAX;
    }
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

impl Directive {
    /// Does the directive take several words?
    pub fn many(&self) -> bool {
        match &self.value {
            Value::Startup(field) => field.many(),
            Value::Live(field) => field.many(),
            Value::Include => false,
        }
    }

    /// What may stand after the name.
    pub fn expects(&self) -> String {
        match &self.value {
            Value::Startup(field) => field.expects(),
            Value::Live(field) => field.expects(),
            Value::Include => "a file, or a pattern".to_owned(),
        }
    }

    /// Reads words from a file or a flag into its place. `Err` is the reason.
    pub fn read(&self, startup: &mut Startup, live: &mut Live, words: &[&str]) -> Result<(), String> {
        match &self.value {
            Value::Startup(field) => field.read(startup, words),
            Value::Live(field) => field.read(live, words),
            Value::Include => Ok(()),
        }
    }

    /// The value as CONFIG GET prints it.
    pub fn print(&self, startup: &mut Startup, live: &mut Live) -> String {
        match &self.value {
            Value::Startup(field) => field.print(startup),
            Value::Live(field) => field.print(live),
            Value::Include => String::new(),
        }
    }

    /// See [`Field::number`].
    pub fn number(&self, word: &str) -> Option<(u64, u64, u64)> {
        match &self.value {
            Value::Startup(field) => field.number(word),
            Value::Live(field) => field.number(word),
            Value::Include => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn rows_are_well_formed() {
        let names: HashSet<_> = DIRECTIVES.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), DIRECTIVES.len(), "a name is there twice");
        for row in DIRECTIVES {
            assert!(row.name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'), "{}", row.name);
            assert!(row.doc.ends_with('.') && row.doc.len() > 20, "{}: a sentence is missing", row.name);
        }
    }

    #[test]
    fn suggests_the_nearest_name() {
        assert_eq!(nearest("maxmemroy"), Some("maxmemory"));
        assert_eq!(nearest("cluster-seed"), Some("cluster-seeds"));
        assert_eq!(nearest("BIN"), Some("bind"));
        assert_eq!(nearest("maxmem"), Some("maxmemory"));
        assert_eq!(nearest("unix-socket-permissions"), None);
        assert_eq!(nearest(&"x".repeat(100_000)), None);
    }
}
