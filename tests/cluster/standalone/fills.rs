//! `fill-ack leader`, at the cluster's own port and at the standalone port.

use std::io::Read;

use slotcast_testkit::client::connect;

use crate::nodes::{Cluster, NODES, ask, reported_figure};
use crate::standalone::{Plain, leader, start};

const FLAGS: [&str; 6] =
    ["--cluster-shards", "1", "--fill-ack", "leader", "--maxmemory-policy", "allkeys-lru"];

/// A cluster of one shard, and its leader.
fn filling(name: &str, flags: &[&str]) -> (Cluster, usize) {
    let cluster = start(name, &[&FLAGS, flags].concat());
    cluster.is_led_at_home();
    let leader = leader(&cluster, "k");
    assert_eq!(ask(cluster.ports[leader], &["FLUSHALL"]).unwrap(), "+OK");
    (cluster, leader)
}

fn early_fills(port: u16) -> usize {
    reported_figure(port, "stats", "early_fills")
}

fn signal_followers(cluster: &Cluster, leader: usize, signal: &str) {
    (1..NODES).for_each(|offset| cluster.signal((leader + offset) % NODES, signal));
}

#[test]
fn only_an_unconditional_set_of_an_absent_evictable_key_is_a_fill() {
    let (cluster, leader) = filling("fills-which", &[]);
    let port = cluster.ports[leader];
    for (requests, replies, fills) in [
        ("SET a 1; SETEX b 100 1; PSETEX c 100000 1; SET d 1 EXAT 9999999999", "OK; OK; OK; OK", 4),
        ("SET a 2; GET a", "OK; 2", 0),
        ("SET twice 1; SET twice 2; GET twice", "OK; OK; 2", 1),
        ("SET e 1 NX", "OK", 0),
        ("SET repeated 1 PX 100000 PX 100000", "OK", 0),
        ("SET f 1 XX", "(nil)", 0),
        ("SET f 1 GET", "(nil)", 0),
        ("SET g 1 EX 0", "-ERR", 0),
        ("PSETEX g 9223372036854775000 1", "-ERR", 0),
        ("MULTI; SET g 1; EXEC", "OK; QUEUED; [OK]", 0),
        ("SET {jobs:3}worker me EX 100", "OK", 0),
        ("CLIENT TRACKING ON; SET h 1", "OK; OK", 0),
        ("CLIENT READS LINEARIZABLE; SET i 1", "OK; OK", 0),
        ("CONFIG SET maxmemory-policy volatile-lru; SET j 1 EX 100; SET k 1", "OK; OK; OK", 1),
        ("CONFIG SET maxmemory-policy noeviction; SET l 1 EX 100", "OK; OK", 0),
        ("CONFIG SET maxmemory-policy allkeys-lfu fill-ack quorum; SET m 1", "OK; OK", 0),
        ("CONFIG SET fill-ack leader; SET n 1; CONFIG SET fill-ack quorum; GET n", "OK; OK; OK; 1", 1),
    ] {
        let before = early_fills(port);
        Plain(connect(port)).says(requests, replies);
        assert_eq!(early_fills(port) - before, fills, "{requests}");
    }
}

#[test]
fn a_fill_in_a_numbered_database_is_seen_whichever_shard_has_its_slot() {
    let cluster = start("fills-numbered", &FLAGS[2..]);
    cluster.is_led_at_home();
    // The first shard has the slot of b, and not that of a.
    let leader = leader(&cluster, "b");
    let mut client = Plain::at(&cluster, leader);
    client.says("SELECT 1; SET other 1", "OK; OK");
    for (requests, replies) in [
        ("GET a", "1"),
        ("MGET c a", "[(nil) 1]"),
        ("WATCH a; MULTI; INCR a; EXEC", "OK; OK; QUEUED; [2]"),
        ("SELECT 0; MULTI; SELECT 1; GET a; EXEC", "OK; OK; QUEUED; QUEUED; [OK 1]"),
    ] {
        let before = early_fills(cluster.ports[leader]);
        client.says(&format!("SET a 1; {requests}"), &format!("OK; {replies}"));
        assert_eq!(early_fills(cluster.ports[leader]), before + 1, "{requests}");
        client.says("DEL a", "1");
    }
}

