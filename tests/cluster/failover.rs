//! CLUSTER FAILOVER.

use std::time::Instant;

use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

#[test]
fn a_failover_that_is_asked_for_makes_a_node_the_master_of_all_it_replicates() {
    let cluster = Cluster::start("failover", &["--durability", "memory"]);
    cluster.write(0..50);
    let port = cluster.ports[1];
    assert_eq!(ask(port, &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
    let masters = || ask(cluster.ports[0], &["CLUSTER", "NODES"]).unwrap();
    let all = |line: &str| line.contains(&format!(":{port}@")) && line.ends_with("0-16383");
    poll::value(LIMIT, masters, |masters| masters.lines().any(all));
    cluster.has(0..50);
    let again = ask(port, &["CLUSTER", "FAILOVER"]).unwrap();
    assert_eq!(again, "-ERR You should send CLUSTER FAILOVER to a replica");
}

/// A leader that hands over gives up its lease, perhaps in the middle of a client's pipeline.
#[test]
fn every_read_is_answered_while_leaders_hand_over() {
    let cluster = Cluster::start("handover", &["--durability", "memory"]);
    let pipeline: String = (0..500).map(|n| format!("EXISTS absent:{n}\r\n")).collect();
    let mut readers: Vec<Connection> = cluster.ports.iter().map(|port| Connection::open(*port)).collect();
    for heir in (0..6).map(|round| round % readers.len()).collect::<Vec<_>>() {
        let (begun, mut served) = (Instant::now(), 0);
        while served < 500 {
            assert!(begun.elapsed() < LIMIT, "node {heir} serves {served} keys");
            readers.iter_mut().for_each(|reader| reader.send(&pipeline));
            ask(cluster.ports[heir], &["CLUSTER", "FAILOVER"]).unwrap();
            served = 0;
            for (n, reader) in readers.iter_mut().enumerate() {
                for reply in (0..500).map(|_| reader.line()) {
                    assert!(reply == ":0" || reply.starts_with('-'), "{reply:?}");
                    served += usize::from(n == heir && reply == ":0");
                }
            }
        }
    }
}
