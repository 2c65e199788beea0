//! Nodes come and go, and the cluster arranges itself.

use std::process::Command;

use slotcast_testkit::poll;

use crate::migrations::id;
use crate::nodes::{Cluster, LIMIT, ask, is_arranged};
use crate::writer::Writer;

/// Waits until a node says so.
fn until(cluster: &Cluster, n: usize, what: &str, holds: impl Fn(u16) -> bool) {
    let port = cluster.ports[n];
    let shown = || [["CLUSTER", "ARRANGE"], ["CLUSTER", "NODES"]].map(|words| ask(port, &words));
    poll::within(LIMIT, || holds(port).then_some(()).ok_or_else(|| format!("{what}: {:?}", shown())));
}

/// The slots of a node, as another one says.
fn slots(port: u16, of: u16) -> usize {
    let nodes = ask(port, &["CLUSTER", "NODES"]).unwrap_or_default();
    let line = nodes.lines().find(|line| line.contains(&format!(":{of}@"))).unwrap_or_default();
    let count = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        last.parse::<usize>().unwrap() - first.parse::<usize>().unwrap() + 1
    };
    line.split(' ').skip(8).map(count).sum()
}

#[test]
fn a_fourth_node_gets_its_part_while_clients_write_and_leaves_by_redis_cli() {
    let mut cluster = Cluster::start("growing", &[]);
    let function =
        "#!lua name=l\nredis.register_function('read', function(keys) return redis.call('get', keys[1]) end)";
    cluster
        .ports
        .iter()
        .for_each(|port| assert_eq!(ask(*port, &["FUNCTION", "LOAD", function]).unwrap(), "l"));
    cluster.write(0..200);
    let writer = Writer::start(&cluster);
    let fourth = cluster.add();
    let port = cluster.ports[fourth];
    until(&cluster, 0, "the fourth node gets its part", |known| {
        slots(known, port) == 4096 && is_arranged(known)
    });
    let written = writer.stop(&cluster);
    println!("a fourth node comes: a write takes {:?} at most", written.longest);
    assert!(written.errors.is_empty(), "{:?}", written.errors);
    (0..200).for_each(|n| {
        assert_eq!(cluster.ask(&["FCALL", "read", "1", &format!("key:{n}")]), format!("value {n}"));
    });
    cluster.kill(0);
    cluster.has(0..200);
    cluster.run(0);
    until(&cluster, 1, "all is well again", is_arranged);

    let ([gone, home], ranges) =
        ([port, cluster.ports[1]].map(id), ask(cluster.ports[1], &["CLUSTER", "NODES"]).unwrap());
    let line = ranges.lines().find(|line| line.starts_with(&gone)).unwrap();
    let words = line.split(' ').skip(8).flat_map(|range| range.split('-'));
    let mut migrate = vec!["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"];
    migrate.extend(words);
    migrate.extend(["NODE", &home]);
    assert_eq!(ask(port, &migrate).unwrap(), "+OK");
    // redis-cli asks them all.
    for n in 0..=fourth {
        until(&cluster, n, "the fourth node has no slots", |known| slots(known, port) == 0);
    }
    let (any, writer) = (format!("127.0.0.1:{}", cluster.ports[0]), Writer::start(&cluster));
    let done = Command::new("redis-cli").args(["--cluster", "del-node", &any, &gone]).output();
    let done = done.expect("redis-cli: it is in Debian's redis-tools");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    let has_left = |known| ask(known, &["CLUSTER", "NODES"]).is_ok_and(|nodes| !nodes.contains(&gone));
    until(&cluster, 0, "the fourth node leaves", |known| has_left(known) && is_arranged(known));
    // A copy that is given up leaves nothing in memory: its log of changes goes last.
    let shards = |port| ask(port, &["INVALIDATIONS", "STATUS"]).unwrap();
    until(&cluster, 0, "copies of shards that have ended are freed", |port| shards(port) == "*6");
    cluster.stop(fourth);
    assert!(writer.stop(&cluster).errors.is_empty());
    cluster.has(0..200);
}

#[test]
fn copies_of_a_dead_node_go_to_others_and_the_cluster_bears_the_next_death() {
    let mut cluster = Cluster::of(4, "spares", &["--cluster-replace-after", "1"]);
    cluster.write(0..100);
    cluster.kill(3);
    let is_whole = |port| {
        let silent = ask(port, &["CLUSTER", "HEALTH"]).is_ok_and(|answer| answer == "*2");
        silent && ask(port, &["CLUSTER", "ARRANGE"]).is_ok_and(|answer| answer == "*0")
    };
    until(&cluster, 0, "three others have all copies", is_whole);
    cluster.kill(0);
    cluster.has(0..100);
    cluster.run(0);
    cluster.run(3);
    until(&cluster, 1, "all have their part again", is_arranged);
    let (gone, port) = (id(cluster.ports[3]), cluster.ports[3]);
    assert_eq!(ask(cluster.ports[1], &["CLUSTER", "FORGET", &gone]).unwrap(), "+OK");
    until(&cluster, 1, "the fourth node leaves", |port| {
        ask(port, &["CLUSTER", "NODES"]).is_ok_and(|nodes| !nodes.contains(&gone)) && is_arranged(port)
    });
    until(&cluster, 3, "it stays outside", |port| {
        ask(port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("CLUSTER ARRANGE WITH"))
    });
    cluster.has(0..100);
    assert_eq!(ask(cluster.ports[1], &["CLUSTER", "ARRANGE", "WITH", &gone]).unwrap(), "+OK");
    until(&cluster, 1, "it comes back", |known| slots(known, port) > 0 && is_arranged(known));
    cluster.has(0..100);
}

#[test]
fn the_last_seed_that_leaves_forms_no_second_cluster_and_can_come_back() {
    let mut cluster = Cluster::of(1, "last-seed", &["--cluster-copies", "1"]);
    cluster.write(0..50);
    let other = cluster.add();
    until(&cluster, other, "it has its part", |port| slots(port, port) > 0 && is_arranged(port));
    let (seed, port) = (id(cluster.ports[0]), cluster.ports[0]);
    assert_eq!(ask(cluster.ports[other], &["CLUSTER", "FORGET", &seed]).unwrap(), "+OK");
    until(&cluster, 0, "the seed stays outside", |port| {
        ask(port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("CLUSTER ARRANGE WITH"))
    });
    assert_eq!(ask(cluster.ports[other], &["CLUSTER", "ARRANGE", "WITH", &seed]).unwrap(), "+OK");
    until(&cluster, other, "it comes back", |known| slots(known, port) > 0 && is_arranged(known));
    cluster.has(0..50);
}
