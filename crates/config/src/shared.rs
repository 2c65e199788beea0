//! The directives in which the nodes of a cluster should agree, because a client would notice which node serves it.
//!
//! Left out are addresses, paths, what fits a node to its machine, diagnostics, and what only counts when a cluster forms.
//! `maxmemory`, `durability`, users and secrets are compared in ways of their own.

/// Their names. Their values may be shown.
#[rustfmt::skip] // by subject
pub const SHARED: &[&str] = &[
    "maxmemory-policy", "maxmemory-samples", "lfu-log-factor", "lfu-decay-time", "fill-ack",
    "databases", "proto-max-bulk-len", "client-query-buffer-limit", "client-output-buffer-limit", "timeout", "busy-reply-threshold",
    "notify-keyspace-events", "notify-keyspace-scope", "tracking-table-max-keys", "invalidation-window-bytes",
    "invalidation-window-seconds", "replica-max-staleness",
    "acl-pubsub-default", "enable-debug-command", "sentinel-name", "tls-auth-clients", "tls-protocols", "tls-ciphers", "tls-ciphersuites",
    "cluster-heartbeat-interval", "cluster-election-timeout", "cluster-node-timeout", "cluster-park-timeout", "cluster-replace-after",
    "cluster-wait-for-copies", "cluster-require-full-coverage", "cluster-preferred-endpoint-type",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{SECRETS, find};

    #[test]
    fn each_is_a_directive_and_no_secret() {
        SHARED.iter().for_each(|name| assert!(find(name).is_some() && !SECRETS.contains(name), "{name}"));
    }
}
