//! Pub/Sub over the nodes of a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use slotcast_base::version;
use slotcast_testkit::client::connect;
use slotcast_testkit::poll;
use slotcast_testkit::proxy::{ANY_PORT, Link, listen, loopback};
use slotcast_wire::args::OwnedArgs;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask, is_arranged};
use crate::standalone::{OFFSET, planned};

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

/// One shard on three nodes, and a fourth node without a replica. Returns how many bytes the others have sent to the fourth.
fn with_a_spare_node(name: &str, version: Option<u16>) -> (Cluster, Arc<AtomicUsize>) {
    let received = Arc::new(AtomicUsize::new(0));
    let counter = received.clone();
    let count = move |bytes: &[u8]| {
        counter.fetch_add(bytes.len(), SeqCst);
        false
    };
    (with_a_watched_spare_node(name, version, count), received)
}

/// The same cluster. `holds` sees what is sent to the fourth node. A connection stalls while it says so, and then breaks.
fn with_a_watched_spare_node(
    name: &str,
    version: Option<u16>,
    holds: impl Fn(&[u8]) -> bool + Clone + Send + Sync + 'static,
) -> Cluster {
    let flags = ["--durability", "memory", "--cluster-shards", "1", "--notify-keyspace-events", "E$"];
    let mut cluster = planned(NODES + 1, name, &flags);
    cluster.version = version;
    cluster.seeds = NODES;
    let bus_port = cluster.ports[NODES] + 10_000;
    let proxy = listen(ANY_PORT, move |client| {
        let holds = holds.clone();
        async move {
            let mut link = Link::open(client, loopback(bus_port)).await?;
            let held = link.carry_until(&holds, |_| false).await?;
            while held.as_deref().is_some_and(&holds) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        }
    });
    for n in 0..NODES {
        cluster.run(n);
    }
    cluster.run_with(NODES, &["--cluster-announce-bus-port", &proxy.unwrap().port().to_string()]);
    cluster.serves();
    cluster.is_arranged_everywhere();
    cluster
}

/// Whether a sharded message, and a write's notification, each travel to the node whose `received` bytes are counted.
fn travels(cluster: &Cluster, received: &AtomicUsize) -> [bool; 2] {
    let long = "x".repeat(200_000);
    let mut clients = Vec::from_iter(cluster.ports[..NODES].iter().map(|port| connect(port + OFFSET)));
    [["SPUBLISH", "news", &long], ["SET", &long, "1"]].map(|request| {
        let before = received.load(SeqCst);
        clients[0].call(request);
        // Its reply comes when all nodes have had the earlier messages of that node.
        for client in &mut clients {
            client.ask("PUBLISH barrier x");
        }
        received.load(SeqCst) - before >= long.len()
    })
}

#[test]
fn sharded_messages_and_notifications_travel_only_while_somebody_listens() {
    let (cluster, received) = with_a_spare_node("pubsub-listeners", None);
    let becomes = |expected| poll::value(LIMIT, || travels(&cluster, &received), |now| *now == expected);
    let spare = cluster.ports[3] + OFFSET;
    let _unrelated =
        ["SSUBSCRIBE other", "SUBSCRIBE news", "PSUBSCRIBE n*"].map(|it| Connection::subscribed(spare, it));
    becomes([false, false]);
    let sharded = Connection::subscribed(spare, "SSUBSCRIBE news");
    assert_eq!(travels(&cluster, &received), [true, false]);
    let notified = Connection::subscribed(spare, "PSUBSCRIBE __key*");
    assert_eq!(travels(&cluster, &received), [true, true]);
    drop((sharded, notified));
    becomes([false, false]);
}

#[test]
fn before_all_nodes_announce_their_topics_each_is_sent_everything() {
    let (cluster, received) = with_a_spare_node("pubsub-older", Some(version::LISTENER_TOPICS - 1));
    assert_eq!(travels(&cluster, &received), [true, true]);
}

/// Subscribes to new shard channels at one node, each of which another node publishes to right behind the acknowledgement.
#[track_caller]
fn misses_none(cluster: &Cluster, (at, from): (usize, usize), name: &str, channels: usize) {
    let mut subscriber = Connection::open(cluster.ports[at] + OFFSET);
    let mut publisher = Connection::open(cluster.ports[from] + OFFSET);
    for channel in (0..channels).map(|n| format!("{name}:{n}")) {
        subscriber.send(&format!("SSUBSCRIBE {channel}\r\n"));
        assert_eq!(subscriber.array()[..2], ["ssubscribe", &channel]);
        assert_eq!(publisher.ask(&format!("SPUBLISH {channel} hello")), ":1", "{channel}");
        assert_eq!(subscriber.array(), ["smessage", &channel, "hello"]);
    }
}

#[test]
fn an_acknowledged_subscription_misses_nothing_whichever_nodes_stop_and_start() {
    let mut cluster =
        planned(4, "pubsub-acknowledged", &["--durability", "memory", "--cluster-shards", "1"]).serving();
    cluster.is_arranged_everywhere();
    misses_none(&cluster, (3, 0), "rush", 100);

    // The acknowledgement waits for a node that stands still, but not for ever.
    cluster.freeze_unfenced(2);
    let begun = Instant::now();
    let mut patient = Connection::subscribed(cluster.ports[1] + OFFSET, "SSUBSCRIBE patient");
    assert!(begun.elapsed() >= Duration::from_secs(1));
    cluster.kill(2);
    misses_none(&cluster, (0, 1), "dead", 3);
    cluster.run(2);
    cluster.is_arranged_everywhere();
    assert_eq!(ask(cluster.ports[2] + OFFSET, &["SPUBLISH", "patient", "back"]).unwrap(), ":1");
    assert_eq!(patient.array(), ["smessage", "patient", "back"]);
    misses_none(&cluster, (2, 3), "restarted", 3);
    misses_none(&cluster, (3, 2), "returned", 3);
}

