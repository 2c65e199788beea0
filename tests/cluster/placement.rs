//! Where replicas go: over the zones, and only where they fit.

use std::ops::Range;
use std::time::{Duration, Instant};

use slotcast_testkit::poll;
use slotcast_wire::slot::slot_of;

use crate::full_cache_client::{Cache, MB, at_last, named};
use crate::luck::reply;
use crate::migrations::{has_slots, id, migrate};
use crate::nodes::{Cluster, Connection, LIMIT, ask, is_arranged};
use crate::standalone::OFFSET;
use crate::writer::Writer;

/// Neighbours share a zone, so a placement by address would give it a majority.
const ZONES: [&str; 6] = ["a", "a", "b", "b", "c", "c"];
const QUICK_TAKEOVER: [&str; 2] = ["--cluster-replace-after", "1"];

/// The reply's strings and numbers, with spaces between them.
fn said(port: u16, request: &str) -> String {
    reply(&mut Connection::open(port), request).replace('\n', " ")
}

#[track_caller]
fn until(port: u16, request: &str, holds: impl Fn(&str) -> bool) {
    poll::value(LIMIT, || said(port, request), |reply| holds(reply));
}

#[track_caller]
fn is_good(port: u16) {
    until(port, "CLUSTER HEALTH", |health| health == "good");
}

fn configure(ports: &[u16], settings: &str) {
    ports.iter().for_each(|port| assert_eq!(said(*port, &format!("CONFIG SET {settings}")), "+OK"));
}

fn nodes_in(zone: &str) -> impl Iterator<Item = usize> {
    (0..ZONES.len()).filter(move |n| ZONES[*n] == zone)
}

/// Kills a zone under writes. All shards and the metadata group go on, and nothing is missing.
fn survives(cluster: &mut Cluster, zone: &str) {
    cluster.write(0..24);
    let writer = Writer::start(cluster);
    nodes_in(zone).for_each(|n| cluster.kill(n));
    cluster.has(0..24);
    assert_eq!(cluster.ask(&["ACL", "SETUSER", &format!("without-{zone}")]), "+OK");
    cluster.write(24..48);
    writer.stop(cluster);
}

fn restart(cluster: &mut Cluster, zone: &str) {
    nodes_in(zone).for_each(|n| cluster.run_with(n, &["--availability-zone", zone]));
    cluster.serves();
    is_good(cluster.ports[0]);
}

#[test]
fn six_nodes_in_three_zones_survive_the_loss_of_each() {
    let flags = ZONES.map(|zone| vec!["--availability-zone".to_owned(), zone.to_owned()]);
    let mut cluster = Cluster::start_differing("zones", &[], &flags);
    is_good(cluster.ports[0]);
    for zone in ["a", "b"] {
        survives(&mut cluster, zone);
        restart(&mut cluster, zone);
    }
    survives(&mut cluster, "c");
}

#[test]
fn replicas_spread_when_zones_are_set_later_and_when_a_zone_returns() {
    let mut cluster = Cluster::of(6, "zones-later", &QUICK_TAKEOVER);
    let first = cluster.ports[0];
    assert!(!said(first, "HELLO").contains("zone") && !said(first, "CLUSTER SHARDS").contains("zone"));
    configure(&cluster.ports, "availability-zone a");
    let remark = "good The loss of zone a would stop the metadata group and shards 1, 2, 3, 4, 5, 6.";
    until(first, "CLUSTER HEALTH", |health| health.starts_with(remark));
    assert!(said(first, "HELLO").ends_with("availability_zone a"));
    assert!(ask(first, &["INFO", "server"]).unwrap().contains("availability_zone:a\r\n"));
    configure(&cluster.ports[2..4], "availability-zone b");
    configure(&cluster.ports[4..], "availability-zone c");
    until(first, "CLUSTER SHARDS", |shards| shards.matches("availability-zone a").count() == 2);
    until(first, "CLUSTER SLOTS", |slots| slots.contains("availability-zone c"));
    is_good(first);
    survives(&mut cluster, "c");
    until(first, "CLUSTER ARRANGE", str::is_empty);
    until(first, "CLUSTER HEALTH", |health| {
        health.contains("would stop") && !health.contains("replicas live")
    });
    restart(&mut cluster, "c");
    survives(&mut cluster, "a");
}

