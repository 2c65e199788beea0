//! What clients meet while a node stops in order, and when it is back.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use slotcast_raft::member::membership::HOME_STEADY;
use slotcast_testkit::client::connect;
use slotcast_testkit::poll;
use slotcast_testkit::ports::ports;

use super::{OFFSET, Plain, planned, start};
use crate::nodes::{Cluster, LIMIT, NODES, ask, is_arranged};

/// Longer than any test waits, so that a stop which ends has not waited for its limit.
const LONG_LINGER: [&str; 2] = ["--shutdown-linger", "600"];

fn settle(cluster: &Cluster) {
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
}

/// Reads the first shard until its preferred leader redirects that.
fn until_redirected(client: &mut Plain) {
    poll::spin(LIMIT, "it gives up its shard", || client.ask("GET b") == "-MOVED");
}

/// Goes on asking until the node closes the connection.
fn until_closed(mut client: Plain, request: &str) {
    let begun = Instant::now();
    while std::io::Write::write_all(&mut client.0.stream, request.as_bytes()).is_ok()
        && client.0.next().is_some()
    {
        assert!(begun.elapsed() < LIMIT, "{request} keeps the node");
        sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_stopping_node_redirects_while_clients_come_and_is_chosen_for_nothing() {
    let cluster = start("lingering", &LONG_LINGER);
    settle(&cluster);
    let mut client = Plain(connect(cluster.ports[0]));
    client.says("SET b 1", "OK");
    cluster.signal(0, "TERM");
    until_redirected(&mut client);
    let homecomings =
        || (1..NODES).map(|n| cluster.log(n).matches("leadership goes home").count()).sum::<usize>();
    let before = homecomings();
    let begun = Instant::now();
    while begun.elapsed() < 2 * HOME_STEADY {
        client.says("GET b", "-MOVED");
        sleep(Duration::from_millis(50));
    }
    assert_eq!(homecomings(), before);
    client.says("CLUSTER FAILOVER", "-ERR");
    assert!(
        !Plain(connect(cluster.ports[1]))
            .ask("CLUSTER SLOTS")
            .contains(&format!("127.0.0.1 {} ", cluster.ports[0]))
    );
    let mut plain = Plain::at(&cluster, 0);
    plain.says("INCR b", "2");
    // Neither a monitor nor a connection that cannot be redirected keeps it.
    scope(|scope| {
        scope.spawn(|| until_closed(plain, "INCR b\r\n"));
        until_closed(client, "CLUSTER NODES\r\n");
    });
    cluster.says(0, "bye");
}

#[test]
fn shutdown_now_and_the_directive_end_the_wait_for_clients() {
    for request in ["SHUTDOWN NOW", "CONFIG SET shutdown-linger 1"] {
        let cluster = start("hurried", &LONG_LINGER);
        settle(&cluster);
        let mut client = Plain(connect(cluster.ports[0]));
        client.says("SET b 1", "OK");
        cluster.signal(0, "TERM");
        until_redirected(&mut client);
        connect(cluster.ports[0]).ask(request);
        until_closed(client, "GET b\r\n");
        cluster.says(0, "bye");
    }
}

#[test]
fn tracking_clients_are_told_to_drop_everything_before_they_are_closed() {
    let mut cluster = start("closing-caches", &[]);
    settle(&cluster);
    let port = cluster.ports[0];
    let tracking = |port| {
        let mut client = Plain(connect(port));
        client.ask("HELLO 3; CLIENT TRACKING ON; GET b");
        client
    };
    let redirecting = |node| {
        let mut target = Plain::at(&cluster, 0);
        let id = target.ask("CLIENT ID");
        target.ask("SUBSCRIBE __redis__:invalidate");
        let mut source = Plain::at(&cluster, node);
        source.says(&format!("CLIENT TRACKING ON REDIRECT {id}; GET b"), "OK; (nil)");
        (source, target)
    };
    let kill = |client: &mut Plain| {
        let id = client.ask("CLIENT ID");
        assert_eq!(ask(port, &["CLIENT", "KILL", "ID", &id]).unwrap(), ":1");
    };
    let mut killed = tracking(port);
    kill(&mut killed);
    assert_eq!(killed.next(), "[invalidate (nil)]");
    assert_eq!(killed.0.next(), None);
    let (mut source, mut target) = redirecting(0);
    kill(&mut source);
    assert_eq!(target.next(), "[message __redis__:invalidate (nil)]");
    let mut quitting = tracking(port);
    quitting.says("QUIT", "OK");
    assert_eq!(quitting.0.next(), None);

    let caches = [port, port + OFFSET].map(tracking);
    let pairs = [0, 1].map(redirecting);
    cluster.stop(0);
    for mut cache in caches {
        assert_eq!(cache.next(), "[invalidate (nil)]");
    }
    for (_, mut target) in pairs {
        assert_eq!(target.next(), "[message __redis__:invalidate (nil)]");
    }
}

#[test]
fn a_restart_shows_no_failure_and_the_sentinels_keep_their_new_master() {
    let sentinels = ports(NODES);
    let mut cluster = planned(NODES, "routine", &[]);
    let run = |cluster: &mut Cluster, n: usize| {
        cluster.run_with(n, &["--sentinel-port", &sentinels[n].to_string()]);
    };
    for n in 0..NODES {
        run(&mut cluster, n);
    }
    cluster.serves();
    settle(&cluster);
    let master = |n: usize| Plain(connect(sentinels[n])).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let first = format!("[127.0.0.1 {}]", cluster.ports[0] + OFFSET);
    let answers = |n: usize| ask(sentinels[n], &["SENTINEL", "MASTERS"]).is_ok_and(|reply| reply == "*1");
    cluster.is_named_at_home(sentinels[1], cluster.ports[0] + OFFSET);
    let is_over = AtomicBool::new(false);
    let mut observer = Plain(connect(cluster.ports[1]));
    scope(|scope| {
        scope.spawn(|| {
            let begun = Instant::now();
            while !is_over.load(Relaxed) && begun.elapsed() < 2 * LIMIT {
                assert!(observer.ask("CLUSTER INFO").contains("cluster_state:ok"));
                sleep(Duration::from_micros(200));
            }
        });
        cluster.stop(0);
        let second = master(1);
        assert_ne!(second, first);
        run(&mut cluster, 0);
        cluster.eventually("it leads again", || {
            ask(cluster.ports[0], &["EXISTS", "b"]).is_ok_and(|reply| reply == ":0")
        });
        settle(&cluster);
        is_over.store(true, Relaxed);
        cluster.eventually("its Sentinel answers", || answers(0));
        assert_eq!([0, 1, 2].map(master), [&second; 3].map(String::clone));
    });
    Plain(connect(cluster.ports[0])).says("CLUSTER FAILOVER", "OK");
    cluster.eventually("the operator has moved the master back", || master(1) == first);
}

#[test]
fn a_client_that_loses_its_stopping_master_can_still_ask_that_nodes_sentinel() {
    let sentinel = ports(1)[0];
    let mut cluster = planned(NODES, "last-sentinel", &[]);
    for n in 0..NODES {
        let own = if n == 0 { sentinel } else { 0 };
        cluster.run_with(n, &["--sentinel-port", &own.to_string()]);
    }
    cluster.serves();
    settle(&cluster);
    let client = Plain::at(&cluster, 0);
    cluster.signal(0, "TERM");
    until_closed(client, "INCR b\r\n");
    let master = Plain(connect(sentinel)).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let others = [1, 2].map(|n| format!("[127.0.0.1 {}]", cluster.ports[n] + OFFSET));
    assert!(others.contains(&master), "{master}");
    cluster.says(0, "bye");
}

#[test]
fn a_returning_node_takes_the_keyspace_events_that_a_client_set_for_the_cluster() {
    let mut cluster = start("kept-events", &[]);
    settle(&cluster);
    let has = |cluster: &Cluster, n: usize, events: &str| {
        Plain(connect(cluster.ports[n])).ask("CONFIG GET notify-keyspace-events")
            == format!("[notify-keyspace-events {events}]")
    };
    let restart = |cluster: &mut Cluster, n: usize, flags: &[&str]| {
        cluster.stop(n);
        cluster.run_with(n, flags);
        cluster.serves();
        cluster.eventually("it is back", || is_arranged(cluster.ports[n]));
    };
    Plain(connect(cluster.ports[0])).says("CONFIG SET notify-keyspace-events Kl", "OK");
    restart(&mut cluster, 1, &[]);
    assert!(has(&cluster, 1, ""), "one master's setting is not the cluster's");

    Plain::at(&cluster, 0).says("CONFIG SET notify-keyspace-events Ex", "OK");
    restart(&mut cluster, 0, &["--notify-keyspace-events", "Kh"]);
    for n in [1, 2] {
        restart(&mut cluster, n, &[]);
        cluster.eventually("it has the cluster's value", || has(&cluster, n, "xE"));
    }
    assert!(has(&cluster, 0, "hK"), "its own configuration goes first");
    let mut listener = Plain::at(&cluster, 2);
    listener.ask("SUBSCRIBE __keyevent@0__:expired");
    Plain::at(&cluster, 1).says("SET session 1 PX 1", "OK");
    assert_eq!(listener.next(), "[message __keyevent@0__:expired session]");
}

#[test]
fn keyspace_events_that_are_set_at_the_only_master_replace_those_set_before() {
    let mut cluster = start("newer-events", &["--cluster-shards", "1"]);
    settle(&cluster);
    Plain::at(&cluster, 1).says("CONFIG SET notify-keyspace-events Ex", "OK");
    cluster.stop(2);
    cluster.run(2);
    cluster.says(2, "notify-keyspace-events is \"xE\" now");
    Plain(connect(cluster.ports[0])).says("CONFIG SET notify-keyspace-events Kh", "OK");
    for follower in [1, 2] {
        cluster.says(follower, "notify-keyspace-events is \"hK\" now");
    }
}
