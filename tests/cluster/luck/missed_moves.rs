//! A forced recovery from replicas that were away while slots moved.

use super::{leads, lose, read_copy, said, settles, until};
use crate::migrations::migrate;
use crate::nodes::Cluster;
use crate::standalone::{OFFSET, planned};
use crate::writer::{MOVED, keys};

/// Five nodes. The shard that node `n` leads has its other replicas on the next two.
fn start(name: &str) -> (Cluster, String) {
    let mut cluster = planned(5, name, &["--cluster-park-timeout", "100"]);
    cluster.run_all();
    settles(&cluster);
    until(|| said(cluster.ports[0], "CLUSTER NODES"), |nodes| nodes.matches("connected ").count() == 5);
    let key = keys("moved", 1, MOVED).remove(0);
    cluster.ask(&["SET", &key, "1"]);
    until(|| read_copy(cluster.ports[2], &key), |value| value == "1");
    (cluster, key)
}

fn move_slots(cluster: &Cluster, key: &str, from: usize, to: usize) {
    migrate(cluster, from, to);
    leads(cluster.ports[to], key);
}

/// Loses nodes, starts the stale one, and has that recover until all shards are led.
fn recover(cluster: &mut Cluster, lost: &[usize], stale: usize) {
    lost.iter().for_each(|n| lose(cluster, *n));
    cluster.run(stale);
    let port = cluster.ports[stale];
    until(|| said(port, "CLUSTER RECOVER FORCE"), |reply| reply.contains("missing"));
    until(
        || [said(port, "CLUSTER RECOVER FORCE"), said(port + OFFSET, "DBSIZE")],
        |[_, size]| size.starts_with(':'),
    );
}

#[test]
fn a_shard_serves_the_slots_that_it_has_missed_gaining() {
    let (mut cluster, key) = start("missed-gain");
    move_slots(&cluster, &key, 0, 3);
    cluster.kill(2);
    move_slots(&cluster, &key, 3, 0);
    recover(&mut cluster, &[0, 1], 2);
    assert_eq!(cluster.ask(&["SET", &key, "2"]), "+OK");
    for port in &cluster.ports[2..] {
        until(|| said(port + OFFSET, &format!("GET {key}")), |value| value == "2");
    }
}

#[test]
fn a_shard_drops_the_slots_that_it_has_missed_losing() {
    let (mut cluster, key) = start("missed-loss");
    cluster.kill(2);
    move_slots(&cluster, &key, 0, 3);
    assert_eq!(cluster.ask(&["INCR", &key]), ":2");
    recover(&mut cluster, &[0, 1], 2);
    cluster.says(2, "1 keys of slots that it has lost are dropped");
    assert_eq!(cluster.ask(&["INCR", &key]), ":3");
}

#[test]
fn a_topology_that_has_missed_a_move_learns_of_it_from_the_shards() {
    let (mut cluster, key) = start("missed-by-topology");
    cluster.kill(2);
    move_slots(&cluster, &key, 0, 3);
    assert_eq!(cluster.ask(&["INCR", &key]), ":2");
    until(|| read_copy(cluster.ports[0], &key), |value| value == "2");
    // Node 0 has both shards. It is restarted too, or it might still lead the metadata group and tell the stale node.
    cluster.kill(0);
    [1, 3, 4].into_iter().for_each(|n| lose(&mut cluster, n));
    cluster.run(0);
    recover(&mut cluster, &[], 2);
    assert_eq!(cluster.ask(&["INCR", &key]), ":3");
}
