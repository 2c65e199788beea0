//! CLUSTER RECOVER FORCE: most copies are gone for good.

use super::{health_says, lose, read_copy, said, settles, until};
use crate::nodes::Cluster;

const KEYS: usize = 30;
const COPIES: usize = 3;

/// A cluster whose keys have reached every copy: what only a majority has may be lost with it.
fn filled(nodes: usize, name: &str) -> Cluster {
    let cluster = Cluster::of(nodes, name, &["--cluster-park-timeout", "100"]);
    settles(&cluster);
    cluster.write(0..KEYS);
    for n in 0..KEYS {
        let has_it = |port: &&u16| read_copy(**port, &format!("key:{n}")) == format!("value {n}");
        until(|| cluster.ports.iter().filter(has_it).count(), |copies| *copies == COPIES);
    }
    cluster
}

/// It is refused until the leaders have been missed for some seconds.
#[track_caller]
fn recover(port: u16) -> String {
    until(|| said(port, "CLUSTER RECOVER FORCE"), |reply| reply.contains("may be missing"))
}

#[test]
fn the_last_of_three_nodes_goes_on_and_empty_ones_join_it() {
    let mut cluster = filled(3, "recover-last");
    let port = cluster.ports[0];
    let refused = said(port, "CLUSTER RECOVER FORCE");
    assert!(refused.starts_with("-ERR") && !refused.contains("unknown"), "nothing is lost yet: {refused}");
    lose(&mut cluster, 1);
    lose(&mut cluster, 2);
    let health = health_says(port, "If they are gone for good, CLUSTER RECOVER FORCE");
    assert!(health.starts_with("down"), "{health}");
    let unforced = said(port, "CLUSTER RECOVER");
    assert!(unforced.starts_with("-ERR") && unforced.contains("add FORCE"), "{unforced}");
    recover(port);
    cluster.has(0..KEYS);
    cluster.write(KEYS..2 * KEYS);
    health_says(port, "the loss of another node may stop them");

    cluster.run(1);
    cluster.run(2);
    settles(&cluster);
    cluster.kill(0);
    cluster.has(0..2 * KEYS);
}

#[test]
fn a_node_that_has_just_restarted_recovers_only_when_its_replicas_are_open() {
    let mut cluster = filled(3, "recover-loading");
    let port = cluster.ports[0];
    // A leader of a shard that was rearranged first waits for the other nodes.
    for copies in [2, COPIES] {
        assert_eq!(said(port, &format!("CLUSTER ARRANGE COPIES {copies}")), "+OK");
        cluster.is_arranged_everywhere();
    }
    settles(&cluster);
    cluster.is_led_at_home();
    cluster.kill(0);
    lose(&mut cluster, 1);
    lose(&mut cluster, 2);
    cluster.run(0);
    until(|| said(port, "CLUSTER RECOVER FORCE"), |reply| !reply.is_empty() && !reply.starts_with('-'));
    cluster.has(0..KEYS);
}

#[test]
fn only_the_shards_that_have_lost_their_majority_go_on_from_one_copy() {
    let mut cluster = filled(5, "recover-some");
    let port = cluster.ports[0];
    lose(&mut cluster, 3);
    lose(&mut cluster, 4);
    // Each shard has its copies on three nodes in a row, so two shards had two of them there.
    let is_stranded = |health: &String| health.matches("CLUSTER RECOVER FORCE").count() == 2;
    let health = until(|| said(port, "CLUSTER HEALTH"), is_stranded);
    assert!(
        health.starts_with("down") && health.matches("1 of its 3 replicas live").count() == 2,
        "{health}"
    );
    let mut told = String::new();
    while told.matches("goes on from its replica").count() < 2 {
        told += &recover(port);
    }
    assert_eq!(told.matches("goes on from its replica").count(), 2, "{told}");
    cluster.has(0..KEYS);
    cluster.write(KEYS..2 * KEYS);
}

#[test]
fn a_takeover_without_a_majority_is_refused() {
    let mut cluster = Cluster::start("takeover", &[]);
    cluster.kill(1);
    cluster.kill(2);
    until(|| said(cluster.ports[0], "CLUSTER NODES"), |nodes| nodes.matches("fail").count() == 2);
    let refused = said(cluster.ports[0], "CLUSTER FAILOVER TAKEOVER");
    assert!(refused.starts_with("-ERR") && refused.contains("CLUSTER HEALTH says"), "{refused}");
    let health = health_says(cluster.ports[0], "CLUSTER RECOVER FORCE");
    let mut advice = health.lines().filter(|sentence| sentence.contains("FORCE"));
    assert!(advice.all(|sentence| sentence.contains("this node that is cut off")), "{health}");
}

#[test]
fn health_warns_of_a_cluster_that_bears_no_loss() {
    let cluster = Cluster::of(2, "fragile", &[]);
    let health = health_says(cluster.ports[0], "good");
    assert!(health.contains("bear no loss of a node"), "{health}");
}
