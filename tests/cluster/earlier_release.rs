//! A full cluster of this build and of the release that `SLOTCAST_EARLIER` names, which may need other amounts of memory for the same
//! keys. A node that only pretends to be of an earlier version needs the same.

use std::time::Duration;

use crate::full_cache::tag_led_by;
use crate::full_cache_client::{Cache, MB, named};
use crate::nodes::{Cluster, NODES};

const LIMIT: usize = 16 * MB;
/// Twice as many sets as fit, if a member takes only four bytes.
const SETS: usize = 2 * LIMIT / (200 * 4);
/// Sets that the cluster holds before the load begins, as it does at an upgrade.
const FIRST_SETS: usize = 200;
/// Nodes report their sizes at least so often.
const REPORTED: Duration = Duration::from_secs(1);

/// Each node leads a shard, and only the first one is upgraded.
fn mixed(policy: &str) -> (Cluster, Cache) {
    let earlier = std::env::var("SLOTCAST_EARLIER").expect("SLOTCAST_EARLIER names a binary");
    let flags = ["--maxmemory", &LIMIT.to_string(), "--maxmemory-policy", policy];
    let mut cluster = Cluster::planned(NODES, "earlier-release", &flags);
    for n in 1..NODES {
        // It takes the place of the binary, which is the next word.
        cluster
            .through
            .insert(n, ["sh", "-c", r#"shift; exec "$0" "$@""#, &earlier].map(String::from).into());
    }
    cluster.run_all();
    cluster.serves();
    cluster.is_led_at_home();
    let cache = Cache::at(&cluster.ports);
    (cluster, cache)
}

/// Adds sets of 200 ids to the upgraded node's shard, until one is refused or all are written. Returns the refusal.
fn add_sets(cluster: &Cluster, cache: &mut Cache) -> Option<String> {
    let tag = tag_led_by(cache, cluster.ports[0]);
    let ids = Vec::from_iter((0..200).map(|id| (100_000 + 37 * id).to_string()));
    let ids = Vec::from_iter(ids.iter().map(String::as_str));
    let mut add = |keys: &[String]| {
        let replies = cache.each("SADD", keys, &ids);
        replies.iter().find_map(|reply| Some(reply.as_error()?.into_owned()))
    };
    assert_eq!(add(&named(&tag, 0..FIRST_SETS)), None);
    std::thread::sleep(REPORTED);
    named(&tag, FIRST_SETS..SETS).chunks(20).find_map(add)
}

#[track_caller]
fn assert_full_and_within_limits(cluster: &Cluster, cache: &mut Cache) {
    cluster.has_equal_copies();
    let peaks = cache.figures("used_memory_peak");
    assert!(peaks.iter().all(|peak| *peak <= LIMIT * 11 / 10), "{peaks:?} bytes at a limit of {LIMIT}");
    assert!(cache.used() > LIMIT * 9 / 10, "only {} bytes are used", cache.used());
}

#[test]
#[ignore = "needs SLOTCAST_EARLIER: scripts/test --long"]
fn a_new_leader_evicts_for_the_limit_of_an_earlier_follower() {
    let (cluster, mut cache) = mixed("allkeys-lru");
    assert_eq!(add_sets(&cluster, &mut cache), None);
    assert_full_and_within_limits(&cluster, &mut cache);
}

#[test]
#[ignore = "needs SLOTCAST_EARLIER: scripts/test --long"]
fn a_new_leader_refuses_what_an_earlier_follower_has_no_room_for() {
    let (cluster, mut cache) = mixed("noeviction");
    let refusal = add_sets(&cluster, &mut cache);
    assert!(refusal.as_ref().is_some_and(|error| error.starts_with("OOM")), "{refusal:?}");
    assert_full_and_within_limits(&cluster, &mut cache);
}
