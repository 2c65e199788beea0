//! The directives as users read about them, grouped by topic. `slotcast --help` and `docs/reference/directives.md` print this.

use crate::table::{DIRECTIVES, Directive, Scope, Value};

/// The directives under one heading.
pub struct Topic {
    /// The heading.
    pub title: &'static str,
    /// The directives, in the order of their table.
    pub directives: Vec<Description>,
}

/// What the help and the reference say about one directive.
pub struct Description {
    /// The name in a file, which is also the flag without its dashes.
    pub name: &'static str,
    /// The default, as it would stand in a file.
    pub default: &'static str,
    /// The accepted values, in words.
    pub values: String,
    /// Whether the value may consist of several words.
    pub takes_many: bool,
    /// Whether CONFIG SET can change the value.
    pub is_live: bool,
    /// Whether the nodes of a cluster need the same value.
    pub agreement: Agreement,
    /// What the directive does, in a few sentences.
    pub meaning: &'static str,
}

/// How the values of one directive on the nodes of a cluster relate to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// The value describes one node, such as its address.
    Own,
    /// Every node should have the same value.
    Same,
    /// The values are usually equal, but may differ.
    Any,
}

const ACCESS: &str = "Passwords and users";
const MEMORY: &str = "Memory and eviction";
const LIMITS: &str = "Limits";
const DIAGNOSIS: &str = "Slow requests and statistics";
const FAILOVER: &str = "Replication and failover";

/// The rows of [`DIRECTIVES`] at which the topic changes. Any other row has the topic of the row above it.
const TOPIC_STARTS: &[(&str, &str)] = &[
    ("bind", "Addresses and ports"),
    ("protected-mode", ACCESS),
    ("maxclients", "Connections and threads"),
    ("disable-thp", MEMORY),
    ("enable-debug-command", ACCESS),
    ("tls-port", "TLS"),
    ("loglevel", "Log and files"),
    ("save", "Persistence of a single node"),
    ("databases", LIMITS),
    ("maxmemory", MEMORY),
    ("maxmemory-clients", LIMITS),
    ("tracking-table-max-keys", "Invalidations and notifications"),
    ("hz", MEMORY),
    ("slowlog-log-slower-than", DIAGNOSIS),
    ("cluster-enabled", "Forming a cluster"),
    ("cluster-port", "Addresses in a cluster"),
    ("cluster-secret", ACCESS),
    ("durability", FAILOVER),
    ("cluster-slot-stats-enabled", DIAGNOSIS),
    ("cluster-require-full-coverage", FAILOVER),
    ("shutdown-timeout", "Shutdown"),
];

/// Directives that should agree although their scope is not [`Scope::Agreed`]. Health compares some of them by other means than
/// their text, and nodes need the rest to form a cluster.
const ALSO_SAME: &[&str] = &[
    "cluster-copies",
    "cluster-enabled",
    "cluster-secret",
    "cluster-seeds",
    "cluster-shards",
    "durability",
    "lua-time-limit",
    "masterauth",
    "maxmemory",
    "primaryauth",
    "rename-command",
    "requirepass",
    "sentinel-password",
    "tls-cluster",
    "tls-replication",
    "user",
];

/// Every directive, under its topic.
pub fn topics() -> Vec<Topic> {
    let mut topics: Vec<Topic> = Vec::new();
    let mut title = "";
    for row in DIRECTIVES {
        for (first, next_title) in TOPIC_STARTS {
            if *first == row.name {
                title = next_title;
            }
        }
        match topics.iter_mut().find(|topic| topic.title == title) {
            Some(topic) => topic.directives.push(describe(row)),
            None => topics.push(Topic { title, directives: vec![describe(row)] }),
        }
    }
    topics
}

fn describe(row: &Directive) -> Description {
    let agreement = match row.scope {
        Scope::Node => Agreement::Own,
        Scope::Agreed => Agreement::Same,
        Scope::All if ALSO_SAME.contains(&row.name) => Agreement::Same,
        Scope::All => Agreement::Any,
    };
    Description {
        name: row.name,
        default: row.default,
        values: row.expects(),
        takes_many: row.many(),
        is_live: matches!(row.value, Value::Live(_)),
        agreement,
        meaning: row.doc,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::find;

    #[test]
    fn every_directive_has_one_topic() {
        let topics = topics();
        assert!(topics.iter().all(|topic| !topic.title.is_empty()));
        assert_eq!(topics.iter().map(|topic| topic.directives.len()).sum::<usize>(), DIRECTIVES.len());
    }

    #[test]
    fn the_lists_name_real_directives() {
        for (name, _) in TOPIC_STARTS {
            assert!(find(name).is_some(), "{name}");
        }
        for name in ALSO_SAME {
            assert_eq!(find(name).map(|row| row.scope), Some(Scope::All), "{name}");
        }
    }
}
