//! A full cache: in every fifth run the nodes have little memory, one less than the others, and a client keeps filling it.
//!
//! The policy is a volatile one, so keys without a deadline must stay whatever happens, also those that have just lost theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::RngExt;
use slotcast_base::id::GroupId;
use slotcast_session::context::Context;

use crate::client::Client;
use crate::connection::Request;
use crate::setting::PARTIAL_SEEDS;
use crate::workload::{FILLER_TAGS, command, filler_key};
use crate::world::World;

/// Each node's `maxmemory`.
const LIMITS: [u64; 3] = [64 << 10, 48 << 10, 64 << 10];
/// Keys of a hash tag. So few that their table's size does not depend on its hash seed.
const KEYS_A_TAG: usize = 7;
const VALUE_BYTES: usize = 1500;
/// Short enough to be over when the run is at rest (ms).
const TTL: &str = "400";
/// For eviction to make up for the last writes (ms). What was written in the rest of their time to live is beyond the limits.
const CATCHES_UP: u64 = 200;
/// Of a log without files. It has to hold what is written while a snapshot is sent, or the follower needs the next one at once.
pub const LOG_BYTES: usize = 128 << 10;
/// Between two writes (ms), at most.
const THINK: u64 = 4;
/// New keys without a deadline before the faults, and again from their start on. About 650 fill the lowest limit, and then every
/// write is rightly refused.
const KEPT_KEYS: usize = 200;

/// Whether a run has this setting.
pub fn is_full(seed: u64) -> bool {
    seed % 5 == 4 && seed <= PARTIAL_SEEDS
}

/// How many keys without a deadline a phase of the run may add; `None`: any number.
pub fn room_for_kept(seed: u64) -> Option<usize> {
    is_full(seed).then_some(KEPT_KEYS)
}

/// What it adds to a node's configuration. An empty node that is smaller than all others is rightly not let into a full cache, so a
/// replacement has their size.
pub fn configuration(seed: u64, node: usize, is_replacement: bool) -> String {
    let policy =
        ["volatile-lfu", "volatile-lru", "volatile-ttl", "volatile-adaptive"][seed as usize / 15 % 4];
    if is_full(seed) {
        let limit = LIMITS[if is_replacement { 0 } else { node }];
        // A share of so little would not hold one connection.
        format!("maxmemory {limit}\nmaxmemory-policy {policy}\nmaxmemory-clients 0")
    } else {
        String::new()
    }
}

/// Writes until told to stop.
pub async fn fill(mut client: Client, stop: Arc<AtomicBool>) -> Client {
    let value = "x".repeat(VALUE_BYTES);
    while !stop.load(Ordering::Relaxed) {
        client.pause(THINK).await;
        let tag = client.rng.random_range(0..FILLER_TAGS);
        let keys = [(); 3].map(|()| filler_key(tag, client.rng.random_range(0..KEYS_A_TAG)));
        let writes = keys.iter().map(|key| command(&["SET", key, &value, "PX", TTL]));
        client.request(&Request::Commands(writes.collect())).await;
    }
    client
}

/// Soon after the filling has stopped every node is within the lowest limit; how many keys were evicted. Only then, since
/// writes wait for room only some way beyond a limit.
///
/// The limits are those in force: a node that returns to more keys than its own allows goes by the others' until they fit.
pub fn check(world: &mut World, seed: u64) -> u64 {
    let fits = |world: &World| {
        let nodes = || world.nodes().iter().flatten().map(|node| &*node.server.context);
        let limit = |node: &Context| node.config.live().maxmemory.min(LIMITS[0]);
        let lowest = nodes().map(limit).min().unwrap_or(0);
        // The size of a replica's tables depends on how it got its keys. So a node may pass the lowest limit with keys that fit it elsewhere.
        let fitting = Vec::from_iter(nodes().filter(|node| node.used_memory() <= lowest).map(key_counts));
        let is_within = |node| fitting.contains(&key_counts(node)) && node.used_memory() <= limit(node);
        !is_full(seed) || nodes().all(is_within)
    };
    world.step_until(CATCHES_UP, fits);
    let counts = world.nodes().iter().flatten().map(|node| node.server.context.metrics.evicted_keys.count());
    let evicted = counts.max().unwrap_or(0);
    if is_full(seed) != (evicted > 0) || !fits(world) {
        let contexts = world.nodes().iter().flatten().map(|node| &node.server.context);
        let held = Vec::from_iter(contexts.map(|node| (node.used_memory(), node.config.live().maxmemory)));
        world.trace.violation(format!("{evicted} keys are evicted, and the nodes hold and allow {held:?}"));
    }
    evicted
}

/// How many keys each of a node's replicas has in each database.
fn key_counts(context: &Context) -> Vec<(GroupId, u32, i64)> {
    let mut counts = Vec::new();
    for (shard, first) in context.keyspaces.load().iter() {
        counts.extend(first.databases().map(|keyspace| (*shard, keyspace.number, keyspace.usage().keys)));
    }
    counts.retain(|(.., keys)| *keys > 0);
    counts.sort_unstable();
    counts
}
