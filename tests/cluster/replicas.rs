//! Nodes with a `replica-port`, where clients that read from replicas find them once more.

use slotcast_testkit::poll::until;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};

const OFFSET: u16 = 5000;
const KEYS: usize = 30;

fn replica_port(port: u16) -> u16 {
    port + OFFSET
}

fn start(name: &str) -> Cluster {
    // Longer than a failover takes on a busy machine.
    let cluster = Cluster::start_each(name, &["--replica-max-staleness", "20000"], |port| {
        vec!["--replica-port".into(), replica_port(port).to_string()]
    });
    cluster.write(0..KEYS);
    until(LIMIT, "all nodes know all replica ports", || {
        cluster.ports.iter().all(|port| is_listed(&cluster, *port))
    });
    cluster
}

/// CLUSTER SLOTS, a line of the reply's frames each.
fn slots(port: u16) -> Vec<String> {
    Connection::open(port).lines("CLUSTER SLOTS")
}

/// How often CLUSTER SLOTS names a port: behind a host, since a slot may have the same number.
fn times_named(slots: &[String], port: u16) -> usize {
    slots.windows(2).filter(|lines| lines[0] == "127.0.0.1" && lines[1] == format!(":{port}")).count()
}

/// Whether a node names each node as master of one range and replica of the two others.
fn is_listed(cluster: &Cluster, by: u16) -> bool {
    let slots = slots(by);
    cluster
        .ports
        .iter()
        .all(|port| (times_named(&slots, *port), times_named(&slots, replica_port(*port))) == (1, NODES - 1))
}

/// The value of a key as a connection reads it; `Err`: another reply.
fn read(client: &mut Connection, key: usize) -> Result<String, String> {
    let reply = client.ask(&format!("GET key:{key}"));
    if reply.starts_with('$') && reply != "$-1" { Ok(client.line()) } else { Err(reply) }
}

/// Waits until a node's copies are new enough to be read.
fn reader(port: u16) -> Connection {
    let mut client = Connection::open(replica_port(port));
    assert_eq!(client.ask("READONLY"), "+OK");
    until(LIMIT, "all copies are read", || (0..KEYS).all(|key| read(&mut client, key).is_ok()));
    client
}

#[test]
fn a_replica_reads_all_its_copies_and_sends_everything_else_to_masters() {
    let cluster = start("replicas");
    let is_sent_to_a_master = |reply: &str| {
        let port = reply.strip_prefix("-MOVED ").and_then(|moved| moved.rsplit(':').next()?.parse().ok());
        assert!(port.is_some_and(|port| cluster.ports.contains(&port)), "{reply}");
    };
    for port in &cluster.ports {
        let mut client = Connection::open(replica_port(*port));
        (0..KEYS).for_each(|key| is_sent_to_a_master(&read(&mut client, key).unwrap_err()));
        let mut client = reader(*port);
        for key in 0..KEYS {
            assert_eq!(read(&mut client, key), Ok(format!("value {key}")));
            is_sent_to_a_master(&client.ask(&format!("SET key:{key} new")));
        }
        assert!(client.ask("FLUSHALL").starts_with("-READONLY"));
    }
    let count = |port| ask(port, &["DBSIZE"]).unwrap()[1..].parse::<usize>().unwrap();
    let masters: usize = cluster.ports.iter().map(|port| count(*port)).sum();
    let replicas: usize = cluster.ports.iter().map(|port| count(replica_port(*port))).sum();
    assert_eq!((masters, replicas), (KEYS + 1, (NODES - 1) * (KEYS + 1)), "the probe is a key as well");
}

#[test]
fn a_replica_goes_on_through_the_death_of_a_master_and_is_the_same_when_it_comes_back() {
    let mut cluster = start("replicas-failover");
    let leader = cluster.ports.iter().position(|port| ask(*port, &["GET", "key:0"]).unwrap() == "value 0");
    let (leader, ports) = (leader.unwrap(), cluster.ports.clone());
    let my_id = |port| ask(replica_port(port), &["CLUSTER", "MYID"]).unwrap();
    let id = my_id(ports[leader]);
    let others: Vec<u16> = ports.iter().copied().filter(|port| *port != ports[leader]).collect();
    let nodes = ask(others[0], &["CLUSTER", "NODES"]).unwrap();
    assert!(nodes.lines().any(|line| line.starts_with(&id) && line.contains(" slave ")), "{nodes}");
    let mut readers: Vec<Connection> = others.iter().map(|port| reader(*port)).collect();

    cluster.kill(leader);
    // Their copies are new enough all the time.
    until(LIMIT, "the dead node is no replica", || {
        for reader in &mut readers {
            assert_eq!(read(reader, 0), Ok("value 0".into()));
        }
        others.iter().all(|port| times_named(&slots(*port), replica_port(ports[leader])) == 0)
    });
    cluster.ask(&["SET", "key:0", "newer"]);
    for reader in &mut readers {
        until(LIMIT, "the replica has the new master's write", || read(reader, 0) == Ok("newer".into()));
    }

    cluster.run(leader);
    cluster.serves();
    until(LIMIT, "it is a master and a replica again", || {
        ports.iter().all(|port| is_listed(&cluster, *port))
    });
    assert_eq!(my_id(ports[leader]), id);
}

#[test]
fn replicas_are_named_when_the_last_node_is_upgraded() {
    let mut cluster = Cluster::of_version(Some(1), NODES, "replicas-upgrade", &[]);
    let ports = cluster.ports.clone();
    cluster.version = None;
    for (n, port) in ports.iter().enumerate() {
        let named = |by: &u16| ports.iter().any(|port| times_named(&slots(*by), replica_port(*port)) > 0);
        assert!(!ports.iter().any(named), "an old node would forget it");
        cluster.stop(n);
        cluster.run_with(n, &["--replica-port", &replica_port(*port).to_string()]);
        cluster.serves();
    }
    until(LIMIT, "all are listed", || ports.iter().all(|port| is_listed(&cluster, *port)));
}
