//! A node that wakes from a freeze runs no request that its clients may have repeated elsewhere.

use std::thread::sleep;
use std::time::Duration;

use slotcast_testkit::client::connect;

use super::{OFFSET, Plain, start};
use crate::nodes::{Cluster, NODES, ask};

fn one_shard(name: &str, flags: &[&str]) -> Cluster {
    let cluster = start(name, &[&["--cluster-shards", "1"], flags].concat());
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
    cluster
}

fn until_given_up(cluster: &Cluster, node: usize, by: usize) {
    let address = format!(":{}@", cluster.ports[node]);
    cluster.eventually("the node is given up", || {
        let nodes = ask(cluster.ports[by], &["CLUSTER", "NODES"]).unwrap_or_default();
        nodes.lines().any(|line| line.contains(&address) && line.contains(",fail"))
    });
}

/// Whatever the node had left to forward has gone before this write.
fn until_it_forwards(cluster: &Cluster, node: usize) {
    let write = || ask(cluster.ports[node] + OFFSET, &["SET", "probe", "2"]);
    cluster.eventually("it serves again", || write().is_ok_and(|reply| reply == "+OK"));
}

#[test]
fn a_thawed_node_closes_its_old_connections_unread_at_every_port() {
    let cluster = one_shard("thawed", &[]);
    for frozen in [0, 1] {
        let mut pooled = Plain::at(&cluster, frozen);
        let mut clustered = Plain(connect(cluster.ports[frozen]));
        pooled.says("PING", "PONG");
        clustered.says("PING", "PONG");
        cluster.signal(frozen, "STOP");
        // The kernel accepts this one for the node.
        let mut unaccepted = Plain::at(&cluster, frozen);
        pooled.send("SET key old");
        unaccepted.send("SET session valid");
        clustered.send("PUBLISH news old");
        until_given_up(&cluster, frozen, 2);
        let mut elsewhere = Plain::at(&cluster, 2);
        elsewhere.says("SET key new; SET session valid; DEL session", "OK; OK; 1");
        cluster.signal(frozen, "CONT");
        for mut old in [pooled, clustered, unaccepted] {
            assert_eq!(old.0.next(), None);
        }
        until_it_forwards(&cluster, frozen);
        elsewhere.says("MGET key session", "[new (nil)]");
    }
}

#[test]
fn a_thawed_node_does_not_resend_a_write_that_was_on_its_way() {
    let mut cluster = one_shard("thawed-sender", &[]);
    let mut client = Plain::at(&cluster, 1);
    client.says("SET key first", "OK");
    // The write goes to a leader that will never read it, and nobody can be elected meanwhile.
    cluster.kill(2);
    cluster.signal(0, "STOP");
    client.send("SET key old");
    until_given_up(&cluster, 0, 1);
    cluster.signal(1, "STOP");
    cluster.kill(0);
    for node in [0, 2] {
        cluster.run(node);
    }
    until_it_forwards(&cluster, 2);
    Plain::at(&cluster, 2).says("SET key new", "OK");
    cluster.signal(1, "CONT");
    assert_ne!(client.0.next().map(|reply| reply.to_string()).as_deref(), Some("OK"));
    until_it_forwards(&cluster, 1);
    Plain::at(&cluster, 2).says("GET key", "new");
}

#[test]
fn a_node_that_was_not_given_up_runs_what_has_waited_even_if_its_sender_has_closed() {
    let cluster = one_shard("paused-together", &[]);
    let mut staying = Plain::at(&cluster, 1);
    staying.says("PING", "PONG");
    let signal_all = |signal| {
        let pids = (0..NODES).map(|node| cluster.pid(node).to_string());
        assert!(std::process::Command::new("kill").arg(signal).args(pids).status().unwrap().success());
    };
    signal_all("-STOP");
    sleep(Duration::from_secs(1));
    Plain::at(&cluster, 1).send("SET sent 1");
    staying.send("INCR n");
    signal_all("-CONT");
    assert_eq!(staying.next(), "1");
    cluster.eventually("it has run", || cluster.ask(&["EXISTS", "sent"]) == ":1");
}

