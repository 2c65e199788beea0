//! One connection's pipeline over several shards that one node leads, or over one that nobody leads.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::nodes::{Cluster, Connection, LIMIT, ask, is_arranged};

const KEYS: usize = 60;

#[test]
fn a_pipeline_takes_one_entry_of_each_shard() {
    let cluster = Cluster::of(1, "spread", &["--cluster-shards", "4", "--durability", "memory"]);
    cluster.write(0..KEYS);
    let mut client = Connection::open(cluster.ports[0]);
    client.send("HELLO 3\r\nCLIENT STAMP ON\r\nECHO ready\r\n");
    while client.line() != "ready" {}
    client.send(&(0..KEYS).map(|n| format!("INCRBY n{n} {n}\r\n")).collect::<String>());
    let mut entries = BTreeSet::new();
    for n in 0..KEYS {
        while client.line() != "*4" {}
        let [shard, _, index, _, reply] = [(); 5].map(|()| client.line());
        assert_eq!(reply, format!(":{n}"));
        entries.insert((shard, index));
    }
    assert_eq!(entries.len(), 4, "{entries:?}");
}

#[test]
fn requests_whose_slot_goes_to_another_shard_of_the_node_are_executed_there_in_their_order() {
    let cluster = Cluster::of(1, "respread", &["--cluster-shards", "2", "--durability", "memory"]);
    let (mut client, begun) = (Connection::open(cluster.ports[0]), Instant::now());
    let script = "EVAL \"return redis.call('incr',KEYS[1])\" 1";
    let each = |n| format!("INCR n{n}\r\nEXISTS none{n}\r\n{script} n{n}\r\nINCRBY n{n} 0\r\n");
    let pipeline: String = (0..KEYS).map(each).collect();
    for round in 0.. {
        client.send(&pipeline);
        if round == 1 {
            assert_eq!(ask(cluster.ports[0], &["CLUSTER", "ARRANGE", "SHARDS", "5"]).unwrap(), "+OK");
        }
        let expected = [2 * round + 1, 0, 2 * round + 2, 2 * round + 2].map(|n| format!(":{n}"));
        (0..KEYS).for_each(|_| assert_eq!([(); 4].map(|()| client.line()), expected));
        if round > 1 && is_arranged(cluster.ports[0]) {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "the shards are never arranged");
    }
}

#[test]
fn nothing_overtakes_a_script_and_no_write_passes_a_pause_behind_one() {
    let cluster = Cluster::of(1, "overtake", &["--cluster-shards", "2", "--durability", "memory"]);
    cluster.write(0..KEYS);
    let (mut client, mut operator) = (Connection::open(cluster.ports[0]), Connection::open(cluster.ports[0]));
    // The two keys are in different shards.
    client.send("EVAL \"return redis.call('incr','b')\" 1 a\r\nINCR b\r\n");
    assert_eq!([client.line(), client.line()], [":1", ":2"]);
    assert_eq!(operator.ask("CLIENT PAUSE 60000 WRITE"), "+OK");
    client.send("EVAL \"#!lua flags=no-writes\\nreturn 7\" 1 a\r\nINCR a\r\n");
    assert_eq!((client.line(), operator.ask("EXISTS a")), (":7".into(), ":0".into()));
    assert_eq!((operator.ask("CLIENT UNPAUSE"), client.line()), ("+OK".into(), ":1".into()));
}

#[test]
fn a_long_pipeline_waits_for_a_leader_once() {
    // Each takes two reads of the socket. A wait for each would take twice the limit.
    let writes = LIMIT.as_secs() as usize;
    let mut cluster = Cluster::start("parked-once", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.write(0..1);
    (1..3).for_each(|n| cluster.kill(n));
    let mut client = Connection::open(cluster.ports[0]);
    let is_down =
        || ask(cluster.ports[0], &["GET", "a"]).is_ok_and(|reply| reply.starts_with("-CLUSTERDOWN"));
    cluster.eventually("nobody leads", is_down);
    let write = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n{}\r\n", "x".repeat(100_000));
    let begun = Instant::now();
    client.send(&write.repeat(writes));
    for n in 0..writes {
        assert!(client.line().starts_with("-CLUSTERDOWN"));
        assert!(begun.elapsed() < LIMIT, "only {n} are answered");
    }
}
