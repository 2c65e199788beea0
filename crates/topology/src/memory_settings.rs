//! Which `maxmemory` and `maxmemory-policy` a node runs with after a start.
//!
//! Leaders evict for the smallest limit among a shard's nodes, by their own policy. So one node with an outdated file could empty
//! the cluster. It therefore takes over what CONFIG SET has changed on the nodes with the same file ([`inherit`]), and it defers
//! a setting that would cost keys until most nodes have it ([`in_force`]).

use serde::{Deserialize, Serialize};

/// Limits count as equal within this part: a percentage differs between like machines, and a full node is a little above its limit.
const TOLERANCE_PART: u64 = 16;

/// The two settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// `maxmemory`; [`u64::MAX`]: none.
    pub bytes: u64,
    /// `maxmemory-policy`.
    pub policy: String,
}

/// Those of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemorySettings {
    /// By its file and flags.
    pub configured: Limit,
    /// The operator's last word: the same, or what CONFIG SET said.
    pub wanted: Limit,
    /// What it goes by.
    pub running: Limit,
    /// Whether it has compared them with the other nodes' since its start.
    pub is_settled: bool,
}

/// Whether `bytes` are notably more than `limit`.
pub fn exceeds(bytes: u64, limit: u64) -> bool {
    bytes > limit.saturating_add(limit / TOLERANCE_PART)
}

/// What is wanted of a starting node in a cluster of `nodes`, of which `others` have answered.
pub fn inherit(own: &Limit, others: &[&MemorySettings], nodes: usize) -> Limit {
    let settled = || others.iter().filter(|other| other.is_settled);
    let is_alike = |bytes| !exceeds(bytes, own.bytes) && !exceeds(own.bytes, bytes);
    let alike = Vec::from_iter(settled().filter(|other| is_alike(other.configured.bytes)));
    let limits = alike.iter().map(|other| other.wanted.bytes);
    let bytes = if alike.iter().all(|other| other.wanted.bytes > other.configured.bytes) {
        limits.min()
    } else if alike.iter().all(|other| other.wanted.bytes < other.configured.bytes) {
        // A limit that was lowered on few nodes may be meant for those alone.
        limits.max().filter(|_| alike.len() * 2 > nodes)
    } else {
        None
    };
    let alike = settled().filter(|other| other.configured.policy == own.policy);
    let is_backed = may_overrule(own, alike.clone().count(), nodes);
    let policy = unanimous(alike.map(|other| &other.wanted.policy)).filter(|_| is_backed);
    Limit { bytes: bytes.unwrap_or(own.bytes), policy: policy.unwrap_or(&own.policy).clone() }
}

/// What that node goes by for now. Its shards take `needed` bytes, and its machine has room for `room`.
pub fn in_force(
    wanted: &Limit,
    others: &[&MemorySettings],
    nodes: usize,
    (needed, room): (u64, u64),
) -> Limit {
    let all = Vec::from_iter(others.iter().map(|other| &other.wanted).chain([wanted]));
    let mut limits = Vec::from_iter(all.iter().map(|limit| limit.bytes));
    limits.sort_unstable();
    // Silent nodes count as large ones.
    let median = limits[(nodes / 2).min(others.len())].min(room);
    let is_deferred = exceeds(needed, wanted.bytes) && exceeds(median, wanted.bytes);
    let policies = || all.iter().map(|limit| &limit.policy);
    let of_most = policies().find(|policy| policies().filter(|other| other == policy).count() * 2 > nodes);
    let running = others.iter().filter(|other| other.is_settled).map(|other| &other.running.policy);
    let so_far = unanimous(running.clone()).filter(|_| may_overrule(wanted, running.count(), nodes));
    Limit {
        bytes: if is_deferred { median } else { wanted.bytes },
        policy: of_most.or(so_far).unwrap_or(&wanted.policy).clone(),
    }
}

/// Whether so many others may give a node their policy. Few nodes do not turn a store into a cache.
fn may_overrule(own: &Limit, others: usize, nodes: usize) -> bool {
    own.policy != "noeviction" || others >= (nodes / 2 + 1).min(nodes.saturating_sub(1))
}

fn unanimous<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    values.next().filter(|first| values.all(|other| other == *first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(bytes: u64, policy: &str) -> Limit {
        Limit { bytes, policy: policy.into() }
    }

    fn node(configured: &Limit, wanted: &Limit) -> MemorySettings {
        let [configured, wanted, running] = [configured, wanted, wanted].map(Limit::clone);
        MemorySettings { configured, wanted, running, is_settled: true }
    }

    #[test]
    fn config_set_is_inherited_from_all_nodes_with_the_same_file() {
        let (file, set, edited) = (limit(100, "a"), limit(900, "b"), limit(500, "c"));
        let (changed, plain) = (&node(&file, &set), &node(&file, &file));
        let starting = &MemorySettings { is_settled: false, ..plain.clone() };
        assert_eq!(inherit(&limit(101, "a"), &[changed, starting], 3), set);
        assert_eq!(inherit(&file, &[changed, plain], 3), file);
        assert_eq!(inherit(&edited, &[changed, changed], 3), edited);
        let store = limit(100, "noeviction");
        let cache = &node(&store, &file);
        assert_eq!([inherit(&store, &[cache; 2], 3), inherit(&store, &[cache], 3)], [file.clone(), store]);
        let lowered = &node(&set, &file);
        assert_eq!([inherit(&set, &[lowered; 2], 3).bytes, inherit(&set, &[lowered], 3).bytes], [100, 900]);
    }

    #[test]
    fn what_would_cost_keys_waits_for_most_nodes() {
        let (new, old) = (limit(100, "a"), limit(900, "b"));
        let (before, after) = (&node(&old, &old), &node(&new, &new));
        assert_eq!(in_force(&new, &[before, before], 3, (500, 9000)), old);
        assert_eq!(in_force(&new, &[before], 3, (500, 9000)), old);
        assert_eq!(in_force(&new, &[before, after], 3, (500, 9000)), new);
        assert_eq!(in_force(&limit(900, "noeviction"), &[before], 3, (500, 9000)).policy, "noeviction");
        assert_eq!(in_force(&new, &[], 1, (500, 9000)), new);
        assert_eq!(in_force(&new, &[before, before], 3, (102, 9000)).bytes, 100, "the keys fit");
        assert_eq!(in_force(&new, &[before, before], 3, (500, 300)).bytes, 300, "the machine is smaller");
    }
}
