//! A replica that differs is rebuilt, and an entry that panics stops only its shard's replicas.

use crate::nodes::{Cluster, NODES, ask};

/// What a node says of the cluster's health, as one text.
fn health(port: u16) -> String {
    crate::health::health(port).join("\n")
}

/// The node that serves a key, once all shards are led at home.
fn leader(cluster: &Cluster, key: &str) -> usize {
    let is_spread =
        |port: &u16| ask(*port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("cluster_size:3"));
    cluster.eventually("leaderships are at home", || cluster.ports.iter().all(is_spread));
    cluster.ports.iter().position(|port| ask(*port, &["EXISTS", key]).unwrap().starts_with(':')).unwrap()
}

/// Makes these nodes panic at entries with the word `poison`, from their next start on.
fn poison(cluster: &mut Cluster, nodes: impl Iterator<Item = usize>) {
    cluster.through.extend(nodes.map(|n| (n, vec!["env".into(), "SLOTCAST_PANIC_ON=poison".into()])));
}

/// The words of the last `CLUSTER SKIPENTRY` that a log suggests.
pub fn advised(log: &str) -> Vec<&str> {
    log[log.rfind("CLUSTER SKIPENTRY").unwrap()..].split(',').next().unwrap().split(' ').collect()
}

#[test]
fn a_leader_that_differs_from_its_followers_is_rebuilt_from_them() {
    let cluster = Cluster::start("differs", &[]);
    assert_eq!(cluster.ask(&["SET", "kept", "1"]), "+OK");
    let odd = leader(&cluster, "kept");
    assert_eq!(ask(cluster.ports[odd], &["DEBUG", "DIVERGE", "kept"]).unwrap(), ":1");
    cluster.eventually("it notices", || {
        cluster.ask(&["INCR", "{kept}count"]);
        cluster.log(odd).contains("differs from a majority")
    });
    cluster.has_equal_copies();
    assert_eq!(cluster.ask(&["EXISTS", "kept"]), ":1");
    let named = format!(":{} has given up a replica of shard", cluster.ports[odd]);
    cluster.eventually("all is well", || {
        let health = health(cluster.ports[(odd + 1) % NODES]);
        health.contains("good\n") && health.contains(&named)
    });
    assert_eq!((0..NODES).filter(|n| cluster.log(*n).contains("replica differs")).count(), 1);
}

#[test]
fn an_entry_that_panics_everywhere_stops_its_shard_until_it_is_skipped() {
    let mut cluster = Cluster::start("panics", &[]);
    for words in [["SET", "a", "1"], ["SET", "{a}x", "poison"], ["SET", "{a}y", "1"], ["SET", "{a}z", "1"]] {
        assert_eq!(cluster.ask(&words), "+OK");
        // A follower logs a commit that it has heard of with its next entry, and replays no further.
        cluster.has_equal_copies();
    }
    (0..NODES).for_each(|n| cluster.stop(n));
    poison(&mut cluster, 0..NODES);
    (0..NODES).for_each(|n| cluster.run(n));
    (0..NODES).for_each(|n| cluster.says(n, "CLUSTER SKIPENTRY"));
    assert_eq!(cluster.ask(&["SET", "b", "1"]), "+OK", "other shards go on");
    cluster.eventually("health names it", || {
        health(cluster.ports[1]).matches("CLUSTER SKIPENTRY").count() == NODES
    });
    assert!((0..NODES).all(|n| !cluster.log(n).contains("is replaced")), "their logs are all there is");
    assert_eq!(cluster.ask(&advised(&cluster.log(0))), "+OK");
    for n in 0..NODES {
        cluster.stop(n);
        cluster.run(n);
        cluster.ask(&["SET", "b", "2"]);
    }
    assert_eq!([cluster.ask(&["INCR", "a"]), cluster.ask(&["EXISTS", "{a}x", "{a}y", "{a}z"])], [":2", ":2"]);
    assert_eq!(cluster.ask(&["EXISTS", "{a}x"]), ":0");
}

#[test]
fn an_entry_that_other_replicas_have_applied_is_not_skipped() {
    let mut cluster = Cluster::planned(NODES, "skip-refused", &[]);
    poison(&mut cluster, 0..1);
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    let key = ["a", "b", "c"].into_iter().find(|key| leader(&cluster, key) != 0).unwrap();
    assert_eq!(cluster.ask(&["SET", key, "poison"]), "+OK");
    cluster.eventually("health names it", || health(cluster.ports[1]).contains("CLUSTER SKIPENTRY"));
    cluster.says(0, "CLUSTER SKIPENTRY");
    let refusal = ask(cluster.ports[1], &advised(&cluster.log(0))).unwrap();
    assert_eq!(refusal, "-ERR A replica has applied that entry, or is about to");
}

#[test]
fn a_replica_that_panics_alone_is_rebuilt_when_the_others_have_gone_on() {
    let mut cluster = Cluster::planned(NODES, "panics-alone", &[]);
    poison(&mut cluster, 0..1);
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    let key = ["a", "b", "c"].into_iter().find(|key| leader(&cluster, key) == 0).unwrap();
    assert!(ask(cluster.ports[0], &["SET", key, "poison"]).unwrap().starts_with("-UNCERTAIN"));
    cluster.says(0, "has stopped and is replaced: applying entry");
    assert_eq!(cluster.ask(&["STRLEN", key]), ":6");
}