#[test]
fn a_script_is_answered_when_the_listeners_have_all_its_sharded_messages() {
    let cluster = planned(NODES, "pubsub-script", &["--durability", "memory"]).serving();
    let [near, far] = [0, 1].map(|n| cluster.ports[n] + OFFSET);
    let mut subscriber = Connection::subscribed(far, "SSUBSCRIBE news");
    let mut follower = Connection::open(far);
    let script = "for n = 1, 500 do redis.call('spublish', 'news', n) end \
        return redis.call('spublish', 'unheard', 'x')";
    assert_eq!(ask(near, &["EVAL", script, "0"]).unwrap(), ":0");
    assert_eq!(follower.ask("SPUBLISH news 501"), ":1");
    for n in 1..=501 {
        assert_eq!(subscriber.array(), ["smessage", "news", &n.to_string()]);
    }
}

#[test]
fn a_shard_channels_subscriber_goes_on_hearing_when_its_nodes_replica_is_taken_away() {
    let cluster = Cluster::start("pubsub-stays", &["--durability", "memory", "--cluster-shards", "1"]);
    cluster.is_arranged_everywhere();
    let mut subscribers =
        Vec::from_iter(cluster.ports.iter().map(|port| Connection::subscribed(*port, "SSUBSCRIBE news")));
    assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", "1"]), "+OK");
    let is_redirected =
        |port: &&u16| ask(**port, &["SUNSUBSCRIBE", "news"]).is_ok_and(|it| it.starts_with("-MOVED"));
    cluster.eventually("one replica is left", || cluster.ports.iter().filter(is_redirected).count() == 2);
    cluster.is_arranged_everywhere();
    assert_eq!(cluster.ask(&["SPUBLISH", "news", "still"]), ":1");
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.array(), ["smessage", "news", "still"]);
    }
}

#[test]
fn a_new_members_subscriber_gets_a_message_from_a_node_that_does_not_know_the_member_or_is_closed() {
    let flags = ["--durability", "memory", "--cluster-shards", "1", "--cluster-region", "near"];
    let mut cluster = Cluster::start("pubsub-unknown", &flags);
    cluster.is_led_at_home();
    let mut publisher = Connection::open(cluster.ports[2]);
    assert_eq!(publisher.ask("PING"), "+PONG");
    cluster.freeze_unfenced(2);
    // A node of the same region would wait to take the silent one's place.
    let new = cluster.add_with(&["--cluster-region", "far"]);
    let is_member =
        || ask(cluster.ports[new], &["CLUSTER", "INFO"]).is_ok_and(|it| it.contains("known_nodes:4"));
    cluster.eventually("it has joined", is_member);
    let mut subscriber = Connection::subscribed(cluster.ports[new], "SUBSCRIBE news");
    // The node finds it in its socket before it has caught up with the topology.
    publisher.send("PUBLISH news first\r\n");
    cluster.signal(2, "CONT");
    assert_eq!(publisher.line(), ":0");
    assert!(["", "*3"].contains(&&subscriber.line()[..]));
}

#[test]
fn a_node_serves_requests_and_notifications_however_long_its_new_replica_takes_to_fill() {
    const BALLAST: &str = "a value that cannot travel";
    let is_open = Arc::new(AtomicBool::new(false));
    let holds = {
        let is_open = is_open.clone();
        move |bytes: &[u8]| {
            !is_open.load(SeqCst) && bytes.windows(BALLAST.len()).any(|part| part == BALLAST.as_bytes())
        }
    };
    let cluster = with_a_watched_spare_node("pubsub-filling", None, holds);
    assert!(cluster.ask(&["APPEND", "ballast", BALLAST]).starts_with(':'));
    let mut client = Connection::open(cluster.ports[NODES] + OFFSET);
    let mut tracker = connect(cluster.ports[NODES]);
    tracker.ask("HELLO 3");
    tracker.ask("CLIENT TRACKING ON BCAST PREFIX cached");
    let mut subscriber =
        Connection::subscribed(cluster.ports[NODES] + OFFSET, "SUBSCRIBE __keyevent@0__:set");
    let mut hears = |key: &str| {
        assert_eq!(cluster.ask(&["SET", key, "1"]), "+OK");
        assert_eq!(subscriber.array()[2], key);
    };
    // The node has only just joined, and its housekeeping has to see it without the replica.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", "4"]), "+OK");
    // Longer than subscribers wait for a replica that has fallen behind.
    std::thread::sleep(Duration::from_secs(7));
    assert!(!is_arranged(cluster.ports[0]));
    hears("filling");
    assert_eq!(client.ask("INCR count"), ":1");
    assert_eq!(client.ask("EXISTS filling"), ":1");
    assert!(tracker.ask("PING").contains("PONG"), "a replica that has served nothing flushes no cache");
    is_open.store(true, SeqCst);
    cluster.is_arranged_everywhere();
    hears("filled");
}
