//! Directives of a stock redis.conf that have no meaning here: about RDB and AOF files, replication by a Redis, how
//! small values are packed, the process itself. They are accepted and named once in the log, so that an existing file starts a
//! node; CONFIG GET shows them as they were given, and CONFIG SET keeps what tools set.
//!
//! Directives that keep data or access safe in a way that slotcast does not have are accepted with their default only.

/// Each with redis.conf's default.
#[rustfmt::skip] // by subject
const UNUSED: &[(&str, &str)] = &[
    ("daemonize", "no"), ("always-show-logo", "no"), ("set-proc-title", "yes"),
    ("proc-title-template", "{title} {listen-addr} {server-mode}"), ("locale-collate", ""), ("crash-log-enabled", "yes"),
    ("crash-memcheck-enabled", "yes"), ("oom-score-adj", "no"), ("oom-score-adj-values", "0 200 800"),
    ("syslog-enabled", "no"), ("syslog-ident", "redis"), ("syslog-facility", "local0"), ("io-threads-do-reads", "no"),
    ("server_cpulist", ""), ("bio_cpulist", ""), ("aof_rewrite_cpulist", ""), ("bgsave_cpulist", ""),
    ("dynamic-hz", "yes"), ("jemalloc-bg-thread", "yes"), ("active-defrag-max-scan-fields", "1000"), ("activerehashing", "yes"),
    ("active-expire-effort", "1"),
    ("rdbcompression", "yes"), ("rdbchecksum", "yes"),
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
    ("latency-tracking", "yes"), ("latency-tracking-info-percentiles", "50 99 99.9"),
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
    ("prefetch-batch-max-size", "16"), ("extended-redis-compatibility", "no"),
    ("hide-user-data-from-log", "yes"), ("log-format", "legacy"), ("log-timestamp-format", "legacy"), ("rdb-version-check", "strict"),
    ("dual-channel-replication-enabled", "no"), ("commandlog-request-larger-than", "1048576"),
    ("commandlog-large-request-max-len", "128"), ("commandlog-reply-larger-than", "1048576"), ("commandlog-large-reply-max-len", "128"),
    // valkey-cli asks for it before it moves a slot, and aborts if there is none.
    ("cluster-databases", "1"),
    // Of a Redis's replicas. Here copies have no settings of their own.
    ("masteruser", ""), ("primaryuser", ""), ("replica-announced", "yes"), ("replica-announce-ip", ""), ("replica-announce-port", "0"),
    ("slave-announce-ip", ""), ("slave-announce-port", "0"), ("bind-source-addr", ""), ("repl-rdb-channel", "yes"),
    ("replica-full-sync-buffer-limit", "0"), ("repl-mptcp", "no"), ("import-mode", "no"),
    // They allow what is never allowed here.
    ("enable-protected-configs", "no"), ("enable-module-command", "no"), ("lua-enable-deprecated-api", "no"),
    ("lua-enable-insecure-api", "no"), ("gopher-enabled", "no"),
    // Without these a node that needs them does not start: it has one certificate, and reads no encrypted key.
    ("tls-key-file-pass", ""), ("tls-client-cert-file", ""), ("tls-client-key-file", ""), ("tls-client-key-file-pass", ""),
    ("tls-dh-params-file", ""), ("tls-auto-reload-interval", "0"),
    // Redis 8's.
    ("aof-load-broken", "no"), ("aof-load-broken-max-size", "4194304"),
    ("aof-load-corrupt-tail-max-size", "0"), ("array-slice-size", "4096"), ("array-sparse-kmax", "10"), ("array-sparse-kmin", "5"),
    ("cluster-compatibility-sample-ratio", "0"), ("cluster-slot-migration-handoff-max-lag-bytes", "1048576"),
    ("cluster-slot-migration-max-archived-tasks", "32"), ("cluster-slot-migration-sync-buffer-drain-timeout", "60000"),
    ("cluster-slot-migration-write-pause-timeout", "10000"), ("key-memory-histograms", "no"),
    ("lazyexpire-nested-arbitrary-keys", "yes"), ("lookahead", "16"), ("slowlog-entry-max-argc", "32"),
    ("slowlog-entry-max-string-len", "128"), ("vset-force-single-threaded-execution", "no"),
    // Valkey 8's and 9's.
    ("cluster-announce-client-ipv4", ""), ("cluster-announce-client-ipv6", ""), ("cluster-announce-client-port", "0"),
    ("cluster-announce-client-tls-port", "0"),
    ("active-defrag-cycle-us", "500"), ("cluster-blacklist-ttl", "60"), ("cluster-config-save-behavior", "sync"),
    ("cluster-manual-failover-timeout", "5000"), ("cluster-message-gossip-perc", "10"), ("cluster-slot-migration-log-max-len", "1000"),
    ("slot-migration-max-failover-repl-bytes", "0"), ("events-per-io-thread", "2"),
    ("min-io-threads-avoid-copy-reply", "7"), ("min-string-size-avoid-copy-reply", "16384"),
    ("min-string-size-avoid-copy-reply-threaded", "65536"), ("hash-seed", ""), ("mptcp", "no"), ("rdma-bind", ""), ("rdma-port", "0"),
    ("rdma-completion-vector", "-1"), ("rdma-rx-size", "1048576"),
    // For their own tests, or given up.
    ("aof-disable-auto-gc", "no"), ("cluster-ping-interval", "0"), ("debug-context", ""), ("enable-debug-assert", "no"),
    ("key-load-delay", "0"), ("loading-process-events-interval-bytes", "2097152"), ("rdb-key-save-delay", "0"),
    ("use-exit-on-panic", "no"), ("watchdog-period", "0"), ("lua-replicate-commands", "yes"), ("list-max-ziplist-entries", "512"),
    ("list-max-ziplist-value", "64"),
];

