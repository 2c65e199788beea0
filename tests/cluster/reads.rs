//! What a connection's read mode promises.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

#[test]
fn a_copy_is_read_while_it_is_new_enough_and_redirects_when_it_is_not() {
    let cluster = Cluster::start("replica", &["--durability", "memory", "--replica-max-staleness", "1000"]);
    cluster.write(0..1);
    let leader =
        cluster.ports.iter().find(|port| ask(**port, &["GET", "key:0"]).unwrap() == "value 0").unwrap();
    let follower = cluster.ports.iter().find(|port| *port != leader).unwrap();
    let mut reader = Connection::open(*follower);
    assert!(reader.ask("GET key:0").starts_with("-MOVED"));
    assert_eq!(reader.ask("READONLY"), "+OK");
    let begun = Instant::now();
    // Its leader's next heartbeat tells it how new it is.
    poll::until(LIMIT, "a copy that is up to date is read", || reader.ask("GET key:0") == "$7");
    reader.line();
    assert_eq!(reader.ask("CLIENT READS LINEARIZABLE"), "+OK");
    assert!(reader.ask("GET key:0").starts_with("-MOVED"), "a copy is not linearizable");
    assert_eq!(reader.ask("CLIENT READS LEASE"), "+OK");
    // Any state is older than the past.
    assert_eq!(ask(*follower, &["CONFIG", "SET", "replica-max-staleness", "1"]).unwrap(), "+OK");
    while !reader.ask("GET key:0").starts_with("-MOVED") {
        reader.line();
        assert!(begun.elapsed() < LIMIT, "a copy that is behind is read");
    }
}

#[test]
fn a_copy_that_was_stopped_serves_nothing_older_than_it_may_be() {
    const READS: usize = 300;
    let cluster = Cluster::start("stopped", &["--durability", "memory", "--replica-max-staleness", "400"]);
    cluster.write(0..1);
    let leads = |port: &u16| ask(*port, &["GET", "key:0"]).unwrap() == "value 0";
    let leader = cluster.ports.iter().position(leads).unwrap();
    let follower = (leader + 1) % cluster.ports.len();
    let mut readers: Vec<Connection> = (0..8).map(|_| Connection::open(cluster.ports[follower])).collect();
    for reader in &mut readers {
        assert_eq!(reader.ask("READONLY"), "+OK");
        poll::until(LIMIT, "a copy that is up to date is read", || reader.ask("GET key:0") == "$7");
        reader.line();
    }
    // What its leader says meanwhile waits in its socket, as do these reads.
    cluster.freeze_unfenced(follower);
    assert_eq!(ask(cluster.ports[leader], &["SET", "key:0", "newer"]).unwrap(), "+OK");
    readers.iter_mut().for_each(|reader| reader.send(&"GET key:0\r\n".repeat(READS)));
    std::thread::sleep(Duration::from_millis(600)); // longer than a copy may be behind
    cluster.signal(follower, "CONT");
    for reader in &mut readers {
        for _ in 0..READS {
            match &*reader.line() {
                "$5" => assert_eq!(reader.line(), "newer"),
                line => assert!(line.starts_with("-MOVED"), "{line}: long overwritten"),
            }
        }
    }
}

#[test]
fn what_is_drawn_at_random_varies_and_a_transaction_may_flush_the_node() {
    let cluster = Cluster::start("drawn", &["--durability", "memory"]);
    cluster.write(0..100);
    for port in &cluster.ports {
        let drawn: HashSet<String> =
            (0..30).map(|_| ask(*port, &["RANDOMKEY"]).expect("a key of this node")).collect();
        assert!(drawn.len() > 5, "{drawn:?}");
        let mut client = Connection::open(*port);
        assert_eq!(client.ask("MULTI"), "+OK");
        assert_eq!(client.ask("FLUSHDB"), "+QUEUED");
        assert_eq!((client.ask("EXEC"), client.line()), ("*1".into(), "+OK".into()));
        assert_eq!(client.ask("DBSIZE"), ":0");
    }
}
