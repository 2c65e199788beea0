//! The near cache for Rust at every port, and the invalidation logs at nodes without a replica.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::error::Error;
use slotcast_near_cache::events::Event;
use slotcast_near_cache::options::Options;
use slotcast_testkit::authority::{Authority, directory};
use slotcast_testkit::ports::ports;
use slotcast_testkit::proxy::{ANY_PORT, forward, listen, loopback};
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::read_stamp;
use tokio::time::{sleep, timeout};

use super::{OFFSET, Plain, leader, planned, start};
use crate::near_cache::reads::in_step;
use crate::nodes::{Cluster, LIMIT, ask, is_arranged};

/// One in each of three shards.
const KEYS: [&str; 3] = ["a", "b", "c"];

fn options(ports: impl IntoIterator<Item = u16>) -> Options {
    Options { timeout: LIMIT, ..Options::new(ports.into_iter().map(|port| format!("127.0.0.1:{port}"))) }
}

pub(super) async fn cache_at(port: u16) -> NearCache {
    NearCache::connect(options([port])).await.unwrap()
}

/// A port that leads each connection to the next node's standalone port.
fn balancer(cluster: &Cluster) -> u16 {
    let mut nodes = cluster.ports.clone().into_iter().map(|port| loopback(port + OFFSET)).cycle();
    listen(ANY_PORT, move |client| forward(client, nodes.next().unwrap(), Duration::ZERO)).unwrap().port()
}

pub(super) async fn until_hit(cache: &NearCache, key: &str, expected: &str) {
    let begun = Instant::now();
    loop {
        let (value, source) = cache.read(key).await.unwrap();
        if source == Source::Near && value.as_deref() == Some(expected.as_bytes()) {
            return;
        }
        assert!(
            begun.elapsed() < LIMIT,
            "{key} is {value:?} from {source:?}, not {expected}: {:?}",
            cache.stats()
        );
        sleep(Duration::from_millis(5)).await;
    }
}

async fn all_follow(cluster: &Cluster, caches: &[NearCache], value: &str) {
    for key in KEYS {
        cluster.ask(&["SET", key, value]);
        for cache in caches {
            until_hit(cache, key, value).await;
        }
    }
}

/// A loader runs once, and each way to write is read back at once.
async fn loads_and_writes(cache: &NearCache, name: &str) {
    let loader = |value: &'static str| move |_| async move { Ok::<_, Infallible>(Some(value.to_owned())) };
    for key in KEYS.map(|tag| format!("{{{tag}}}{name}")) {
        for value in ["loaded", "loaded again"] {
            assert_eq!(*cache.get_or_load(&key, loader(value)).await.unwrap().unwrap(), "loaded");
        }
        cache.put(&key, "put".to_owned()).await.unwrap();
        assert_eq!(cache.get(&key).await.unwrap().unwrap(), "put");
        let behind = cache.write_behind(name);
        behind.put(&key, "queued".to_owned()).await.unwrap();
        assert_eq!(*behind.get_or_load(&key, loader("old")).await.unwrap().unwrap(), "queued");
        cache.remove(&key).await.unwrap();
        assert_eq!(cache.get(&key).await.unwrap(), None);
    }
}