/// Those of them that say how append-only files are found and read, and so are not named in the log.
pub const FOR_IMPORT: [&str; 3] = ["appendfilename", "appenddirname", "aof-load-truncated"];

const NO_REPLICA: &str = "this node would take writes and have none of its master's keys; slotcast's nodes copy each other as a \
    cluster (cluster-enabled), `slotcast follow` copies a running Redis, and --load reads its files";
const NO_MINIMUM: &str = "writes would be acknowledged with fewer replicas than it asks for; a cluster acknowledges a write when \
    most of its cluster-copies have it";

/// What keeps data or access safe in a Redis: the default, which asks for nothing, and what would come of ignoring another value.
#[rustfmt::skip] // a row reads as a row
const GUARDS: &[(&str, &str, &str)] = &[
    ("replicaof", "", NO_REPLICA), ("slaveof", "", NO_REPLICA),
    ("min-replicas-to-write", "0", NO_MINIMUM), ("min-slaves-to-write", "0", NO_MINIMUM),
    ("socket-mark-id", "0", "firewall and routing rules that look for the mark would miss this node's packets"),
    ("tls-auth-clients-user", "off", "clients would act as the default user, not as the one that their certificate names; have them \
        send AUTH"),
];

/// Modules that only add types of data, by a part of their files' names. Any other may be there to check logins or to keep a record.
const TYPE_MODULES: &[&str] = &["bloom", "json", "search", "timeseries", "vset"];
/// How the directives of these begin.
const MODULE_PREFIXES: &[&str] = &["bf-", "bf.", "cf-", "json-", "json.", "search-", "search.", "ts-"];

/// Those whose flags take several words.
#[rustfmt::skip] // by subject
const MANY: &[&str] = &[
    "replicaof", "slaveof", "loadmodule", "sentinel", "oom-score-adj-values", "latency-tracking-info-percentiles",
    "ignore-warnings", "rdma-bind",
];

/// Those that Redis reads only when it starts: CONFIG SET refuses to change them.
#[rustfmt::skip] // by subject
const IMMUTABLE: &[&str] = &[
    "daemonize", "always-show-logo", "set-proc-title", "io-threads-do-reads",
    "syslog-enabled", "syslog-ident", "syslog-facility",
    "server_cpulist", "bio_cpulist", "aof_rewrite_cpulist", "bgsave_cpulist",
    "server-cpulist", "bio-cpulist", "aof-rewrite-cpulist", "bgsave-cpulist",
    "rdbchecksum", "appendfilename", "appenddirname", "cluster-config-file", "cluster-databases", "replicaof", "slaveof",
    "socket-mark-id", "enable-protected-configs", "enable-module-command", "enable-debug-assert", "lua-enable-deprecated-api",
    "hash-seed", "mptcp", "repl-mptcp", "rdma-completion-vector", "rdma-rx-size",
];

/// The name of such a directive, in either case, as it is spelt here, if it may have this value. `Err`: why not.
pub fn accept(name: &str, value: &str) -> Option<Result<&'static str, String>> {
    let checked = |(known, default): (&'static str, &str)| match value.eq_ignore_ascii_case(default) {
        true => Ok(known),
        false => Err(format!("slotcast has no such feature, and accepts only the default \"{default}\"")),
    };
    if let Some((known, default, harm)) = GUARDS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name)) {
        let is_master = *harm == NO_REPLICA && value.eq_ignore_ascii_case("no one");
        let checked = checked((known, if is_master { value } else { default }));
        return Some(checked.map_err(|refusal| format!("{refusal}. If it were ignored, {harm}")));
    }
    UNUSED.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(known, _)| Ok(*known))
}

/// The same for directives that CONFIG does not know: whether a node may start without doing what this one asks.
pub fn pass_over(name: &str, values: &[&str]) -> Option<Result<(), &'static str>> {
    let name = name.to_ascii_lowercase();
    let file = values.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    match name.as_str() {
        "loadmodule" if TYPE_MODULES.iter().any(|part| file.contains(part)) => Some(Ok(())),
        "loadmodule" => Some(Err(
            "slotcast loads no modules, and cannot tell whether this one guards access or data; remove the line if it does not",
        )),
        "sentinel" => Some(Err(
            "this is a Sentinel's configuration; a cluster's nodes answer as Sentinels at sentinel-port",
        )),
        _ => MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)).then_some(Ok(())),
    }
}

/// Whether the directive of this name in lower case takes several words; `None`: it is none of these.
pub fn takes_many(name: &str) -> Option<bool> {
    (accept(name, "").is_some() || pass_over(name, &[]).is_some()).then(|| MANY.contains(&name))
}

/// Whether CONFIG SET refuses to change the directive of this name, in either case.
pub fn is_immutable(name: &str) -> bool {
    IMMUTABLE.iter().any(|immutable| immutable.eq_ignore_ascii_case(name))
}

/// All of them, with their defaults.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    UNUSED.iter().copied().chain(GUARDS.iter().map(|(name, default, _)| (*name, *default)))
}