#[test]
fn zones_count_once_all_nodes_are_upgraded() {
    let mut cluster = Cluster::planned(2, "zones-upgrade", &["--availability-zone", "a"]);
    cluster.version = Some(5);
    cluster.run(1);
    cluster.version = None;
    cluster.run(0);
    cluster.serves();
    cluster.add();
    cluster.serves();
    assert!(!said(cluster.ports[0], "CLUSTER SHARDS").contains("zone"));
    cluster.kill(1);
    cluster.run(1);
    until(cluster.ports[0], "CLUSTER SHARDS", |shards| shards.matches("availability-zone a").count() == 3);
}

/// Four nodes that are 80% full, of which the last has died and is not taken over; its id, and the keys.
fn without_room(name: &str, policy: &str) -> (Cluster, String, Vec<String>) {
    let flags = [&QUICK_TAKEOVER[..], &["--maxmemory", "5mb", "--maxmemory-policy", policy]].concat();
    let mut cluster = Cluster::of(4, name, &flags);
    is_good(cluster.ports[0]);
    // A tag in each shard.
    let in_each_shard =
        |numbers: Range<usize>| ["{b}", "{c}", "{d}", "{a}"].map(|tag| named(tag, numbers.clone())).concat();
    let (keys, dead) = (in_each_shard(0..21), id(cluster.ports[3]));
    Cache::at(&cluster.ports).write(&keys, 64_000, &[]);
    cluster.kill(3);
    let is_overdue =
        |health: &str| (3..60).any(|time| health.contains(&format!("has not answered for {time} s")));
    until(cluster.ports[0], "CLUSTER HEALTH", is_overdue);
    let mut cache = Cache::at(&cluster.ports[..3]);
    assert!(cache.used() < 9 * MB / 2 && !cache.has_evicted(), "a node holds {} bytes", cache.used());
    cache.write(&in_each_shard(21..23), 1, &[]);
    until(cluster.ports[0], "CLUSTER HEALTH", |health| {
        health.contains("waits for room. Start or replace that node")
    });
    until(cluster.ports[0], "CLUSTER ARRANGE", |steps| steps.matches("waits for room").count() == 3);
    (cluster, dead, keys)
}

#[test]
fn a_takeover_waits_until_there_is_room() {
    let (cluster, _, keys) = without_room("no-room", "noeviction");
    let steps = said(cluster.ports[0], "MULTI\r\nCLUSTER ARRANGE\r\nEXEC");
    assert!(steps.contains("with replicas on"), "a transaction cannot wait for sizes: {steps}");
    configure(&cluster.ports[..3], "maxmemory 8mb");
    let mut cache = Cache::at(&cluster.ports[..3]);
    at_last(|| match cache.figures("used_memory") {
        used if used.iter().all(|used| *used > 5 * MB) => Ok(()),
        used => Err(format!("not every node has every shard: {used:?}")),
    });
    assert_eq!(cache.count(&keys), keys.len());
}

#[test]
fn a_cache_evicts_for_a_dead_node_only_when_that_is_removed() {
    let (cluster, dead, keys) = without_room("no-room-cache", "allkeys-lru");
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &dead]), "+OK");
    cluster.eventually("three nodes hold all", || is_arranged(cluster.ports[0]));
    let left = Cache::at(&cluster.ports[..3]).count(&keys);
    assert!((keys.len() / 2..keys.len()).contains(&left), "{left} keys are left");
}

