//! A node that cannot serve makes its clients leave, and no subscriber stays that has missed a message.

use slotcast_testkit::client::connect;

use super::together::subscribed;
use super::{OFFSET, Plain, leader};
use crate::nodes::{Cluster, NODES, ask, is_arranged};

fn start(name: &str) -> Cluster {
    let cluster = super::start(name, &["--cluster-shards", "1"]);
    cluster.is_arranged_everywhere();
    cluster
}

fn subscriber(port: u16) -> Plain {
    subscribed(Plain(connect(port)), "news")
}

fn is_master(cluster: &Cluster, node: usize) -> bool {
    ask(cluster.ports[node] + OFFSET, &["INFO", "replication"]).is_ok_and(|text| text.contains("role:master"))
}

#[track_caller]
fn turns_clients_away(cluster: &Cluster, node: usize) {
    cluster.eventually("it refuses requests", || {
        ask(cluster.ports[node] + OFFSET, &["GET", "a"]).is_ok_and(|reply| reply.contains("use another node"))
    });
    for request in ["GET a", "SET a 1", "PUBLISH news lost", "SUBSCRIBE news"] {
        let mut client = Plain::at(cluster, node);
        assert!(client.ask("ROLE").starts_with("[slave "));
        client.says(request, "-CLUSTERDOWN");
        assert!(client.0.next().is_none(), "{request} leaves the connection open");
    }
    assert!(!is_master(cluster, node));
}

#[test]
fn a_node_that_is_cut_off_sends_its_clients_away_until_it_is_back() {
    let cluster = start("cut-off");
    let port = cluster.ports[0];
    let (mut idle, mut publisher, mut clustered) =
        (Plain::at(&cluster, 0), Plain::at(&cluster, 0), Plain(connect(port)));
    let subscribers = [port, port + OFFSET].map(subscriber);
    idle.says("SET a 1", "OK");
    (1..NODES).for_each(|n| cluster.signal(n, "STOP"));
    publisher.send("PUBLISH other unheard");
    assert!(publisher.0.next().is_none(), "a message that no majority has is not acknowledged");
    for mut client in subscribers.into_iter().chain([idle]) {
        assert!(client.0.next().is_none());
    }
    turns_clients_away(&cluster, 0);
    clustered.says("PING", "PONG");
    (1..NODES).for_each(|n| cluster.signal(n, "CONT"));
    cluster
        .eventually("it serves again", || ask(port + OFFSET, &["GET", "a"]).is_ok_and(|value| value == "1"));
    cluster.eventually("it says so", || is_master(&cluster, 0));
}

#[test]
fn a_subscriber_hears_all_after_a_stall_or_is_closed_and_nobody_else_is() {
    let cluster = start("missed");
    let has_dropped = || !Plain::at(&cluster, 0).ask("INFO stats").contains("pubsub_dropped_messages:0");
    let [mut near, mut far] = [0, 2].map(|n| subscriber(cluster.ports[n] + OFFSET));
    let (mut publisher, mut idle) = (Plain::at(&cluster, 0), Plain::at(&cluster, 2));
    publisher.says("PUBLISH news 0", "2");
    idle.says("PING", "PONG");

    // The publisher is answered when the connection to that node has been given up.
    cluster.freeze_unfenced(2);
    publisher.says("PUBLISH news 1; PING; PUBLISH news 2", "1; PONG; 1");
    cluster.signal(2, "CONT");
    publisher.ask("PUBLISH news 3");
    let heard = Vec::from_iter((0..4).map_while(|_| far.0.next()).map(|frame| super::shown(&frame)));
    let all = Vec::from_iter((0..4).map(|n| format!("[message news {n}]")));
    assert!(heard == all || has_dropped() && all.starts_with(&heard), "{heard:?}");

    let mut far = subscriber(cluster.ports[2] + OFFSET);
    cluster.freeze_unfenced(2);
    let dropped = || Plain::at(&cluster, 0).0.figure("stats", "pubsub_dropped_messages");
    let before = dropped();
    publisher.says("PUBLISH news 4; PING; PUBLISH news 5", "1; PONG; 1");
    cluster.eventually("the messages are given up", || dropped() != before);
    cluster.signal(2, "CONT");
    // It may still get what was in its socket.
    while let Some(frame) = far.0.next() {
        assert!(super::shown(&frame).starts_with("[message news "));
    }
    idle.says("PING", "PONG");
    (0..6).for_each(|n| assert_eq!(near.next(), format!("[message news {n}]")));
}

#[test]
fn a_node_that_is_removed_or_whose_disk_has_failed_sends_its_clients_away() {
    let mut cluster = start("unable");
    let added = cluster.add();
    cluster.eventually("it has joined", || is_arranged(cluster.ports[added]));
    let (mut writer, mut listener) = (Plain::at(&cluster, added), subscriber(cluster.ports[added] + OFFSET));
    writer.says("SET n 0", "OK");
    let id = ask(cluster.ports[added], &["CLUSTER", "MYID"]).unwrap();
    let counted = std::thread::scope(|scope| {
        let counting = scope.spawn(move || {
            let replies = std::iter::from_fn(|| {
                std::io::Write::write_all(&mut writer.0.stream, b"INCR n\r\n").ok()?;
                writer.0.next()
            });
            replies.zip(1..).map(|(reply, n)| assert_eq!(super::shown(&reply), n.to_string())).count()
        });
        assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &id]), "+OK");
        counting.join().unwrap()
    });
    assert_eq!(cluster.ask(&["GET", "n"]), counted.to_string(), "it has answered what it has executed");
    assert!(listener.0.next().is_none());
    turns_clients_away(&cluster, added);

    // A replica removes what is left of an unfinished snapshot when it starts, and cannot if that is a directory.
    cluster.kill(2);
    std::fs::create_dir_all(cluster.dir.join("2/snapshots/1-1-0.part")).unwrap();
    cluster.run(2);
    cluster.says(2, "the disk below dir has failed (");
    turns_clients_away(&cluster, 2);
    assert!(is_master(&cluster, 0) && is_master(&cluster, 1));
}

#[test]
fn pushes_do_not_put_off_the_end_of_a_wait_for_replicas() {
    let cluster = super::start("wait-pushed", &["--cluster-copies", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let leads = leader(&cluster, "key");
    let node = (leads + 1) % cluster.ports.len();
    let (mut client, port) = (Plain::at(&cluster, node), cluster.ports[node]);
    client.ask("HELLO 3; SUBSCRIBE news; SET key 1");
    cluster.signal(leads, "STOP");
    client.send("WAIT 1 100");
    let mut publisher = connect(port);
    // Each message comes before the leader's answer would be given up.
    let mut frames = (0..200).map(|_| (publisher.ask("PUBLISH news x"), client.next()).1);
    assert_eq!(frames.find(|frame| frame != "[message news x]").as_deref(), Some("0"));
}
