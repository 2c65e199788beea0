//! Directives of a stock redis.conf that have no meaning here: about RDB and AOF files, replication by a Redis, how
//! small values are packed, the process itself. They are accepted and named once in the log, so that an existing file starts a
//! node; CONFIG GET shows them as they were given, and CONFIG SET keeps what tools set.
//!
//! Directives that would change who may do what, or where data goes, are accepted with their default only.

/// Each with redis.conf's default.
#[rustfmt::skip] // by subject
const UNUSED: &[(&str, &str)] = &[
    ("daemonize", "no"), ("supervised", "no"), ("pidfile", ""), ("always-show-logo", "no"), ("set-proc-title", "yes"),
    ("proc-title-template", "{title} {listen-addr} {server-mode}"), ("locale-collate", ""), ("crash-log-enabled", "yes"),
    ("crash-memcheck-enabled", "yes"), ("oom-score-adj", "no"), ("oom-score-adj-values", "0 200 800"),
    ("syslog-enabled", "no"), ("syslog-ident", "redis"), ("syslog-facility", "local0"), ("io-threads-do-reads", "no"),
    ("server_cpulist", ""), ("bio_cpulist", ""), ("aof_rewrite_cpulist", ""), ("bgsave_cpulist", ""),
    ("dynamic-hz", "yes"), ("jemalloc-bg-thread", "yes"), ("activedefrag", "no"), ("active-defrag-ignore-bytes", "104857600"),
    ("active-defrag-threshold-lower", "10"), ("active-defrag-threshold-upper", "100"), ("active-defrag-cycle-min", "1"),
    ("active-defrag-cycle-max", "25"), ("active-defrag-max-scan-fields", "1000"), ("activerehashing", "yes"),
    ("active-expire-effort", "1"),
    ("stop-writes-on-bgsave-error", "yes"), ("rdbcompression", "yes"), ("rdbchecksum", "yes"),
    ("rdb-del-sync-files", "no"), ("rdb-save-incremental-fsync", "yes"), ("sanitize-dump-payload", "no"),
    ("appendfilename", "appendonly.aof"), ("appenddirname", "appendonlydir"), ("no-appendfsync-on-rewrite", "no"),
    ("aof-load-truncated", "yes"), ("aof-use-rdb-preamble", "yes"), ("aof-timestamp-enabled", "no"),
    ("aof-rewrite-incremental-fsync", "yes"),
    ("replica-serve-stale-data", "yes"), ("replica-read-only", "yes"), ("replica-priority", "100"),
    ("replica-lazy-flush", "no"), ("replica-ignore-maxmemory", "yes"), ("repl-diskless-sync", "yes"),
    ("repl-diskless-sync-delay", "5"), ("repl-diskless-sync-max-replicas", "0"), ("repl-diskless-load", "disabled"),
    ("repl-disable-tcp-nodelay", "no"), ("repl-ping-replica-period", "10"), ("repl-timeout", "60"),
    ("repl-backlog-size", "1048576"), ("repl-backlog-ttl", "3600"),
    ("cluster-config-file", "nodes.conf"), ("cluster-replica-validity-factor", "10"), ("cluster-migration-barrier", "1"),
    ("cluster-allow-replica-migration", "yes"), ("cluster-replica-no-failover", "no"),
    ("cluster-allow-reads-when-down", "no"), ("cluster-allow-pubsubshard-when-down", "yes"),
    ("cluster-link-sendbuf-limit", "0"),
    ("lazyfree-lazy-eviction", "no"), ("lazyfree-lazy-expire", "no"), ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"), ("lazyfree-lazy-user-flush", "no"),
    ("hash-max-listpack-entries", "512"), ("hash-max-listpack-value", "64"), ("hash-max-ziplist-entries", "512"),
    ("hash-max-ziplist-value", "64"), ("list-max-listpack-size", "-2"), ("list-max-ziplist-size", "-2"),
    ("list-compress-depth", "0"), ("set-max-intset-entries", "512"), ("set-max-listpack-entries", "128"),
    ("set-max-listpack-value", "64"), ("zset-max-listpack-entries", "128"), ("zset-max-listpack-value", "64"),
    ("zset-max-ziplist-entries", "128"), ("zset-max-ziplist-value", "64"), ("hll-sparse-max-bytes", "3000"),
    ("stream-node-max-bytes", "4096"), ("stream-node-max-entries", "100"),
    ("propagation-error-behavior", "ignore"), ("ignore-warnings", ""),
    ("latency-tracking", "yes"), ("latency-tracking-info-percentiles", "50 99 99.9"), ("shutdown-on-sigint", "default"),
    ("shutdown-on-sigterm", "default"),
    ("tls-session-caching", "yes"), ("tls-session-cache-size", "20480"), ("tls-session-cache-timeout", "300"),
    ("maxmemory-eviction-tenacity", "10"), ("min-replicas-max-lag", "10"), ("replica-ignore-disk-write-errors", "no"),
    ("server-cpulist", ""), ("bio-cpulist", ""), ("aof-rewrite-cpulist", ""), ("bgsave-cpulist", ""),
    ("cluster-announce-human-nodename", ""),
    // Older names.
    ("min-slaves-max-lag", "10"), ("cluster-slave-no-failover", "no"),
    ("slave-serve-stale-data", "yes"), ("slave-read-only", "yes"), ("slave-priority", "100"), ("slave-lazy-flush", "no"),
    ("slave-ignore-maxmemory", "yes"), ("repl-ping-slave-period", "10"), ("cluster-slave-validity-factor", "10"),
    // Valkey's.
    ("tcp-keepalive-probes", "3"), ("max-new-connections-per-cycle", "10"), ("max-new-tls-connections-per-cycle", "1"),
    ("prefetch-batch-max-size", "16"), ("availability-zone", ""), ("extended-redis-compatibility", "no"),
    ("hide-user-data-from-log", "yes"), ("log-format", "legacy"), ("log-timestamp-format", "legacy"), ("rdb-version-check", "strict"),
    ("dual-channel-replication-enabled", "no"), ("commandlog-request-larger-than", "1048576"),
    ("commandlog-large-request-max-len", "128"), ("commandlog-reply-larger-than", "1048576"), ("commandlog-large-reply-max-len", "128"),
    // valkey-cli asks for it before it moves a slot, and aborts if there is none.
    ("cluster-databases", "1"),
];

