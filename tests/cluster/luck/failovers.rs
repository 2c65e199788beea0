//! Who answers for a shard while its leader changes, and what a node without any answers.

use super::{ONE_SHARD, TAGS, leads, reply, said, settles, until};
use crate::nodes::{Cluster, Connection, NODES, ask};

#[test]
fn a_leader_with_a_longer_election_timeout_than_its_followers_gives_no_stale_read() {
    let slow = ["--cluster-election-timeout", "2000"].map(str::to_owned).to_vec();
    let cluster = Cluster::start_differing("unequal-timeouts", &ONE_SHARD, &[slow, Vec::new(), Vec::new()]);
    // Once it runs again, the read races with the news of the election.
    for _ in 0..3 {
        until(|| said(cluster.ports[0], "SET key old"), |reply| reply == "+OK");
        let mut reader = Connection::open(cluster.ports[0]);
        assert_eq!(reader.ask("PING"), "+PONG");
        cluster.freeze_unfenced(0);
        let write = || cluster.ports[1..].iter().any(|port| said(*port, "SET key newer") == "+OK");
        until(write, |is_written| *is_written);
        reader.send("STRLEN key\r\n");
        cluster.signal(0, "CONT");
        let length = reader.line();
        assert!(length == ":5" || length.starts_with('-'), "{length}");
    }
}

#[test]
fn flushall_and_function_load_reach_a_shard_that_is_between_two_leaders() {
    let flags = ["--cluster-election-timeout", "1000", "--cluster-park-timeout", "30000"];
    let mut cluster = Cluster::start("flush-in-failover", &flags);
    for (port, tag) in cluster.ports.iter().zip(TAGS) {
        leads(*port, tag);
        cluster.ask(&["SET", tag, "1"]);
    }
    settles(&cluster);
    cluster.kill(2);
    let (masters, dead) = (&cluster.ports[..NODES - 1], format!(":{}", cluster.ports[2]));
    for port in masters {
        // Clients send such commands to the masters that are listed.
        let nodes = || ask(*port, &["CLUSTER", "NODES"]).unwrap();
        until(nodes, |nodes| !nodes.lines().any(|line| line.contains(&dead) && line.ends_with("16383")));
    }
    let load = "FUNCTION LOAD \"#!lua name=lib\\nredis.register_function('f', function() return 1 end)\"";
    let mut asked = Vec::new();
    for (request, wanted) in [("FLUSHALL", "+OK"), (load, "$3")] {
        for port in masters {
            let mut client = Connection::open(*port);
            client.send(&format!("{request}\r\n"));
            asked.push((client, wanted));
        }
    }
    asked.iter_mut().for_each(|(client, wanted)| assert_eq!(client.line(), *wanted));
    for tag in TAGS {
        assert_eq!(cluster.ask(&["EXISTS", tag]), ":0", "{tag}");
        assert_eq!(cluster.ask(&["FCALL", "f", "1", tag]), ":1", "{tag}");
    }
}

#[test]
fn a_node_without_copies_is_an_empty_master() {
    let mut cluster =
        Cluster::planned(2, "no-copies", &[&ONE_SHARD[..], &["--cluster-copies", "1"]].concat());
    cluster.run_all();
    cluster.serves();
    leads(cluster.ports[0], "probe");
    let mut client = Connection::open(cluster.ports[1]);
    let replies = ["SCAN 0", "DBSIZE", "KEYS *", "FLUSHALL"].map(|request| reply(&mut client, request));
    assert_eq!(replies, ["0", ":0", "", "+OK"]);
    assert_eq!(said(cluster.ports[0], "DBSIZE"), ":1");
}
