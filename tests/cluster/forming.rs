//! A cluster out of nodes that were started as Redis Cluster's tutorial does, and brought together as `redis-cli --cluster`
//! does it.

use slotcast_testkit::poll::until;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

/// The tutorial's file, but for the port.
const TUTORIAL: &str =
    "cluster-enabled yes\ncluster-config-file nodes.conf\ncluster-node-timeout 5000\nappendonly yes\n";

#[track_caller]
fn confirm(port: u16, words: &str) {
    assert_eq!(Connection::open(port).ask(words), "+OK", "{words}");
}

fn known_nodes(port: u16) -> usize {
    ask(port, &["CLUSTER", "NODES"]).map_or(0, |text| text.lines().count())
}

#[test]
fn nodes_without_seeds_wait_to_be_brought_together() {
    let mut cluster = Cluster::without_seeds(4, "forming", TUTORIAL);
    let [first, second, third, late] = cluster.ports[..] else { panic!("four nodes") };
    until(LIMIT, "they listen", || cluster.ports.iter().all(|port| known_nodes(*port) == 1));
    let text = ask(first, &["CLUSTER", "INFO"]).unwrap();
    assert!(text.contains("cluster_known_nodes:1") && text.contains("cluster_state:fail"), "{text}");
    let empty = ["FUNCTION LIST", "DBSIZE"].map(|words| Connection::open(late).ask(words));
    assert_eq!(empty, ["*0", ":0"], "add-node makes sure that a node is empty");
    assert_eq!(Connection::open(first).ask("CLUSTER ADDSLOTS 7 7"), "-ERR Slot 7 is already busy");
    confirm(first, "CLUSTER ADDSLOTSRANGE 0 5460");
    confirm(second, "CLUSTER ADDSLOTSRANGE 5461 10922");
    assert!(
        Connection::open(third)
            .ask("CLUSTER REPLICATE 0123456789012345678901234567890123456789")
            .starts_with("-ERR Unknown node")
    );
    confirm(third, "CLUSTER ADDSLOTSRANGE 10923 16383");
    (1..)
        .zip([first, second, third])
        .for_each(|(epoch, port)| confirm(port, &format!("CLUSTER SET-CONFIG-EPOCH {epoch}")));
    [second, third].iter().for_each(|port| confirm(*port, &format!("CLUSTER MEET 127.0.0.1 {first}")));
    let three = [first, second, third];
    until(LIMIT, "three nodes know each other", || three.iter().all(|port| known_nodes(*port) == 3));
    until(LIMIT, "they serve", || {
        three
            .iter()
            .all(|port| ask(*port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("cluster_state:ok")))
    });
    cluster.write(0..20);
    assert_eq!(Connection::open(first).ask("CLUSTER ADDSLOTS 7"), "-ERR Slot 7 is already busy");

    // As `add-node` does it, from either side.
    confirm(first, &format!("CLUSTER MEET 127.0.0.1 {late}"));
    until(LIMIT, "a fourth has joined", || cluster.ports.iter().all(|port| known_nodes(*port) == 4));

    // It needs no seeds to find the others again, all started anew.
    (0..4).for_each(|n| cluster.kill(n));
    (0..4).for_each(|n| cluster.run(n));
    cluster.serves();
    cluster.has(0..20);
}

#[test]
fn a_new_shard_is_first_led_at_home_also_with_a_long_election_timeout() {
    let flags = ["--cluster-shards", "1", "--cluster-election-timeout", "2000", "--durability", "memory"];
    let mut cluster = Cluster::planned(3, "home-first", &flags);
    (0..3).for_each(|n| cluster.run(n));
    let leader =
        || cluster.ports.iter().position(|port| ask(*port, &["EXISTS", "a"]).is_ok_and(|said| said == ":0"));
    until(LIMIT, "it has a leader", || leader().is_some());
    assert_eq!(leader(), Some(0));
}

#[test]
fn seeds_that_disagree_are_named_until_an_operator_has_chosen() {
    let own = ["3 --timeout 0", "1 --timeout 0", "1 --timeout 900"];
    let own = own.map(|flags| format!("--cluster-shards {flags}").split(' ').map(str::to_owned).collect());
    let cluster = Cluster::start_differing("disagreeing", &[], &own);
    let health = || Connection::open(cluster.ports[1]).lines("CLUSTER HEALTH").join("\n");
    until(LIMIT, "health names it", || health().contains("cluster-shards is"));
    for words in ["cluster-shards is", "Nodes differ in timeout"] {
        let warns = |n| cluster.log(n).lines().any(|line| line.contains("WARN") && line.contains(words));
        until(LIMIT, words, || (0..3).any(warns));
    }
    confirm(cluster.ports[1], "CLUSTER ARRANGE SHARDS 3");
    // The reply comes from the metadata group's leader, which may be a moment ahead of this node.
    until(LIMIT, "the choice ends the remark", || !health().contains("cluster-shards"));
    assert!(health().contains("Nodes differ in timeout"));
}
