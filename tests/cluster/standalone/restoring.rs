//! `slotcast backup` and `restore` at every port of a cluster.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use slotcast_testkit::node::{Node, run_with, succeeds};
use slotcast_testkit::ports::next_port;

use super::{OFFSET, Plain, leader, start};
use crate::large::elections;
use crate::nodes::{Cluster, ask, is_arranged};

const ONE_SHARD: &[&str] = &["--cluster-shards", "1"];

fn url(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn folder(cluster: &Cluster, number: usize) -> String {
    format!("{}/backup-{number}", cluster.dir.display())
}

#[test]
fn all_databases_go_through_every_port_of_a_node_without_a_replica() {
    let (mut cluster, sentinel) = (start("restore-databases", ONE_SHARD), next_port());
    let relay = cluster.add_with(&["--sentinel-port", &sentinel.to_string()]);
    let port = cluster.ports[relay];
    cluster.eventually("it has joined", || is_arranged(port));
    let mut client = Plain::at(&cluster, relay);
    client.says("FLUSHALL", "OK");
    client.says("SET a 0; SELECT 1; SET a 1 EX 1000; SELECT 15; MSET a 15 b 15", "OK; OK; OK; OK; OK");
    // A string that is longer than one may grow.
    client.says("SETRANGE b 1100000 end; CONFIG SET proto-max-bulk-len 1mb", "1100003; OK");
    client.says("SETRANGE b 1100003 x", "-ERR");
    client.says("ACL SETUSER scanner on >word allkeys +@all -sync", "OK");
    let scanner = format!("redis://scanner:word@{}", url(port + OFFSET));
    for (number, url) in [url(port + OFFSET), url(port), url(sentinel), scanner.clone()].iter().enumerate() {
        let dir = folder(&cluster, number);
        let said = succeeds(&["backup", url, &dir]);
        assert!(said.starts_with("4 keys"), "{url}: {said}");
        assert_eq!(said.contains("not from one moment"), *url == scanner, "{url}: {said}");
        client.says("FLUSHALL", "OK");
        assert!(succeeds(&["restore", &dir, url]).starts_with("4 keys restored\n"));
        client.says("SELECT 0; GET a; SELECT 1; GET a; SELECT 15; GETRANGE b -3 -1", "OK; 0; OK; 1; OK; end");
    }
    let counts = "db0:keys=1,expires=0,avg_ttl=0\r\ndb1:keys=1,expires=1,avg_ttl=0\r\ndb15:keys=2,expires=0,avg_ttl=0\r\n";
    for request in ["INFO", "INFO keyspace", "MULTI; INFO keyspace; EXEC"] {
        cluster.eventually(request, || Plain::at(&cluster, relay).ask(request).contains(counts));
    }
}

#[test]
fn numbered_databases_of_several_shards_are_kept_whole_also_by_a_shard_without_slots() {
    let mut cluster = start("restore-shards", &[]);
    cluster.is_led_at_home();
    // The slots of `b`, `c` and `a` are in the first, the second and the third shard.
    let [first, second] = ["b", "c"].map(|key| leader(&cluster, key));
    let mut client = Plain::at(&cluster, second);
    client.says("FLUSHALL", "OK");
    client.says("MSET a 0 b 0 c 0; SELECT 1; MSET a 1 b 1 c 1; SELECT 9; SET a 9", "OK; OK; OK; OK; OK");
    let port = cluster.ports[second];
    let said = succeeds(&["status", &url(port)]);
    let line = format!("database 1: 3 keys, all in the shard that {} leads", url(cluster.ports[first]));
    assert!(said.contains(&line), "{said}");
    let mut is_restored = |words: &[&str]| {
        client.says("FLUSHALL", "OK");
        succeeds(words);
        let reads = "SELECT 0; MGET a b c; SELECT 1; MGET a b c; SELECT 9; MGET a b c";
        client.says(reads, "OK; [0 0 0]; OK; [1 1 1]; OK; [9 (nil) (nil)]");
    };
    for (number, port) in [port, port + OFFSET, port, port + OFFSET].into_iter().enumerate() {
        if number == 2 {
            let id = ask(port, &["CLUSTER", "MYID"]).unwrap();
            let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "5461", "NODE", &id];
            assert_eq!(ask(cluster.ports[first], &words).unwrap(), "+OK");
            cluster.eventually("the first shard has no slots", || {
                Plain::at(&cluster, second).ask("IMPORT SHARDS 1") == "[[]]"
            });
        }
        let dir = folder(&cluster, number);
        let said = succeeds(&["backup", &url(port), &dir]);
        assert!(said.starts_with("7 keys"), "{number}: {said}");
        is_restored(&["restore", &dir, &url(port)]);
    }
    let (code, said) =
        run_with(|command| command, &["follow", &url(port), &url(Node::start(&[]).port), "--verify"]);
    assert!(code == Some(1) && said.contains("database 1 is on a shard without slots"), "{said}");
    cluster.has_equal_copies();
    cluster.stop(first);
    let dir = cluster.dir.join(first.to_string());
    assert!(succeeds(&["--salvage", dir.to_str().unwrap()]).contains("\n7 keys are in"));
    cluster.run(first);
    cluster.serves();
    is_restored(&["--load", dir.join("salvaged.rdb").to_str().unwrap(), "--to", &url(port)]);
}