fn arrange_replicas(cluster: &Cluster, count: usize) {
    cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", &count.to_string()]);
    let logs = |port: &u16| {
        let mut client = Plain(slotcast_testkit::client::connect(*port));
        client.ask("INVALIDATIONS STATUS").matches("lineage").count()
    };
    cluster.eventually("the replicas are arranged", || {
        cluster.ports.iter().all(|port| logs(port) == count) && is_arranged(cluster.ports[0])
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_are_hits_at_every_node_while_replicas_go_and_come() {
    let cluster = start("near-ports", &["--durability", "memory"]);
    let mut caches = vec![cache_at(balancer(&cluster)).await];
    for port in &cluster.ports {
        caches.push(cache_at(port + OFFSET).await);
    }
    all_follow(&cluster, &caches, "three replicas").await;
    arrange_replicas(&cluster, 1);
    let with_hook =
        NearCache::builder(options([balancer(&cluster)])).on_change(|_| async { Ok::<_, Infallible>(()) });
    caches.push(with_hook.newest_wins().connect().await.unwrap());
    all_follow(&cluster, &caches, "one replica").await;
    for (n, cache) in caches.iter().enumerate() {
        assert_eq!(cache.stats().flushed, 0);
        loads_and_writes(cache, &format!("cache{n}")).await;
    }
    arrange_replicas(&cluster, 3);
    all_follow(&cluster, &caches, "three again").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_confirms_nothing_while_its_source_is_silent() {
    let cluster = start("near-silent", &["--cluster-copies", "1"]);
    let source = leader(&cluster, "a");
    let options = options([cluster.ports[(source + 1) % 3] + OFFSET]);
    let caches = [NearCache::connect(options.clone()).await.unwrap()];
    all_follow(&cluster, &caches, "before").await;
    cluster.signal(source, "STOP");
    sleep(options.max_staleness + Duration::from_millis(200)).await;
    let read = timeout(Duration::from_millis(50), caches[0].read("a")).await;
    cluster.signal(source, "CONT");
    assert!(!matches!(read, Ok(Ok(_))), "{read:?}");
    all_follow(&cluster, &caches, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_no_shard_serves_caches_through_a_failover_beside_other_databases() {
    let mut cluster = start("near-relay", &["--cluster-shards", "1"]);
    let ca = Authority::new(&directory("near-relay"), "ca");
    let (me, more) = (ca.sign("node"), ports(2));
    let files =
        ["--tls-cert-file", &me.certificate, "--tls-key-file", &me.key, "--tls-ca-cert-file", &ca.file];
    let relay = cluster.add_with(
        &[
            &files[..],
            &["--tls-standalone-port", &more[0].to_string(), "--replica-port", &more[1].to_string()],
        ]
        .concat(),
    );
    cluster.eventually("it has joined", || is_arranged(cluster.ports[relay]));
    let secure = Options { tls: Some(ca.client(Some(&me))), ..options([more[0]]) };
    let mut caches = vec![NearCache::connect(secure).await.unwrap(), cache_at(more[1]).await];
    // Each picks one of its seeds, so some lose their node.
    let (dies, seeds) =
        (leader(&cluster, "a"), Vec::from_iter(cluster.ports.iter().map(|port| port + OFFSET)));
    for _ in 0..6 {
        caches.push(NearCache::connect(options([seeds[dies], seeds[relay]])).await.unwrap());
    }
    all_follow(&cluster, &caches, "first").await;
    cluster.kill(dies);
    all_follow(&cluster, &caches, "second").await;
    assert!(caches.iter().all(|cache| cache.stats().flushed == 0));

    let mut client = Plain::at(&cluster, relay);
    client.says("SELECT 1; MSET a other b other; SELECT 0; SET c third", "OK; OK; OK; OK");
    until_hit(&caches[0], "c", "third").await;
    until_hit(&caches[0], "a", "second").await;
    client.says("SWAPDB 0 1", "OK");
    until_hit(&caches[0], "a", "other").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_holds_and_hears_only_its_own_database() {
    let cluster = start("near-databases", &["--cluster-copies", "1"]);
    let port = cluster.ports[(leader(&cluster, "b") + 1) % 3] + OFFSET;
    let in_database = |port, database| NearCache::builder(options([port])).database(database);
    let caches = [cache_at(port).await, in_database(port, 3).connect().await.unwrap()];
    let mut client = Plain::at(&cluster, 0);
    client.says("MSET a 0 b 0 c 0; SELECT 3; MSET a 3 b 3 c 3", "OK; OK; OK");
    for key in KEYS {
        until_hit(&caches[0], key, "0").await;
        until_hit(&caches[1], key, "3").await;
    }
    assert_eq!(caches[1].stats().shards, 1);
    loads_and_writes(&caches[1], "numbered").await;

    client.says("SELECT 4; MSET a 4 b 4 c 4; FLUSHDB; SELECT 3", "OK; OK; OK; OK");
    for cache in &caches {
        in_step(cache).await;
        assert!(cache.read_many(KEYS).await.unwrap().iter().all(|(_, source)| *source != Source::Cluster));
    }

    let since = caches[1].cursors();
    client.says("SET a changed", "OK");
    until_hit(&caches[1], "a", "changed").await;
    let (_cache, mut events) = in_database(port, 3).connect_since(since).await.unwrap();
    let names_it = |event| matches!(event, Event::Changed { keys, .. } if keys.contains(&"a".into()));
    while !names_it(timeout(LIMIT, events.next()).await.unwrap().unwrap()) {}

    for (port, database) in [(cluster.ports[0], 3), (port, 1_000_000)] {
        let error = in_database(port, database).connect().await.unwrap_err();
        assert!(matches!(&error, Error::Refused(why) if why.contains("standalone port")), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_with_the_same_seeds_spread_over_them() {
    let cluster = start("near-spread", &[]);
    let seeds = options(cluster.ports.iter().map(|port| port + OFFSET));
    let mut caches = Vec::new();
    for _ in 0..20 {
        caches.push(NearCache::connect(seeds.clone()).await.unwrap());
    }
    join_all(caches.iter().map(in_step)).await;
    let is_followed = |port: &&u16| {
        ask(**port, &["INFO", "commandstats"]).unwrap().contains("cmdstat_invalidations|subscribe")
    };
    assert!(cluster.ports.iter().filter(is_followed).count() > 1);
}

#[tokio::test]
async fn a_single_node_serves_a_cache() {
    let node = Cluster::without_seeds(1, "near-single", "");
    node.eventually("it listens", || ask(node.ports[0], &["PING"]).is_ok());
    let caches = [cache_at(node.ports[0]).await];
    for value in ["first", "second"] {
        all_follow(&node, &caches, value).await;
    }
    loads_and_writes(&caches[0], "single").await;
}

#[tokio::test]
async fn a_cache_reads_through_until_all_nodes_are_upgraded() {
    let mut cluster = planned(3, "near-mixed", &["--cluster-copies", "1"]);
    for n in 0..3 {
        cluster.version = (n == 2).then_some(5);
        cluster.run(n);
    }
    cluster.serves();
    let cache = cache_at(cluster.ports[0] + OFFSET).await;
    loads_and_writes(&cache, "mixed").await;
    for key in KEYS {
        cache.set(key, "own", None).await.unwrap();
        match leader(&cluster, key) {
            0 => until_hit(&cache, key, "own").await,
            _ => {
                assert_eq!(cache.read(key).await.unwrap(), (Some("own".into()), Source::Cluster));
                Plain::at(&cluster, 0).says(&format!("XINFO STREAM __inval__:{{{key}}}"), "-ERR");
            }
        }
    }
}

/// The indexes of the entries that have changed a key with the tag `{a}`.
fn changes_of(cluster: &Cluster, key: &str) -> Vec<u64> {
    let log =
        Plain::at(cluster, leader(cluster, "a")).ask(&format!("XRANGE __inval__:{{a}} - + PREFIX {key}"));
    log.split(['[', ' ']).filter_map(|id| id.strip_suffix("-0")?.parse().ok()).collect()
}

/// The index in the first `position` of a reply.
fn index_in(reply: &str) -> u64 {
    let position = reply.split("position ").nth(1).and_then(|rest| rest.split(']').next()).expect(reply);
    position.rsplit(':').next().unwrap().parse().unwrap()
}

#[test]
fn a_node_without_a_replica_has_the_log_and_the_stamps_of_the_leader() {
    let cluster = start("mirrored", &["--cluster-copies", "1"]);
    let source = leader(&cluster, "a");
    let (mut there, mut relayed) = (Plain::at(&cluster, source), Plain::at(&cluster, source + 1));
    there.says("MSET {a}1 v {a}2 v; DEL {a}1", "OK; 1");
    relayed.says("XRANGE __inval__:{a} - +", &there.ask("XRANGE __inval__:{a} - +"));
    relayed.send("XREAD BLOCK 0 STREAMS __inval__:{a} $");
    super::relaying::until_blocked(&cluster, (source + 1) % 3, 1);
    there.says("SET {a}news v", "OK");
    assert!(relayed.next().contains("key {a}news"));
    for n in 0..50 {
        let written = index_in(&there.ask(&format!("SET {{a}}k{n} v; XINFO STREAM __inval__:{{a}}")));
        let read = relayed.ask("MULTI; XINFO STREAM __inval__:{a}; EXISTS a; XRANGE __inval__:{a} - +; EXEC");
        assert!(index_in(&read) >= written && read.contains(&format!("key {{a}}k{n}]")), "{read}");
    }

    let mut last = (0, 0);
    for client in [&mut there, &mut relayed] {
        client.ask("HELLO 3; CLIENT STAMP ON");
        let scripts = ["EVAL return~redis.call('incr',KEYS[1]) 1 a", "EVAL_RO return~1 1 a"];
        for requests in ["SET a 1 EX 100", "GET a", "MULTI; INCR a; EXEC", "MULTI; GET a; EXEC"]
            .into_iter()
            .chain(scripts)
        {
            let reply = Vec::from_iter((0..client.send(requests)).map(|_| client.0.next().unwrap())).pop();
            let Some(Frame::Attributed(stamp, _)) = reply else { panic!("{requests}: {reply:?}") };
            let (at, pttl) = read_stamp(&stamp).unwrap();
            assert!(last == (0, 0) || at.lineage == last.0 && at.index >= last.1, "{requests}: {at}");
            assert!(!matches!(&requests[..3], "SET" | "GET") || pttl > 0, "{requests}: {pttl}");
            last = (at.lineage, at.index);
        }
    }
}

/// A new shard may take writes before its lineage has begun, and the log does not reach back to those.
fn with_begun_log(name: &str) -> Cluster {
    let cluster = start(name, &["--cluster-copies", "1", "--io-threads-always-active", "yes"]);
    cluster.eventually("the log reports changes", || {
        let mut client = Plain::at(&cluster, leader(&cluster, "a"));
        let has_lineage = !client.ask("XINFO STREAM __inval__:{a}").contains("lineage 0 ");
        client.says("SET {a}first v", "OK");
        has_lineage && !changes_of(&cluster, "{a}first").is_empty()
    });
    cluster
}

#[test]
fn a_position_in_front_of_a_read_is_never_newer_than_the_value() {
    let cluster = with_begun_log("pinned");
    let source = leader(&cluster, "a");
    for (node, key) in [(source, "{a}here"), (source + 1, "{a}relayed")] {
        let (mut writer, mut reader) = (Plain::at(&cluster, source), Plain::at(&cluster, node));
        writer.says(&format!("INCR {key}"), "1");
        let writing =
            std::thread::spawn(move || (0..300).for_each(|_| _ = writer.ask(&format!("INCR {key}"))));
        let mut reads = Vec::new();
        while reads.is_empty() || !writing.is_finished() {
            reads.push(reader.ask(&format!("MULTI; XINFO STREAM __inval__:{{a}}; GET {key}; EXEC")));
        }
        let changes = changes_of(&cluster, key);
        assert_eq!(changes.len(), 301);
        for read in reads {
            let value: usize = read.trim_end_matches(']').rsplit(' ').next().unwrap().parse().unwrap();
            assert!(value >= changes.partition_point(|index| *index <= index_in(&read)), "{read}");
        }
    }
}

/// The deferred writes of the Node library count on it, in every release.
#[test]
fn a_position_in_front_of_a_version_is_never_older_than_that() {
    let cluster = with_begun_log("pinned-versions");
    let source = leader(&cluster, "a");
    let version_in = |reply: &str| reply.trim_end_matches(']').rsplit(' ').next().unwrap().to_owned();
    for (node, key) in [(source, "{a}here"), (source + 1, "{a}relayed")] {
        let (mut writer, mut reader) = (Plain::at(&cluster, source), Plain::at(&cluster, node));
        let mut write = move |_| version_in(&writer.ask(&format!("MULTI; INCR {key}; VERSION {key}; EXEC")));
        let (mut versions, mut reads) = (vec![write(0)], Vec::new());
        let writing = std::thread::spawn(move || Vec::from_iter((0..300).map(write)));
        while reads.is_empty() || !writing.is_finished() {
            reads.push(reader.ask(&format!("MULTI; XINFO STREAM __inval__:{{a}}; VERSION {key}; EXEC")));
        }
        versions.extend(writing.join().unwrap());
        let changes = changes_of(&cluster, key);
        assert_eq!(changes.len(), versions.len());
        for read in reads {
            let found = version_in(&read);
            let made_at = changes[versions.iter().position(|version| *version == found).expect(&read)];
            assert!(made_at <= index_in(&read), "{key} got this version at {made_at}: {read}");
        }
    }
}