#[test]
fn whatever_follows_a_fill_sees_it() {
    let (cluster, leader) = filling("fills-seen", &[]);
    let port = cluster.ports[leader];
    for mut client in [Plain(connect(port)), Plain::at(&cluster, leader)] {
        for (requests, replies) in [
            ("GET k", "1"),
            ("MGET {k}other k", "[(nil) 1]"),
            ("DBSIZE", "1"),
            ("KEYS *", "[k]"),
            ("INCR k", "2"),
            ("SET k 2 NX", "(nil)"),
            ("FLUSHALL; GET k", "OK; (nil)"),
            ("BLPOP k 0", "-WRONGTYPE"),
            ("MULTI; GET k; EXEC", "OK; QUEUED; [1]"),
            ("WATCH k; MULTI; INCR k; EXEC", "OK; OK; QUEUED; [2]"),
            ("EVAL_RO return~redis.call('get','k') 1 {k}other", "1"),
            ("EVAL return~redis.call('incr','k') 1 k", "2"),
            ("EVAL return~redis.call('dbsize') 0", "1"),
            ("WAIT 2 0", "2"),
            ("WAITAOF 1 2 0", "[1 2]"),
        ] {
            let before = early_fills(port);
            client.says(&format!("SET k 1; {requests}"), &format!("OK; {replies}"));
            assert_eq!(early_fills(port), before + 1, "{requests}");
            client.ask("DEL k");
        }
        client.says("WATCH k; SET k 1; MULTI; GET {k}other; EXEC; DEL k", "OK; OK; OK; QUEUED; (nil); 1");
        assert!(!client.ask("SET k 1; VERSION k; DEL k").contains("absent"));
    }
    let (mut writer, mut follower) = (Plain::at(&cluster, leader), Plain::at(&cluster, leader + 1));
    for round in 0..50 {
        writer.says(&format!("SET key:{round} 1"), "OK");
        follower.says(&format!("GET key:{round}"), "1");
    }
    writer.says("SELECT 3; SET k 3; GET k; SELECT 0; GET k", "OK; OK; 3; OK; (nil)");
    let (mut client, mut file) = (Plain(connect(port)), Vec::new());
    client.says("SET k 1; CLUSTER COUNTKEYSINSLOT 7629", "OK; 1");
    client.send("SET last backed-up; SYNC");
    client.0.stream.read_to_end(&mut file).unwrap();
    assert!(String::from_utf8_lossy(&file).contains("backed-up"));
}

#[test]
fn fills_need_no_follower_up_to_a_limit_and_other_keys_are_read_meanwhile() {
    // The lease has to outlast the followers' pause.
    let (cluster, leader) = filling("fills-alone", &["--cluster-election-timeout", "2000"]);
    let (port, value) = (cluster.ports[leader], "x".repeat(500 << 10));
    let before = early_fills(port);
    let (mut client, mut reader) = (Plain(connect(port)), Plain(connect(port)));
    signal_followers(&cluster, leader, "STOP");
    client.says("SET k 1; GET {k}other; WAIT 1 20", "OK; (nil); 0");
    reader.send("GET k");
    let mut writers = Vec::from_iter((0..12).map(|_| Plain(connect(port))));
    (0..).zip(&mut writers).for_each(|(nth, writer)| _ = writer.send(&format!("SET large:{nth} {value}")));
    let received = || reported_figure(port, "stats", "total_net_input_bytes");
    cluster.eventually("all is received", || received() > 12 * value.len());
    assert!((2..=9).contains(&(early_fills(port) - before)), "4 MiB at most");
    signal_followers(&cluster, leader, "CONT");
    assert_eq!(reader.next(), "1");
    writers.iter_mut().for_each(|writer| assert_eq!(writer.next(), "OK"));
    client.says("WAIT 2 0; DBSIZE", "2; 13");
}

#[test]
fn a_fill_that_a_failover_loses_is_a_miss_and_wait_says_so() {
    let (mut cluster, old) = filling("fills-lost", &["--cluster-election-timeout", "1000"]);
    let (mut client, others) = (Plain::at(&cluster, old), [(old + 1) % NODES, (old + 2) % NODES]);
    client.says("SET k old; DEL k; WAIT 2 0", "OK; 1; 2");
    let version = client.ask("VERSION k");
    others.into_iter().for_each(|node| cluster.kill(node));
    client.says("SET k lost", "OK");
    cluster.freeze_unfenced(old);
    others.into_iter().for_each(|node| cluster.run(node));
    cluster.eventually("another node leads", || {
        others.iter().any(|node| ask(cluster.ports[*node], &["EXISTS", "k"]).is_ok_and(|reply| reply == ":0"))
    });
    client.send("WAIT 1 0");
    cluster.signal(old, "CONT");
    assert_eq!(client.next(), "0");
    cluster.is_led_at_home();
    client.says("WAIT 1 1000", "0");
    // A loader that has read its source before the lost write.
    assert_ne!(cluster.ask(&["SET", "k", "old", "IFVERSION", &version]), "+OK");
    assert_eq!(cluster.ask(&["EXISTS", "k"]), ":0");
}

#[test]
fn an_orderly_stop_loses_no_fill() {
    let (mut cluster, leader) = filling("fills-stop", &[]);
    let port = cluster.ports[leader];
    let writer = std::thread::spawn(move || {
        let mut client = connect(port);
        (0..).take_while(|nth| client.ask(&format!("SET key:{nth} 1")) == "OK").count()
    });
    cluster.eventually("it fills", || early_fills(port) > 100);
    cluster.stop(leader);
    Plain::at(&cluster, leader + 1).says("DBSIZE", &writer.join().unwrap().to_string());
}

#[test]
fn a_full_cache_goes_on_filling_early_within_its_limit() {
    let (cluster, leader) = filling("fills-full", &["--maxmemory", "2mb", "--maxmemory-clients", "0"]);
    let (port, value) = (cluster.ports[leader], "x".repeat(1000));
    let mut client = Plain(connect(port));
    (0..5_000).for_each(|nth| client.says(&format!("SET key:{nth} {value}"), "OK"));
    assert!(early_fills(port) > 4_950, "{} fills", early_fills(port));
    assert!(client.ask("DBSIZE").parse::<usize>().unwrap() < 2_200);
}
