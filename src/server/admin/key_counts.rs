//! INFO's section Keyspace at the standalone port of a node that lacks a replica of some shard, put together from other nodes' counts.

use std::collections::BTreeMap;

use slotcast_base::id::GroupId;
use slotcast_session::context::Context;

const TITLE: &str = "# Keyspace\r\n";

/// Keys, and those of them that expire, by database.
pub type Databases = BTreeMap<u32, (u64, u64)>;
/// One node's counts for each of its replicas.
pub type KeyCounts = BTreeMap<GroupId, Databases>;

/// Whether a reply of INFO has that section.
pub fn has_section(reply: &[u8]) -> bool {
    String::from_utf8_lossy(reply).contains(TITLE)
}

/// This node's counts.
pub fn own(context: &Context) -> KeyCounts {
    let mut counts = KeyCounts::new();
    for (shard, first) in context.keyspaces.load().iter() {
        let usages = first.usage_of_each().into_iter();
        let used = usages.filter(|(_, usage)| usage.keys > 0);
        counts.insert(
            *shard,
            used.map(|(number, usage)| (number, (usage.keys as u64, usage.volatile.max(0) as u64))).collect(),
        );
    }
    counts
}

/// INFO's text with the sum of these shards as that section.
pub fn with_section<'a>(text: &str, shards: impl Iterator<Item = &'a Databases>) -> String {
    let Some((before, rest)) = text.split_once(TITLE) else { return text.to_owned() };
    let mut sums = Databases::new();
    for (number, (keys, volatile)) in shards.flatten() {
        let sum = sums.entry(*number).or_default();
        *sum = (sum.0.saturating_add(*keys), sum.1.saturating_add(*volatile));
    }
    let lines = sums
        .iter()
        .map(|(number, (keys, volatile))| format!("db{number}:keys={keys},expires={volatile},avg_ttl=0\r\n"));
    let after = rest.split_inclusive('\n').skip_while(|line| line.starts_with("db"));
    [before, TITLE, &String::from_iter(lines), &String::from_iter(after)].concat()
}