#[test]
fn a_busy_queue_is_backed_up_with_each_job_once() {
    let cluster = start("restore-queue", ONE_SHARD);
    let mut client = Plain::at(&cluster, 0);
    let fill =
        "for n = 1, 2000 do redis.call('setrange', n, 4000, 'x') redis.call('rpush', 'jobs' .. n % 2, n) end";
    client.says(&format!("EVAL {} 0", fill.replace(' ', "~")), "(nil)");
    let follower = cluster.ports[(leader(&cluster, "a") + 1) % 3];
    let (ports, is_done) = ([follower, follower + OFFSET], AtomicBool::new(false));
    let dirs = [0, 1].map(|number| folder(&cluster, number));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                client.ask("LMOVE jobs0 jobs1 LEFT RIGHT; LMOVE jobs1 jobs0 LEFT RIGHT");
            }
        });
        let backups = scope.spawn(|| [0, 1].map(|n| succeeds(&["backup", &url(ports[n]), &dirs[n]]))).join();
        is_done.store(true, Relaxed);
        backups.unwrap();
    });
    for dir in &dirs {
        client.says("DEL jobs0 jobs1", "2");
        succeeds(&["restore", dir, &url(follower)]);
        let lists = client.ask("LRANGE jobs0 0 -1; LRANGE jobs1 0 -1");
        let mut jobs = Vec::from_iter(lists.split(['[', ' ', ']']).filter_map(|job| job.parse::<u32>().ok()));
        jobs.sort_unstable();
        assert!(jobs.into_iter().eq(1..=2000), "{dir}: jobs are missing or doubled");
    }
}

#[test]
fn a_long_list_is_restored_without_an_election_and_through_a_failover() {
    let mut cluster = start("restore-list", &[ONE_SHARD, &["--proto-max-bulk-len", "1mb"]].concat());
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let first = leader(&cluster, "list");
    let (mut client, dir, to) =
        (Plain::at(&cluster, first + 1), folder(&cluster, 0), url(cluster.ports[first]));
    client.says("FLUSHALL", "OK");
    for n in 1..=40 {
        client.says(&format!("RPUSH list {n}{}", "x".repeat(400_000)), &n.to_string());
    }
    let (expected, before) = (client.ask("DBSIZE; TTL list; LRANGE list 0 -1"), elections(&cluster));
    succeeds(&["backup", &to, &dir]);
    succeeds(&["restore", &dir, &url(cluster.ports[(first + 1) % 3] + OFFSET), "--replace"]);
    assert_eq!(elections(&cluster), before);
    client.says("LLEN list; FLUSHALL", "40; OK");
    thread::scope(|scope| {
        let restore = scope.spawn(|| succeeds(&["restore", &dir, &to]));
        while client.ask("DBSIZE") == "0" && !restore.is_finished() {}
        cluster.kill(first);
        assert!(["0", "40"].contains(&&*client.ask("LLEN list")), "a part of it can be seen");
        assert!(restore.join().unwrap().starts_with("1 keys restored\n"));
    });
    assert!(client.ask("DBSIZE; TTL list; LRANGE list 0 -1") == expected);
}
