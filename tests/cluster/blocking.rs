//! Commands that wait for an element, where elements come through the log and leaderships move.

use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

#[test]
fn who_waits_is_served_through_the_log_and_follows_the_leadership() {
    let cluster = Cluster::start("blocking", &["--durability", "memory"]);
    cluster.write(0..1);
    let leads = |port: &&u16| ask(**port, &["LLEN", "queue"]).unwrap() == ":0";
    let leader = *cluster.ports.iter().find(leads).unwrap();
    let blocked = |port: u16, count: usize| {
        let clients = || ask(port, &["INFO", "clients"]).unwrap();
        poll::value(LIMIT, clients, |info| info.contains(&format!("blocked_clients:{count}\r")));
    };
    let waits = |port: u16, count: usize| {
        let mut client = Connection::open(port);
        client.send("BLPOP queue 0\r\n");
        blocked(port, count);
        client
    };
    let element = |client: &mut Connection| (0..5).map(|_| client.line()).last().unwrap();
    let mut clients: Vec<Connection> = (1..=4).map(|n| waits(leader, n)).collect();
    assert_eq!(cluster.ask(&["RPUSH", "queue", "a", "b"]), ":2");
    assert_eq!((element(&mut clients[0]), element(&mut clients[1])), ("a".into(), "b".into()));
    // One leaves, and the element is for the next.
    blocked(leader, 2);
    drop(clients.remove(2));
    assert_eq!(cluster.ask(&["RPUSH", "queue", "c"]), ":1");
    assert_eq!(element(&mut clients[2]), "c");
    blocked(leader, 0);
    // Another node becomes the leader: who waits is sent there.
    let mut client = waits(leader, 1);
    let next = *cluster.ports.iter().find(|port| **port != leader).unwrap();
    assert_eq!(ask(next, &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
    let moved = client.line();
    assert!(moved.starts_with("-MOVED") && moved.ends_with(&format!(":{next}")), "{moved}");
    let mut client = waits(next, 1);
    assert_eq!(cluster.ask(&["RPUSH", "queue", "d"]), ":1");
    assert_eq!(element(&mut client), "d");
    assert_eq!(cluster.ask(&["LLEN", "queue"]), ":0");
}