#[test]
fn a_write_behind_a_parked_read_is_dropped_if_its_client_has_given_up() {
    let mut cluster =
        Cluster::start("parked-ahead", &["--cluster-copies", "1", "--cluster-park-timeout", "60000"]);
    cluster.is_led_at_home();
    cluster.kill(2);
    until_given_up(&cluster, 2, 0);
    let mut impatient = Plain(connect(cluster.ports[0]));
    impatient.says("CLIENT SETNAME impatient", "OK");
    impatient.send("GET a; SET b old");
    sleep(Duration::from_secs(1));
    drop(impatient);
    cluster.ask(&["SET", "b", "new"]);
    cluster.run(2);
    cluster.eventually("it has gone", || {
        !ask(cluster.ports[0], &["CLIENT", "LIST"]).unwrap().contains("impatient")
    });
    assert_eq!(cluster.ask(&["GET", "b"]), "new");
}

#[test]
fn a_write_behind_a_script_that_has_waited_for_a_node_is_dropped_if_its_client_has_given_up() {
    let mut cluster = start("script-ahead", &["--cluster-copies", "1", "--cluster-park-timeout", "60000"]);
    cluster.is_led_at_home();
    cluster.kill(2);
    until_given_up(&cluster, 2, 0);
    let mut impatient = Plain::at(&cluster, 0);
    impatient.says("CLIENT SETNAME impatient", "OK");
    impatient.send("EVAL return~redis.call('incr',KEYS[1]) 1 a; SET b old");
    sleep(Duration::from_secs(1));
    drop(impatient);
    cluster.ask(&["SET", "b", "new"]);
    cluster.run(2);
    cluster.eventually("it has gone", || {
        !ask(cluster.ports[0] + OFFSET, &["CLIENT", "LIST"]).unwrap().contains("impatient")
    });
    assert_eq!(cluster.ask(&["GET", "b"]), "new");
}

#[test]
fn writes_behind_a_wait_for_a_frozen_node_run_only_if_their_client_has_not_given_up() {
    let cluster = one_shard("held-up", &[]);
    let mut impatient = Plain::at(&cluster, 0);
    let mut patient = Plain::at(&cluster, 0);
    impatient.says("CLIENT SETNAME impatient; PUBLISH news first", "OK; 0");
    cluster.signal(2, "STOP");
    impatient.send("PUBLISH news second; SET key old");
    patient.send("PUBLISH news third; SET other 1");
    patient.0.stream.shutdown(std::net::Shutdown::Write).unwrap();
    drop(impatient);
    until_given_up(&cluster, 2, 0);
    Plain::at(&cluster, 0).says("SET key new", "OK");
    assert_eq!([patient.next(), patient.next()], ["0", "OK"]);
    cluster.eventually("it has gone", || {
        !ask(cluster.ports[0], &["CLIENT", "LIST"]).unwrap().contains("impatient")
    });
    Plain::at(&cluster, 0).says("GET key", "new");
}

#[test]
fn a_fenced_connection_does_not_wait_for_its_open_transaction() {
    let mut cluster = one_shard("thawed-exec", &["--cluster-park-timeout", "60000"]);
    let mut client = Plain::at(&cluster, 1);
    client.says("MULTI; SET key old", "OK; QUEUED");
    // As above, the transaction goes to a leader that never reads it.
    cluster.signal(0, "STOP");
    cluster.kill(2);
    client.send("EXEC");
    until_given_up(&cluster, 0, 1);
    cluster.signal(1, "STOP");
    cluster.kill(0);
    for node in [0, 2] {
        cluster.run(node);
    }
    until_it_forwards(&cluster, 2);
    cluster.signal(1, "CONT");
    // Far less than the transaction's own patience.
    client.0.stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    assert_eq!(client.0.next(), None);
}

#[test]
fn a_healthy_node_runs_what_a_closed_sender_has_left_behind_a_long_script() {
    let cluster = one_shard("behind-script", &["--busy-reply-threshold", "60000"]);
    let script = "EVAL redis.call('set',KEYS[1],1)~for~i=1,2e8~do~end 1 {k}slow";
    let mut subscriber = Plain::at(&cluster, 1);
    subscriber.ask("SUBSCRIBE done");
    Plain::at(&cluster, 1).send(&format!("{script}; PUBLISH done 1"));
    assert_eq!(subscriber.next(), "[message done 1]");

    let mut scripting = Plain(connect(cluster.ports[0]));
    scripting.send(script);
    sleep(Duration::from_millis(200));
    Plain(connect(cluster.ports[0])).send("SET {k}a 1; SET {k}b 1");
    assert_eq!(scripting.next(), "(nil)");
    cluster
        .eventually("another client's writes have run", || cluster.ask(&["EXISTS", "{k}a", "{k}b"]) == ":2");
}
