//! A slow write holds up its own shard, and nothing else on its node.

use slotcast_testkit::client::connect;
use slotcast_wire::slot::slot_of;

use crate::nodes::{Cluster, ask, reported_figure};
use crate::parking_cases;

#[test]
fn a_node_accepts_expires_and_reports_while_a_write_holds_a_slot() {
    let flags = "--cluster-shards 2 --cluster-copies 1 --durability memory --maxmemory 1gb --maxmemory-policy allkeys-lru";
    let cluster = Cluster::of(1, "slow-write", &Vec::from_iter(flags.split(' ')));
    let (port, slot) = (cluster.ports[0], slot_of(b"a").to_string());
    let (mut writer, members) = (connect(port), Vec::from_iter((0..50_000).map(|n| format!("{n} {n}"))));
    assert_eq!(writer.ask(&format!("ZADD {{a}}set {}", members.join(" "))), "(integer) 50000");
    assert_eq!(writer.ask("SET {a}volatile v EX 3600"), "OK");
    cluster.eventually("the large key is found", || connect(port).ask("KEYSTATS LARGE").contains("{a}set"));
    // It would take many minutes, and ends with the node. The slot has four keys from its first union until its end.
    let unions = "ZUNIONSTORE {a}union 2 {a}set {a}set\r\n".repeat(30_000);
    writer.send(format!("MULTI\r\nSET {{a}}begun v\r\n{unions}SET {{a}}ended v\r\nEXEC\r\n").as_bytes());
    (0..30_003).for_each(|_| assert!(writer.next().is_some()));
    let is_under_way = || ask(port, &["CLUSTER", "COUNTKEYSINSLOT", &slot]).is_ok_and(|keys| keys == ":4");
    cluster.eventually("the write is under way", is_under_way);

    // More of them than the node has threads.
    let mut readers = Vec::from_iter((0..40).map(|_| connect(port)));
    readers.iter_mut().for_each(|reader| reader.send(b"GET {a}begun\r\n"));

    // In the other shard. It outlasts several rounds of sampling for eviction, which the same task does.
    assert_eq!(connect(port).ask("SET b v PX 1200"), "OK");
    cluster.eventually("it has expired", || connect(port).ask("INFO").contains("expired_keys:1"));
    assert!(connect(port).ask("KEYSTATS LARGE").contains("{a}set"));
    assert!(
        connect(port).ask(&format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}")).contains("(integer) 4")
    );
    assert!(connect(port).ask("MEMORY STATS").contains("dataset.bytes"));
    assert!(reported_figure(port, "stats", "eventloop_stalls") > 0);
    assert!(!readers.iter().any(parking_cases::has_reply));
    assert!(parking_cases::threads(cluster.pid(0)) < readers.len());
    assert!(is_under_way());
}

#[test]
fn a_script_of_slow_calls_holds_up_no_other_shard() {
    let flags =
        "--cluster-shards 2 --cluster-copies 1 --durability memory --io-threads 1 --busy-reply-threshold 100";
    let cluster = Cluster::of(1, "slow-script", &Vec::from_iter(flags.split(' ')));
    cluster.write(0..10);
    let (mut caller, mut other) = (connect(cluster.ports[0]), connect(cluster.ports[0]));
    assert_eq!(caller.ask("SETRANGE a 2999 x"), "(integer) 3000");
    caller.send(b"EVAL \"while true do redis.call('lcs', KEYS[1], KEYS[1], 'len') end\" 1 a\r\n");
    let is_busy = || ask(cluster.ports[0], &["STRLEN", "a"]).is_ok_and(|reply| reply.starts_with("-BUSY"));
    cluster.eventually("the script runs", is_busy);
    (1..=20).for_each(|n| assert_eq!(other.ask("INCR b"), format!("(integer) {n}")));
    assert!(is_busy());
}

#[test]
fn consecutive_slow_writes_starve_no_reader() {
    let cluster = Cluster::of(1, "slow-writes", &["--cluster-copies", "1", "--durability", "memory"]);
    parking_cases::consecutive_slow_writes_starve_no_reader(cluster.ports[0]);
}