/// Each node is full with one shard, so the node that is left in the zone has to evict before it can take the other.
#[test]
fn a_full_cache_keeps_its_zones_when_a_node_is_removed() {
    let zones = ZONES.map(|zone| vec!["--availability-zone".to_owned(), zone.to_owned()]);
    let flags = ["--cluster-shards", "2", "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"];
    let cluster = Cluster::start_differing("zones-full", &flags, &zones);
    let first = cluster.ports[0];
    is_good(first);
    let keys = named("key", 0..160);
    Cache::at(&cluster.ports).write(&keys, 64_000, &[]);
    let mut last_in_zone = Cache::at(&cluster.ports[4..5]);
    assert!(last_in_zone.used() > 7 * MB / 2);
    let leaving = id(cluster.ports[5]);
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &leaving]), "+OK");
    at_last(|| {
        let used = last_in_zone.used();
        assert!(used <= 4 * MB * 135 / 100, "it holds {used} bytes");
        let health = said(first, "CLUSTER HEALTH");
        assert!(!health.contains("would stop"), "{health}");
        if health == "good" && !said(first, "CLUSTER NODES").contains(&leaving) {
            Ok(())
        } else {
            Err(health)
        }
    });
    at_last(|| {
        let left = Cache::at(&cluster.ports[..5]).count(&keys);
        if (48..=66).contains(&left) {
            Ok(())
        } else {
            Err(format!("{left} keys are left, and one node has room for 64"))
        }
    });
}

#[test]
fn slots_wait_for_room_on_the_followers_of_their_target() {
    let cluster = Cluster::of(6, "small-follower", &["--cluster-shards", "2"]);
    is_good(cluster.ports[0]);
    let leader = |slots: &str| {
        let leads = |port: &u16| {
            let nodes = ask(*port, &["CLUSTER", "NODES"]).unwrap();
            nodes.lines().any(|line| line.contains("myself") && line.contains(slots))
        };
        cluster.ports.iter().position(leads).unwrap()
    };
    let [source, target] = [" 0-", "-16383"].map(leader);
    // The tag's slot is 0.
    Cache::at(&cluster.ports).write(&named("{06S}", 0..100), 64_000, &[]);
    let is_empty = |n: &usize| Cache::at(&cluster.ports[*n..=*n]).used() < MB;
    let followers = || (0..6).filter(|n| *n != target).filter(is_empty);
    cluster.eventually("the source's replicas have the keys", || followers().count() == 2);
    let follower = cluster.ports[followers().next().unwrap()];
    configure(&[follower], "maxmemory 2mb");
    let mut small = Cache::at(&[follower]);
    // A refused write shows that the leader has heard of the limit.
    until(cluster.ports[target], "SETRANGE {a}probe 3000000 x", |reply| reply.contains("OOM"));
    assert_eq!(said(cluster.ports[target], "DEL {a}probe"), ":1");

    migrate(&cluster, source, target);
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(2) {
        assert!(small.used() < 4 * MB);
        std::thread::sleep(Duration::from_millis(20));
    }
    configure(&[follower], "maxmemory 0");
    has_slots(&cluster, target);
}

#[test]
fn a_new_node_that_is_too_small_for_all_databases_gets_no_replica() {
    let mut cluster = Cluster::planned(1, "small-node", &[]);
    let first = cluster.ports[0];
    cluster.run_with(0, &["--cluster-shards", "1", "--standalone-port", &(first + OFFSET).to_string()]);
    cluster.serves();
    assert_eq!(said(first + OFFSET, "SELECT 1\r\nSETRANGE large 3000000 x"), "+OK :3000001");
    let small = cluster.add_with(&["--maxmemory", "2mb"]);
    let remark = format!("No shard fits into 127.0.0.1:{}", cluster.ports[small]);
    until(first, "CLUSTER HEALTH", |health| health.contains(&remark) && health.contains("waits for room"));
    cluster.write(0..10);
    configure(&cluster.ports[small..], "maxmemory 0");
    cluster.has_equal_copies();
}

#[test]
fn a_node_that_is_too_small_does_not_replace_a_lost_one() {
    let mut cluster = Cluster::start("small-replacement", &[]);
    is_good(cluster.ports[0]);
    cluster.ask(&["SETRANGE", "large", "3000000", "x"]);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.dir.join("2")).unwrap();
    cluster.run_with(2, &["--maxmemory", "2mb"]);
    cluster.says(2, "raise its maxmemory");
    cluster.write(0..10);
    configure(&cluster.ports[2..], "maxmemory 0");
    until(cluster.ports[0], "CLUSTER HEALTH", |health| health.starts_with("good Settings of"));
    cluster.has_equal_copies();
}

