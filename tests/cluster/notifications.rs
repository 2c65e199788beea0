//! Keyspace notifications over the nodes of a cluster: every acknowledged change is heard of once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use slotcast_testkit::poll;
use slotcast_wire::slot::slot_of;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask, is_arranged};
use crate::standalone::{OFFSET, planned};

/// Listens at some nodes for keys that are set.
struct Ears {
    heard: Receiver<String>,
    keys: BTreeMap<String, usize>,
    nodes: usize,
}

impl Ears {
    fn at(ports: &[u16]) -> Ears {
        let (sender, heard) = channel();
        for port in ports {
            let connection = Connection::subscribed(*port, "SUBSCRIBE __keyevent@0__:set");
            let sender = sender.clone();
            std::thread::spawn(move || listen(connection, &sender));
        }
        Ears { heard, keys: BTreeMap::new(), nodes: ports.len() }
    }

    /// Listens until each of these was heard of `times`, and so were the last keys of all shards, written now.
    fn until(&mut self, cluster: &Cluster, keys: &[String], times: usize) {
        let last: Vec<String> = (0..3).map(|shard| of_shard("last", shard)).collect();
        last.iter().for_each(|key| assert_eq!(cluster.ask(&["SET", key, "1"]), "+OK"));
        let begun = Instant::now();
        while keys.iter().chain(&last).any(|key| self.keys.get(key).is_none_or(|heard| *heard < times)) {
            match self.heard.recv_timeout(Duration::from_millis(100)) {
                Ok(key) => *self.keys.entry(key).or_insert(0) += 1,
                Err(_) => assert!(begun.elapsed() < LIMIT, "not heard of at {} nodes: {:?}", self.nodes, {
                    keys.iter().filter(|key| self.keys.get(*key) != Some(&times)).collect::<Vec<_>>()
                }),
            }
        }
        let wrong: Vec<_> = keys.iter().filter(|key| self.keys[*key] != times).collect();
        assert!(wrong.is_empty(), "heard of more than once: {wrong:?}");
    }
}

/// Reads messages until the node is gone.
fn listen(mut connection: Connection, heard: &Sender<String>) {
    while connection.line() == "*3" {
        let words: Vec<String> = (0..6).map(|_| connection.line()).collect();
        if heard.send(words[5].clone()).is_err() {
            return;
        }
    }
}

/// A key of the first, second or third shard.
fn of_shard(name: &str, shard: u16) -> String {
    let mut keys = (0..).map(|n| format!("{name}:{n}"));
    keys.find(|key| slot_of(key.as_bytes()) / 5462 == shard).expect("a key")
}

/// Sets keys, once each; those that were certainly set, and set once.
fn set(cluster: &Cluster, keys: std::ops::Range<usize>) -> Vec<String> {
    let certain = |key: &String| {
        let mut port = cluster.ports[0];
        loop {
            match ask(port, &["SET", key, "1"]).as_deref() {
                Ok("+OK") => return true,
                Ok(moved) if moved.starts_with("-MOVED") => {
                    port = moved.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
                }
                _ => return false,
            }
        }
    };
    keys.map(|n| format!("key:{n}")).filter(certain).collect()
}

fn flags<'a>(scope: &'a str, copies: &'a str) -> [&'a str; 8] {
    [
        "--durability",
        "memory",
        "--notify-keyspace-events",
        "E$",
        "--notify-keyspace-scope",
        scope,
        "--cluster-copies",
        copies,
    ]
}

