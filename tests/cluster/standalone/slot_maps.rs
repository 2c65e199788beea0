//! Cluster clients that keep only the nodes of a slot map, and keep them for seconds.

use std::collections::BTreeSet;

use slotcast_testkit::client::connect;

use super::{Plain, leader};
use crate::nodes::{Cluster, ask};

fn at(cluster: &Cluster, node: usize) -> Plain {
    Plain(connect(cluster.ports[node]))
}

/// The keys that these nodes list, by KEYS and by SCAN alike.
fn listed(cluster: &Cluster, masters: &[usize]) -> usize {
    let [by_keys, by_scan] = ["KEYS key:*", "SCAN 0 MATCH key:* COUNT 100000"].map(|request| {
        let replies: String = masters.iter().map(|node| at(cluster, *node).ask(request)).collect();
        let keys = replies.split(['[', ']', ' ']).filter(|word| word.starts_with("key:"));
        keys.map(str::to_owned).collect::<BTreeSet<_>>()
    });
    assert_eq!(by_keys, by_scan);
    by_keys.len()
}

#[test]
fn a_node_that_leads_nothing_is_a_replica_and_an_empty_one_a_master() {
    let cluster = Cluster::of(4, "listed-replicas", &["--cluster-shards", "1"]);
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
    cluster.write(0..5);
    let id = |n: usize| at(&cluster, n).ask("CLUSTER MYID");
    let nodes = at(&cluster, 1).ask("CLUSTER NODES");
    let role = |n: usize| {
        let line = nodes.lines().find(|line| line.starts_with(&id(n))).unwrap();
        Vec::from_iter(line.split(' ').skip(2).take(2)).join(" ")
    };
    let expected =
        ["master -".into(), format!("myself,slave {}", id(0)), format!("slave {}", id(0)), "master -".into()];
    assert_eq!([0, 1, 2, 3].map(role), expected);
    assert_eq!(nodes.lines().count(), 4);
    let slots = at(&cluster, 3).ask("CLUSTER SLOTS");
    assert_eq!([0, 1, 2, 3].map(|n| slots.matches(&id(n)).count()), [1, 1, 1, 0]);
    assert_eq!(at(&cluster, 0).ask("CLUSTER SHARDS").matches("role replica").count(), 2);
    assert!(at(&cluster, 0).ask("CLUSTER INFO").contains("cluster_known_nodes:4"));

    let mut replica = at(&cluster, 1);
    assert!(replica.ask("ROLE").starts_with(&format!("[slave 127.0.0.1 {} ", cluster.ports[0])));
    assert!(replica.ask("HELLO").contains("role replica"));
    assert_eq!(listed(&cluster, &[1]), 5);
    replica.says("GET key:0; DBSIZE", "-MOVED; 0");
    replica.says("READONLY; GET key:0; DBSIZE; SET key:0 x", "OK; value 0; 6; -MOVED");

    let mut empty = at(&cluster, 3);
    empty.says("MULTI; DBSIZE; PING; FLUSHALL; EXEC", "OK; QUEUED; QUEUED; QUEUED; [0 PONG OK]");
    empty.says("EVAL return 0; MULTI; EVAL return 0; EXEC", "-MOVED; OK; QUEUED; -MOVED");
    assert_eq!(listed(&cluster, &[1]), 5);

    let address = format!("127.0.0.1:{}", cluster.ports[1]);
    let run = |program: &str, words: &[&str]| {
        let output = std::process::Command::new(program).args(words).arg(&address).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(run("redis-cli", &["--cluster", "check"]).contains("All 16384 slots covered"));
    assert_eq!(run(env!("CARGO_BIN_EXE_slotcast"), &["status"]).matches("no slots").count(), 3);
}

#[test]
fn a_map_from_before_a_nodes_return_lists_all_keys_and_its_flush_is_refused() {
    let mut cluster = Cluster::start("stale-map", &[]);
    cluster.is_led_at_home();
    cluster.write(0..30);
    cluster.kill(0);
    let interim = leader(&cluster, "b");
    cluster.run(0);
    cluster.eventually("its shard is back", || {
        ask(cluster.ports[0], &["EXISTS", "b"]).is_ok_and(|reply| reply == ":0")
    });
    cluster.write(30..40);
    assert_eq!(listed(&cluster, &[1, 2]), 40);
    let counted = || (0..3).map(|n| at(&cluster, n).ask("DBSIZE").parse::<usize>().unwrap()).sum::<usize>();
    assert_eq!(counted(), 41, "no key counts twice");
    let mut former = at(&cluster, interim);
    former.says("FLUSHALL; FLUSHDB ASYNC; FLUSHALL nonsense", "-TRYAGAIN; -TRYAGAIN; -ERR");
    former.says("MULTI; FLUSHALL; EXEC; SCRIPT FLUSH", "OK; QUEUED; -EXECABORT; OK");
    assert_eq!(counted(), 41, "not even the shard that it leads is flushed");
    for node in 0..3 {
        cluster.eventually("the old map has expired", || at(&cluster, node).ask("FLUSHALL") == "OK");
    }
    assert_eq!(counted(), 0);
}

#[test]
fn a_flush_at_a_replica_that_has_stood_in_deletes_nothing() {
    let mut cluster = Cluster::start("stand-in", &["--cluster-shards", "1"]);
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
    cluster.write(0..5);
    cluster.kill(0);
    // Until the election each survivor has named the other.
    let winner = leader(&cluster, "b");
    let error = ask(cluster.ports[3 - winner], &["FLUSHALL"]).unwrap();
    assert!(error.starts_with("-TRYAGAIN") && error.contains("standalone port"), "{error}");
    at(&cluster, winner).says("DBSIZE; FLUSHALL; DBSIZE", "6; OK; 0");
}

#[test]
fn a_flush_at_a_node_that_has_just_returned_spares_the_shards_of_others() {
    let mut cluster = Cluster::start("returned-flush", &[]);
    cluster.is_led_at_home();
    cluster.write(0..30);
    let count = |cluster: &Cluster| [1, 2].map(|node| at(cluster, node).ask("DBSIZE"));
    let before = count(&cluster);
    cluster.kill(0);
    assert_ne!(leader(&cluster, "b"), 0);
    cluster.run(0);
    cluster.eventually("its shard is back", || {
        ask(cluster.ports[0], &["EXISTS", "b"]).is_ok_and(|reply| reply == ":0")
    });
    at(&cluster, 0).says("FLUSHALL; DBSIZE", "OK; 0");
    assert_eq!(count(&cluster), before);
}

#[test]
fn a_former_master_lists_all_keys_or_fails_from_its_first_answer_on() {
    let mut cluster = Cluster::start("early-listing", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.is_led_at_home();
    cluster.write(0..5);
    cluster.kill(0);
    cluster.run(0);
    cluster.eventually("it lists them", || {
        let reply = ask(cluster.ports[0], &["KEYS", "key:*"]).unwrap_or_default();
        assert!(reply == "*5" || !reply.starts_with('*'), "{reply}");
        reply == "*5"
    });
}
