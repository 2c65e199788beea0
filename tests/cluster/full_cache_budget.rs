//! One budget of memory a node: its shards share it, its limit binds their leaders, and the process stays near it.

use std::time::Duration;

use slotcast_testkit::usage;

use crate::full_cache::{ONE_SHARD, leader, tag_led_by};
use crate::full_cache_cases::limit;
use crate::full_cache_client::{Cache, FOR_AN_HOUR, MB, VALUE, at_last, is_ok, named};
use crate::nodes::{Cluster, Connection, NODES, ask};
use crate::standalone::{OFFSET, planned};

/// The length of values where many bytes are wanted.
const LARGE: usize = 16_000;
const LRU: [&str; 2] = ["--maxmemory-policy", "allkeys-lru"];

/// Fills nodes to 80 %, lets the cluster grow until it has so many nodes and shards, and misses no key.
fn grows_without_evicting(name: &str, nodes: usize, grow: fn(&mut Cluster), grown: (usize, usize)) {
    const LIMIT: usize = 16 * MB;
    let flags = ["--maxmemory", &LIMIT.to_string(), "--maxmemory-policy", "allkeys-lru"];
    let mut cluster = Cluster::of(nodes, name, &flags);
    let mut cache = Cache::at(&cluster.ports);
    cache.maxmemory = LIMIT;
    let keys = cache.fill("key", LARGE, &[], LIMIT * 8 / 10);
    grow(&mut cluster);
    let says = |port, words: &[&str], expected: &str| ask(port, words).is_ok_and(|answer| answer == expected);
    let (nodes, shards) = grown;
    cluster.eventually("the cluster has grown", || {
        let listed = ask(cluster.ports[0], &["CLUSTER", "NODES"]).unwrap_or_default();
        let leaders = listed.lines().filter(|line| line.split(' ').count() > 8).count();
        let is_arranged = |port: &u16| {
            says(*port, &["CLUSTER", "ARRANGE"], "*0") && says(*port, &["CLUSTER", "HEALTH"], "*1")
        };
        // Two elements for each shard that a node has a copy of.
        let has_shards = nodes > NODES
            || says(cluster.ports[0], &["INVALIDATIONS", "STATUS"], &format!("*{}", 2 * shards));
        leaders == nodes && has_shards && cluster.ports.iter().all(is_arranged)
    });
    let mut cache = Cache::at(&cluster.ports);
    assert_eq!(cache.count(&keys), keys.len());
    assert!(!cache.has_evicted());
}

#[test]
fn growing_from_one_node_to_three_evicts_nothing() {
    grows_without_evicting("full-to-three", 1, |cluster| (0..2).for_each(|_| _ = cluster.add()), (3, 3));
}

#[test]
fn growing_from_three_shards_to_twelve_evicts_nothing() {
    let split = |cluster: &mut Cluster| _ = cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "12"]);
    grows_without_evicting("full-to-twelve", NODES, split, (3, 12));
}

#[test]
fn a_fourth_node_evicts_nothing() {
    grows_without_evicting("full-fourth", NODES, |cluster| _ = cluster.add(), (4, 4));
}

#[test]
fn one_hash_tag_may_fill_a_node_without_eviction() {
    const LIMIT: usize = 12 * MB;
    let cluster = Cluster::start("full-tag", &[]);
    let mut cache = Cache::at(&cluster.ports);
    limit(&mut cache, LIMIT, "allkeys-lru");
    let keys = cache.fill("{tag}", VALUE, &[], LIMIT * 85 / 100);
    assert_eq!(cache.count(&keys), keys.len());
    assert!(!cache.has_evicted());
}

#[test]
fn without_eviction_one_hash_tag_may_fill_a_node_and_then_all_shards_refuse() {
    const LIMIT: usize = 12 * MB;
    let cluster = Cluster::start("full-tag-noeviction", &[]);
    let mut cache = Cache::at(&cluster.ports);
    limit(&mut cache, LIMIT, "noeviction");
    let [large, other] = [0, 1].map(|n| tag_led_by(&mut cache, cluster.ports[n]));
    let keys = cache.fill(&large, VALUE, &[], LIMIT * 85 / 100);
    cache.fill_until_refused(&format!("{large}:more"), LIMIT / 4);
    cluster.has_equal_copies();
    cache.fill_until_refused(&other, LIMIT / 10);
    let used = cache.used();
    assert!((LIMIT * 95 / 100..=LIMIT * 11 / 10).contains(&used), "{used} bytes are used");
    assert_eq!(cache.count(&keys), keys.len());
}

/// Three nodes with these limits, in megabytes, whose leaders know the smallest.
///
/// The limits are flags, because a node that is still starting would take over another's CONFIG SET.
fn differing(name: &str, flags: &[&str], limits: [usize; NODES]) -> Cluster {
    let mut cluster = planned(NODES, name, flags);
    for (n, megabytes) in limits.into_iter().enumerate() {
        cluster.run_with(n, &["--maxmemory", &(megabytes * MB).to_string()]);
    }
    cluster.serves();
    cluster.is_led_at_home();
    let smallest = limits.into_iter().filter(|megabytes| *megabytes > 0).min().unwrap();
    leaders_know_limit(&cluster, smallest * MB);
    cluster
}