#[test]
fn who_listens_at_all_nodes_hears_of_each_change_once_also_while_leaders_change() {
    let cluster = Cluster::start("events-node", &flags("node", "3"));
    let mut ears = Ears::at(&cluster.ports);
    let mut keys = set(&cluster, 0..100);
    assert_eq!(ask(cluster.ports[1], &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
    keys.extend(set(&cluster, 100..300));
    assert!(keys.len() > 200, "{} of 300 keys were set", keys.len());
    ears.until(&cluster, &keys, 1);
}

#[test]
fn with_the_scope_cluster_any_node_says_all_also_through_a_kill() {
    let mut cluster = Cluster::start("events-cluster", &flags("cluster", "3"));
    let mut ears = Ears::at(&cluster.ports[..2]);
    let mut keys = set(&cluster, 0..100);
    cluster.kill(2);
    keys.extend(set(&cluster, 100..300));
    assert!(keys.len() > 200, "{} of 300 keys were set", keys.len());
    ears.until(&cluster, &keys, 2);
}

#[test]
fn a_node_without_a_copy_is_told_by_the_leader() {
    let cluster = Cluster::start("events-one-copy", &flags("cluster", "1"));
    let mut ears = Ears::at(&cluster.ports);
    let keys = set(&cluster, 0..100);
    assert_eq!(keys.len(), 100);
    ears.until(&cluster, &keys, 3);
}

#[test]
fn a_plain_subscriber_hears_the_same_at_a_node_with_a_replica_and_at_one_without() {
    let flags = ["--durability", "memory", "--cluster-shards", "1", "--notify-keyspace-events", "KAm"];
    let cluster = planned(4, "events-alike", &flags).serving();
    cluster.is_arranged_everywhere();
    let ports = Vec::from_iter(cluster.ports.iter().map(|port| port + OFFSET));
    let mut subscribers =
        Vec::from_iter(ports.iter().map(|port| Connection::subscribed(*port, "SUBSCRIBE __keyspace@0__:k")));
    for port in ports {
        let mut client = Connection::open(port);
        for (request, events) in [
            ("EXISTS k", &["keymiss"][..]),
            ("GETDEL k", &["keymiss"]),
            ("MULTI\r\nEXISTS k\r\nSET k 0\r\nEXEC", &["keymiss", "set"]),
            ("SET k 1", &["set"]),
            ("EVAL \"redis.call('incr', KEYS[1])\" 1 k", &["incrby"]),
            ("PEXPIRE k 100", &["expire", "expired"]),
        ] {
            client.lines(request);
            for subscriber in &mut subscribers {
                let heard = Vec::from_iter(events.iter().map(|_| subscriber.array().remove(2)));
                assert_eq!(heard, events, "{request}");
            }
        }
    }
}

/// Sets keys during a `change` of the cluster. The subscriber at each of these ports hears of each key once.
fn hear_all_once_during(cluster: &mut Cluster, ports: &[u16], name: &str, change: impl FnOnce(&mut Cluster)) {
    let mut ears = Vec::from_iter(ports.iter().map(|port| Ears::at(&[*port])));
    let mut client = Connection::open(cluster.ports[0] + OFFSET);
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = std::thread::spawn({
        let (is_over, name) = (is_over.clone(), name.to_owned());
        move || {
            let mut keys = Vec::new();
            while !is_over.load(Relaxed) {
                let key = format!("{name}:{}", keys.len());
                assert_eq!(client.ask(&format!("SET {key} 1")), "+OK");
                keys.push(key);
                std::thread::sleep(Duration::from_millis(1));
            }
            keys
        }
    });
    change(cluster);
    is_over.store(true, Relaxed);
    let keys = writer.join().unwrap();
    for ears in &mut ears {
        ears.until(cluster, &keys, 1);
        let past = ears.keys.keys().find(|key| !key.starts_with(name) && !key.starts_with("last"));
        assert_eq!(past, None, "it was set before the subscription");
    }
}

fn until_arranged(cluster: &Cluster, nodes: usize) {
    let known = format!("cluster_known_nodes:{nodes}\r");
    let is_at_rest = |port: &u16| {
        ask(*port, &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains(&known)) && is_arranged(*port)
    };
    poll::until(LIMIT * 4, "the cluster is arranged", || cluster.ports[..nodes].iter().all(is_at_rest));
}

#[test]
fn a_subscriber_hears_of_each_change_once_while_its_nodes_replicas_go_and_come_back() {
    let mut cluster = planned(NODES, "events-replicas", &flags("node", "3")).serving();
    cluster.is_led_at_home();
    cluster.write(0..30);
    cluster.has_equal_copies();
    let ports = Vec::from_iter(cluster.ports.iter().map(|port| port + OFFSET));
    for (name, copies) in [("fewer", "1"), ("more", "3")] {
        hear_all_once_during(&mut cluster, &ports, name, |cluster| {
            assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", copies]), "+OK");
            until_arranged(cluster, NODES);
        });
    }
}

#[test]
fn a_subscriber_hears_of_each_change_once_while_the_cluster_grows_and_shrinks() {
    let mut cluster = planned(NODES, "events-resize", &flags("cluster", "3")).serving();
    cluster.is_led_at_home();
    let ports = [cluster.ports[0], cluster.ports[1] + OFFSET, cluster.ports[2]];
    hear_all_once_during(&mut cluster, &ports, "key", |cluster| {
        let new = cluster.add();
        until_arranged(cluster, NODES + 1);
        let id = ask(cluster.ports[new], &["CLUSTER", "MYID"]).unwrap();
        assert_eq!(ask(cluster.ports[0], &["CLUSTER", "FORGET", id.trim()]).unwrap(), "+OK");
        until_arranged(cluster, NODES);
    });
}
