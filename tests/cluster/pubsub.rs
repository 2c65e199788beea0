//! Pub/Sub over the nodes of a cluster.

use slotcast_testkit::client::connect;
use slotcast_testkit::poll;
use slotcast_wire::args::OwnedArgs;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};

#[test]
fn a_message_reaches_the_subscribers_of_every_node_also_without_one_of_them() {
    let mut cluster = Cluster::start("pubsub", &["--durability", "memory"]);
    cluster.write(0..1);
    let ports = cluster.ports.clone();
    let mut open: Vec<_> = ports.iter().map(|port| Connection::subscribed(*port, "SUBSCRIBE news")).collect();
    let mut sharded: Vec<_> =
        ports.iter().map(|port| Connection::subscribed(*port, "SSUBSCRIBE news")).collect();
    for (n, port) in ports.iter().enumerate() {
        let text = n.to_string();
        assert_eq!(ask(*port, &["PUBLISH", "news", &text]).unwrap(), ":1", "the receivers of this node");
        for subscriber in &mut open {
            assert_eq!(subscriber.array(), ["message", "news", &text]);
        }
        assert_eq!(ask(*port, &["SPUBLISH", "news", &text]).unwrap(), ":1");
        for subscriber in &mut sharded {
            assert_eq!(subscriber.array(), ["smessage", "news", &text]);
        }
    }
    // In order, and none twice, whatever the speed.
    let mut publisher = Connection::open(ports[0]);
    for n in 0..2000 {
        publisher.ask(&format!("PUBLISH news {n}"));
    }
    for subscriber in &mut open {
        for n in 0..2000 {
            assert_eq!(subscriber.array(), ["message", "news", &n.to_string()]);
        }
    }
    cluster.kill(2);
    assert_eq!(ask(ports[0], &["PUBLISH", "news", "without"]).unwrap(), ":1");
    (0..2).for_each(|n| assert_eq!(open[n].array(), ["message", "news", "without"]));
    assert_eq!(ask(ports[1], &["SPUBLISH", "news", "without"]).unwrap(), ":1");
    (0..2).for_each(|n| assert_eq!(sharded[n].array(), ["smessage", "news", "without"]));
    cluster.run(2);
    poll::spin(LIMIT, "the node is back", || ask(ports[2], &["PING"]).is_ok());
    let mut late = Connection::subscribed(ports[2], "SUBSCRIBE back");
    // It is reached again once the others have connected to it.
    let reached = std::thread::spawn(move || late.array());
    cluster.eventually("a node that is back gets messages", || {
        ask(ports[0], &["PUBLISH", "back", "again"]).unwrap();
        reached.is_finished()
    });
    assert_eq!(reached.join().unwrap(), ["message", "back", "again"]);
}

#[test]
fn shard_channels_belong_to_the_nodes_with_a_copy() {
    let cluster = Cluster::start("shardsub", &["--durability", "memory", "--cluster-copies", "1"]);
    cluster.write(0..1);
    let answers: Vec<String> =
        cluster.ports.iter().map(|port| Connection::open(*port).ask("SSUBSCRIBE news")).collect();
    assert_eq!(answers.iter().filter(|answer| *answer == "*3").count(), 1, "{answers:?}");
    assert_eq!(
        answers.iter().filter(|answer| answer.starts_with("-MOVED")).count(),
        NODES - 1,
        "{answers:?}"
    );
    let home = cluster.ports[answers.iter().position(|answer| answer == "*3").unwrap()];
    let mut crossing = Connection::open(home);
    assert!(crossing.ask("SSUBSCRIBE news other").starts_with("-CROSSSLOT"));
    assert!(crossing.ask("SPUBLISH news hi").starts_with(":0"));
    let elsewhere = cluster.ports.iter().find(|port| **port != home).unwrap();
    assert!(ask(*elsewhere, &["SPUBLISH", "news", "hi"]).unwrap().starts_with("-MOVED"));
}

#[test]
fn a_node_that_stops_first_passes_on_the_messages_that_it_has_acknowledged() {
    let cluster = Cluster::of(4, "pubsub-stop", &["--durability", "memory", "--cluster-shards", "1"]);
    cluster.is_arranged_everywhere();
    let (mut publisher, mut listener) = (connect(cluster.ports[3]), connect(cluster.ports[1]));
    listener.ask("SUBSCRIBE news");
    // More than the sockets between the nodes hold. The receiver stands still only from the last byte to the end of the drain.
    let message = OwnedArgs::from_iter(["PUBLISH", "news", &"x".repeat(24 << 20)]);
    let (most, last) = message.encoded().split_at(message.encoded().len() - 1);
    publisher.send(most);
    cluster.freeze_unfenced(1);
    publisher.send(last);
    assert_eq!(publisher.next().expect("a reply").to_string(), "(integer) 0");
    cluster.signal(3, "TERM");
    assert!(publisher.next().is_none());
    cluster.signal(1, "CONT");
    assert!(listener.next().is_some());
}

#[test]
fn a_node_that_leaves_acknowledges_no_message_that_the_others_would_refuse() {
    let cluster = Cluster::of(4, "pubsub-leave", &["--durability", "memory", "--cluster-shards", "1"]);
    cluster.is_arranged_everywhere();
    let mut listener = Connection::subscribed(cluster.ports[0], "SUBSCRIBE news");
    let (mut publisher, id) =
        (Connection::open(cluster.ports[3]), ask(cluster.ports[3], &["CLUSTER", "MYID"]).unwrap());
    assert_eq!(publisher.ask("PUBLISH news first"), ":0");
    assert_eq!(listener.array(), ["message", "news", "first"]);
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &id]), "+OK");
    cluster.says(3, "this node begins anew");
    let reply = publisher.ask("PUBLISH news last");
    assert!(reply.starts_with("-MOVED") || reply.starts_with("-CLUSTERDOWN"), "{reply}");
}