/// Waits until the leaders of up to three shards refuse a Bloom filter that exceeds this limit. A node tells its limit a moment after it
/// begins to serve. Until then the filter is taken.
fn leaders_know_limit(cluster: &Cluster, bytes: usize) {
    let mut cache = Cache::at(&cluster.ports);
    // This takes 4 % more than the limit. At 1/16 more, a starting node would defer its limit.
    let capacity = (bytes * 3 / 4).to_string();
    // One in each third of the slots.
    for key in ["b", "c", "a"] {
        at_last(|| {
            let reply = cache.each("BF.RESERVE", &[key.to_owned()], &["0.01", &capacity]).remove(0);
            if reply.as_error().is_some_and(|error| error.starts_with("OOM ")) {
                return Ok(());
            }
            cluster.ask(&["DEL", key]);
            cluster.has_equal_copies();
            Err(format!("a filter of more than {bytes} bytes gets {reply}"))
        });
    }
}

/// No node is, or has been, more than a tenth beyond its limit.
#[track_caller]
fn assert_within(cache: &mut Cache, limits: [usize; NODES]) {
    let peaks = cache.figures("used_memory_peak");
    let is_within = |(peak, limit): (&usize, usize)| limit == 0 || *peak <= limit * MB * 11 / 10;
    assert!(peaks.iter().zip(limits).all(is_within), "{peaks:?} bytes at limits of {limits:?} MB");
}

/// The smallest limit is the second node's.
fn evicts_for_the_smallest(name: &str, limits: [usize; NODES]) {
    let cluster = differing(name, &LRU, limits);
    let (mut cache, smallest) = (Cache::at(&cluster.ports), limits[1] * MB);
    cache.maxmemory = smallest;
    // All shards, and then only one that another node leads.
    for prefix in ["key".to_owned(), tag_led_by(&mut cache, cluster.ports[0])] {
        for keys in named(&prefix, 0..smallest / VALUE * 3 / 2).chunks(500) {
            cache.write(keys, VALUE, &[]);
            assert_within(&mut cache, limits);
        }
    }
    cluster.has_equal_copies();
    assert_within(&mut cache, limits);
    assert!(cache.used() > smallest * 8 / 10, "only {} bytes are left", cache.used());
}

#[test]
fn nodes_with_different_limits_each_stay_within_their_own() {
    evicts_for_the_smallest("full-differing", [32, 12, 24]);
}

#[test]
fn nodes_without_a_limit_evict_for_one_that_has_one() {
    evicts_for_the_smallest("full-one-limit", [0, 12, 0]);
}

#[test]
fn a_leader_evicts_for_its_followers_from_every_database() {
    let cluster = differing("full-databases", [ONE_SHARD, LRU].as_flattened(), [64, 8, 8]);
    let mut cache = Cache::at(&cluster.ports);
    let mut client = Connection::open(cluster.ports[0] + OFFSET);
    for database in [1, 2] {
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
        for key in 0..100 {
            assert_eq!(client.ask(&format!("SETRANGE key:{key} 59999 x")), ":60000");
        }
    }
    cluster.has_equal_copies();
    assert_within(&mut cache, [8; NODES]);
    assert!(cache.used() > 7 * MB, "only {} bytes are left", cache.used());
}

#[test]
fn without_eviction_a_leader_refuses_what_a_follower_has_no_room_for() {
    for (name, limits) in [("full-refusing", [48, 12, 24]), ("full-refusing-unlimited", [0, 12, 0])] {
        let cluster = differing(name, &["--maxmemory-policy", "noeviction"], limits);
        let mut cache = Cache::at(&cluster.ports);
        cache.maxmemory = limits[1] * MB;
        let tag = tag_led_by(&mut cache, cluster.ports[0]);
        cache.fill_until_refused(&tag, 14 * MB);
        cluster.has_equal_copies();
        assert_within(&mut cache, limits);
        assert!(cache.used() > 10 * MB && !cache.has_evicted(), "{} bytes are used", cache.used());
    }
}

/// Three nodes with one limit, of which the first holds the same keys in a tenth of the limit less than the others.
fn with_smaller_tables_on_the_first(name: &str, flags: &[&str], limit: usize) -> Cluster {
    let memory = ["--maxmemory", &limit.to_string(), "--activedefrag", "no"];
    let mut cluster = Cluster::start(name, &[&memory, flags].concat());
    let mut cache = Cache::at(&cluster.ports);
    // A table shrinks only when less than an eighth of it is used, but a snapshot brings one that fits.
    let keys = named("{small}", 0..60_000);
    cache.write(&keys, 1, &[]);
    cache.each("DEL", &keys[20_000..], &[]);
    cluster.has_equal_copies();
    assert!(is_ok(&cache.ask(cluster.ports[0], &["SAVE"])));
    cluster.stop(0);
    cluster.run(0);
    cluster.serves();
    cluster.is_led_at_home();
    cluster.has_equal_copies();
    let used = Cache::at(&cluster.ports).figures("used_memory");
    assert!(used[1..].iter().all(|other| used[0] + limit / 10 < *other), "{used:?} bytes are used");
    cluster
}