/// What slotcast cannot do, each with the default that asks for nothing. Whoever sets another value would rely on it.
#[rustfmt::skip] // by subject
const ONLY_DEFAULT: &[(&str, &str)] = &[
    ("replicaof", ""), ("slaveof", ""), ("masteruser", ""), ("min-replicas-to-write", "0"), ("min-slaves-to-write", "0"),
    ("replica-announced", "yes"), ("replica-announce-ip", ""), ("replica-announce-port", "0"), ("slave-announce-ip", ""),
    ("slave-announce-port", "0"),
    ("unixsocket", ""), ("unixsocketperm", "0"), ("bind-source-addr", ""), ("socket-mark-id", "0"),
    ("enable-protected-configs", "no"), ("enable-module-command", "no"),
    ("cluster-announce-port", "0"), ("cluster-announce-tls-port", "0"), ("cluster-announce-bus-port", "0"),
    ("cluster-announce-hostname", ""), ("cluster-preferred-endpoint-type", "ip"),
    ("tls-protocols", ""), ("tls-ciphers", ""), ("tls-ciphersuites", ""), ("tls-prefer-server-ciphers", "no"),
    ("tls-dh-params-file", ""), ("tls-key-file-pass", ""), ("tls-client-cert-file", ""), ("tls-client-key-file", ""),
    ("tls-client-key-file-pass", ""),
];

/// Those that Redis reads only when it starts: CONFIG SET refuses them, whatever the value.
#[rustfmt::skip] // by subject
const IMMUTABLE: &[&str] = &[
    "daemonize", "supervised", "pidfile", "always-show-logo", "set-proc-title", "io-threads-do-reads",
    "logfile", "syslog-enabled", "syslog-ident", "syslog-facility",
    "server_cpulist", "bio_cpulist", "aof_rewrite_cpulist", "bgsave_cpulist",
    "server-cpulist", "bio-cpulist", "aof-rewrite-cpulist", "bgsave-cpulist",
    "rdbchecksum", "appendfilename", "appenddirname", "cluster-config-file", "cluster-databases", "replicaof", "slaveof",
    "unixsocket", "unixsocketperm", "socket-mark-id", "enable-protected-configs", "enable-module-command",
];

/// The name of such a directive, in either case, as it is spelt here, if it may have this value. `Err`: why not.
pub fn accept(name: &str, value: &str) -> Option<Result<&'static str, String>> {
    let find = |rows: &[(&'static str, &'static str)]| {
        rows.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).copied()
    };
    let checked = |(known, default): (&'static str, &str)| match value.eq_ignore_ascii_case(default) {
        true => Ok(known),
        false => Err(format!("slotcast has no such feature, and accepts only the default \"{default}\"")),
    };
    find(UNUSED).map(|(known, _)| Ok(known)).or_else(|| find(ONLY_DEFAULT).map(checked))
}

/// Whether CONFIG SET refuses the directive of this name, in either case.
pub fn is_immutable(name: &str) -> bool {
    IMMUTABLE.iter().any(|immutable| immutable.eq_ignore_ascii_case(name))
}

/// All of them, with their defaults.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    UNUSED.iter().chain(ONLY_DEFAULT).copied()
}