#[test]
fn a_fourth_node_is_sent_no_keys_that_have_left_its_shards() {
    let mut cluster = Cluster::start("fourth-node", &[]);
    let first = cluster.ports[0];
    let keys = named("key", 0..1000);
    Cache::at(&cluster.ports).write(&keys, 8000, &[]);
    let fourth = cluster.add();
    let port = cluster.ports[fourth];
    let leads = |nodes: &str| {
        nodes.lines().any(|line| line.contains(&format!(":{port}@")) && !line.ends_with("connected"))
    };
    cluster.eventually("it leads its shard", || {
        is_arranged(first) && ask(first, &["CLUSTER", "NODES"]).is_ok_and(|nodes| leads(&nodes))
    });
    // Another node has led the new shard, beside the one that gave slots.
    assert!((0..fourth).any(|n| cluster.log(n).contains("shard-4: leadership goes home")));
    let snapshots =
        std::fs::read_dir(cluster.dir.join(fourth.to_string()).join("snapshots")).unwrap().count();
    assert!(snapshots >= 2, "its two older shards have come as logs");
    assert_eq!(Cache::at(&cluster.ports).count(&keys), keys.len());
}

#[test]
fn a_replacement_is_sent_no_keys_that_have_left_its_shards() {
    let mut cluster = Cluster::start("source-replaced", &[]);
    cluster.is_led_at_home();
    // The tag's slot is 0.
    let keys = named("{06S}", 0..10);
    Cache::at(&cluster.ports).write(&keys, 1000, &[]);
    // The source keeps some keys, so that equal digests show its arrival.
    cluster.write(0..24);
    migrate(&cluster, 0, 1);
    has_slots(&cluster, 1);
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.dir.join("0")).unwrap();
    cluster.run(0);
    cluster.serves();
    cluster.has_equal_copies();
    assert!(cluster.log(0).contains("installing a snapshot"), "the source has come as a log");
    assert_eq!(Cache::at(&cluster.ports).count(&keys), keys.len());
}

#[test]
fn a_node_leaves_a_cache_of_six_and_no_key_is_evicted() {
    let cluster = Cluster::of(6, "leaving-cache", &["--maxmemory-policy", "allkeys-lru"]);
    let first = cluster.ports[0];
    is_good(first);
    let keys = named("key", 0..4000);
    let mut cache = Cache::at(&cluster.ports);
    cache.write(&keys, 1000, &[]);
    // Five nodes hold the keys at 94%, and a fourth replica beside three would take 104%.
    let mean = cache.figures("used_memory").iter().sum::<usize>() / 6;
    configure(&cluster.ports, &format!("maxmemory {}", mean * 100 / 78));
    let leaving = id(cluster.ports[5]);
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &leaving]), "+OK");
    until(first, "CLUSTER NODES", |nodes| !nodes.contains(&leaving));
    assert_eq!(Cache::at(&cluster.ports[..5]).count(&keys), keys.len());
}

#[test]
fn health_gives_the_command_that_relieves_nodes_before_they_are_full() {
    let cluster = Cluster::of(6, "crowded", &["--maxmemory", "8mb"]);
    let first = cluster.ports[0];
    is_good(first);
    let tags = (0..).map(|n| format!("{{tenant{n}}}")).filter(|tag| slot_of(tag.as_bytes()) < 2000);
    let keys = Vec::from_iter(tags.take(4).flat_map(|tag| named(&tag, 0..26)));
    let mut cache = Cache::at(&cluster.ports);
    cache.write(&keys, 64_000, &[]);
    assert!((6 * MB..7 * MB).contains(&cache.used()));

    // This node is empty, and has to ask another which slots are large.
    let advice = || said(cluster.ports[4], "CLUSTER HEALTH");
    let advice =
        poll::value(LIMIT, advice, |health| health.starts_with("good") && health.contains("MIGRATESLOTS"));
    let (address, command) = advice.split_once("send this to ").unwrap().1.split_once(": ").unwrap();
    let port = address.rsplit(':').next().unwrap().parse().unwrap();
    assert_eq!(said(port, command), "+OK", "{advice}");
    at_last(|| match cache.figures("used_memory") {
        used if used.iter().all(|used| *used < 4 * MB) => Ok(()),
        used => Err(format!("{advice}: {used:?}")),
    });
    is_good(first);
    assert_eq!(cache.count(&keys), keys.len());
}
