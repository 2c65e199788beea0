//! Values that a directive does not take, and that must start a node all the same: those that Redis takes, and those that an
//! earlier slotcast passed over. The log says what stands in for each. CONFIG SET refuses them, since somebody reads its answer.

use crate::notify::NotifyEvents;
use crate::table::Directive;

/// An earlier release started with any value of these. Each with the value that risks least.
const ONCE_IGNORED: &[(&str, &str)] = &[
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("auto-aof-rewrite-percentage", "100"),
    ("auto-aof-rewrite-min-size", "64mb"),
    ("busy-reply-threshold", "5000"),
    ("lua-time-limit", "5000"),
    ("stop-writes-on-bgsave-error", "yes"),
    ("logfile", ""),
    ("pidfile", ""),
    ("supervised", "auto"),
    ("shutdown-on-sigterm", "default"),
    ("shutdown-on-sigint", "default"),
];

/// Numbers that Redis or Valkey allow in a wider range, each with the least that they take.
const WIDER: &[(&str, u64)] = &[
    ("acllog-max-len", 0),
    ("cluster-node-timeout", 0),
    ("commandlog-slow-execution-max-len", 0),
    ("databases", 1),
    ("hz", 0),
    ("io-threads", 0),
    ("latency-monitor-threshold", 0),
    ("proto-max-bulk-len", 1 << 20),
    ("slowlog-max-len", 0),
    ("tcp-backlog", 0),
];

/// Classes of events that Redis 8 has, and that never happen here.
const OTHER_EVENTS: [char; 7] = ['o', 'c', 'a', 'S', 'T', 'I', 'V'];

/// What Redis 8.8 can count by slot, each by itself.
const SLOT_STATS: [&str; 3] = ["cpu", "net", "mem"];

/// What stands in for the words that a directive has refused; `None`: the node does not start.
pub fn substitute(row: &Directive, words: &[&str]) -> Option<String> {
    if let Some((_, value)) = ONCE_IGNORED.iter().find(|(name, _)| *name == row.name) {
        return Some((*value).to_owned());
    }
    if row.name == "cluster-slot-stats-enabled" {
        let kinds = words.join(" ").to_ascii_lowercase();
        return kinds.split(' ').all(|kind| SLOT_STATS.contains(&kind)).then(|| "yes".to_owned());
    }
    let [word] = words else { return None };
    match row.name {
        "maxmemory-policy" => Some(word.to_ascii_lowercase().strip_suffix("-lrm")?.to_owned() + "-lru"),
        "notify-keyspace-events" => {
            Some(NotifyEvents::parse(&word.replace(OTHER_EVENTS, "")).ok()?.letters())
        }
        _ => {
            let (_, least) = WIDER.iter().find(|(name, _)| *name == row.name)?;
            let (number, from, to) = row.number(word).filter(|(number, ..)| number >= least)?;
            Some(number.clamp(from, to).to_string())
        }
    }
}
