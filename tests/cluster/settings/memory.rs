//! A node that starts with another `maxmemory` or policy than its cluster runs with.

use super::{has_no_remarks, is_good, replace, restart, said, until};
use crate::full_cache_client::{Cache, named};
use crate::nodes::{Cluster, NODES};

const SMALL: [&str; 4] = ["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"];

/// Writes about three megabytes.
fn fill(cluster: &Cluster) -> Vec<String> {
    let keys = named("key", 0..300);
    let value = "v".repeat(10_000);
    std::thread::scope(|threads| {
        for keys in keys.chunks(30) {
            threads.spawn(|| keys.iter().for_each(|key| _ = cluster.ask(&["SET", key, &value])));
        }
    });
    keys
}

/// Once each node leads its shard again, all keys are there and all shards take writes.
#[track_caller]
fn has_all(cluster: &Cluster, keys: &[String]) {
    cluster.is_led_at_home();
    let mut cache = Cache::at(&cluster.ports);
    cache.write(&named("more", 0..30), 10, &[]);
    assert_eq!(cache.count(keys), keys.len());
}

#[test]
fn config_set_outlasts_absence_restart_and_replacement() {
    let mut cluster = Cluster::start("kept-limit", &SMALL);
    is_good(&cluster, 0, "");
    cluster.stop(2);
    (0..2).for_each(|n| {
        assert_eq!(said(&cluster, n, "CONFIG SET maxmemory 64mb maxmemory-policy noeviction"), "OK")
    });
    cluster.run(2);
    is_good(&cluster, 2, "maxmemory is 64mb by CONFIG SET, and 1mb in the configuration");
    let keys = fill(&cluster);
    restart(&mut cluster, 0, &[]);
    has_all(&cluster, &keys);
    replace(&mut cluster, 1, &[]);
    has_all(&cluster, &keys);
    (0..NODES).for_each(|n| {
        until(&cluster, n, "CONFIG GET maxmemory-policy", |policy| policy.contains("noeviction"))
    });
    restart(&mut cluster, 2, &["--maxmemory", "32mb"]);
    is_good(&cluster, 2, &format!(":{} (32mb)", cluster.ports[2]));
}

#[test]
fn an_edit_that_costs_keys_takes_effect_when_most_nodes_have_it() {
    let mut cluster = Cluster::start("lowered-limit", &["--maxmemory", "64mb"]);
    let keys = fill(&cluster);
    restart(&mut cluster, 0, &SMALL);
    has_all(&cluster, &keys);
    is_good(&cluster, 1, "maxmemory 1mb waits until most nodes have it");
    is_good(&cluster, 1, "maxmemory-policy allkeys-lru waits");
    (1..NODES).for_each(|n| restart(&mut cluster, n, &SMALL));
    has_no_remarks(&cluster);
    cluster.eventually("the new limit holds", || Cache::at(&cluster.ports).used() <= 1 << 20);
}