#[test]
fn a_leader_evicts_for_followers_whose_tables_are_larger() {
    const LIMIT: usize = 6 * MB;
    let cluster =
        with_smaller_tables_on_the_first("full-tables", &["--maxmemory-policy", "volatile-lru"], LIMIT);
    let mut cache = Cache::at(&cluster.ports);
    let tag = tag_led_by(&mut cache, cluster.ports[0]);
    cache.write(&named(&tag, 0..LIMIT / VALUE), VALUE, FOR_AN_HOUR);
    at_last(|| {
        let used = cache.used();
        (LIMIT * 95 / 100..=LIMIT).contains(&used).then_some(()).ok_or(format!("{used} bytes are used"))
    });
    // The followers have no keys of their own shards to evict for these.
    cache.write(&named("key", 0..100), VALUE, FOR_AN_HOUR);
    // A follower makes the room that the first node asks for in a shard without evictable keys.
    let other = tag_led_by(&mut cache, cluster.ports[1]);
    cache.each("DEL", &named(&tag, 0..LIMIT / VALUE), &[]);
    cache.each("DEL", &named("key", 0..100), &[]);
    cache.write(&named(&other, 0..LIMIT / VALUE), VALUE, FOR_AN_HOUR);
    let reply = cache.each("BF.RESERVE", &[tag], &["0.01", &(LIMIT / 20).to_string()]).remove(0);
    assert!(is_ok(&reply), "{reply}");
}

#[test]
fn a_write_right_after_the_limit_is_lifted_on_all_nodes_is_taken() {
    let cluster = Cluster::start("full-lifted", &ONE_SHARD);
    let leader = leader(&mut Cache::at(&cluster.ports));
    let set =
        |n: usize, bytes| ask(cluster.ports[n % NODES], &["CONFIG", "SET", "maxmemory", bytes]).unwrap();
    let write = || ask(cluster.ports[leader], &["SET", "key", "value"]).unwrap();
    assert_eq!(write(), "+OK");
    (0..NODES).for_each(|n| assert_eq!(set(n, "1"), "+OK"));
    assert!(write().starts_with("-OOM"));
    // The leader has the followers' limits only once it has heard of them, and the last of them is lifted late.
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!([set(leader + 1, "0"), set(leader, "0")], ["+OK"; 2]);
    std::thread::sleep(Duration::from_millis(10));
    std::thread::scope(|threads| {
        let written = threads.spawn(write);
        // As late as a report comes when the one before it was lost.
        std::thread::sleep(Duration::from_millis(600));
        assert_eq!(set(leader + 2, "0"), "+OK");
        assert_eq!(written.join().unwrap(), "+OK");
    });
}

#[test]
fn keys_that_are_written_over_and_over_leave_a_node_near_maxmemory() {
    const LIMIT: usize = 64 * MB;
    let cluster = Cluster::start("full-resident", &[]);
    let mut cache = Cache::at(&cluster.ports);
    limit(&mut cache, LIMIT, "allkeys-lru");
    let keys = named("key", 0..20 * MB / LARGE);
    (0..8).for_each(|_| cache.write(&keys, LARGE, &[]));
    let pids = cache.figures("process_id");
    at_last(|| {
        let resident: Vec<usize> =
            pids.iter().map(|pid| usage::memory(*pid as u32, "RssAnon").unwrap()).collect();
        let is_near = resident.iter().all(|bytes| *bytes <= 2 * LIMIT);
        is_near.then_some(()).ok_or(format!("the nodes hold {resident:?} bytes"))
    });
}

/// Three times `maxmemory` is written while a follower is away: more than any log in memory may hold.
fn catches_up_from_the_log(name: &str, leave: fn(&mut Cluster, usize), come_back: fn(&mut Cluster, usize)) {
    let flags = [ONE_SHARD, ["--maxmemory", "32mb"], ["--maxmemory-policy", "allkeys-lru"]];
    let mut cluster = Cluster::start(name, flags.as_flattened());
    cluster.has_equal_copies();
    let leader = leader(&mut Cache::at(&cluster.ports));
    let follower = (leader + 1) % NODES;
    let logged = cluster.log(follower).len();
    leave(&mut cluster, follower);
    let mut cache = Cache::at(&[cluster.ports[leader]]);
    cache.maxmemory = 32 * MB;
    cache.write(&named("key", 0..100_000_000 / LARGE), LARGE, &[]);
    come_back(&mut cluster, follower);
    cluster.serves();
    cluster.has_equal_copies();
    assert!(!cluster.log(follower)[logged..].contains("installing a snapshot"), "it needs a snapshot");
}

#[test]
fn a_stopped_follower_catches_up_without_a_snapshot() {
    let stop = |cluster: &mut Cluster, n| cluster.signal(n, "STOP");
    catches_up_from_the_log("full-stopped", stop, |cluster, n| cluster.signal(n, "CONT"));
}

#[test]
fn a_killed_follower_catches_up_without_a_snapshot() {
    catches_up_from_the_log("full-killed", Cluster::kill, Cluster::run);
}
