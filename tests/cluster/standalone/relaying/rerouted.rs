//! Requests under way whose leader changes or does not answer, or whose node is removed.

use std::time::{Duration, Instant};

use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_testkit::client::connect;

use super::{RELAY, block, has_reply, until_blocked, with_a_relay};
use crate::migrations::{has_slots, migrate};
use crate::nodes::{Cluster, LIMIT, NODES, ask, is_arranged};
use crate::standalone::{Plain, leader, start};
use crate::writer::{MOVED, keys};

#[test]
fn an_element_is_put_back_by_a_node_that_no_longer_leads() {
    let cluster = Cluster::start("put-back-later", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let leads = leader(&cluster, "jobs");
    let mut worker = Plain(connect(cluster.ports[leads]));
    worker.ask("HELLO 3; SUBSCRIBE news");
    worker.send("BLPOP jobs 0");
    until_blocked(&cluster, leads, 1);
    // More than the sockets hold: the element waits behind it.
    ask(cluster.ports[leads], &["PUBLISH", "news", &"x".repeat(12 << 20)]).unwrap();
    cluster.eventually("the message has begun", || has_reply(&worker));
    cluster.ask(&["RPUSH", "jobs", "job"]);
    cluster.eventually("it is popped", || cluster.ask(&["LLEN", "jobs"]) == ":0");
    assert_eq!(ask(cluster.ports[(leads + 1) % RELAY], &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
    cluster.eventually("another node leads", || leader(&cluster, "jobs") != leads);
    drop(worker);
    cluster.eventually("it is back", || cluster.ask(&["LLEN", "jobs"]) == ":1");
}

#[test]
fn an_xread_that_is_routed_again_skips_no_entry() {
    let cluster = with_a_relay("xread-again");
    let mut reader = Plain::at(&cluster, RELAY);
    block(&cluster, RELAY, &mut reader, "XREAD BLOCK 0 STREAMS stream $; PING");
    // Its node gives the open poll up, and with it all tickets.
    cluster.freeze_unfenced(RELAY);
    std::thread::sleep(OUTCOME_TIMEOUT);
    Plain::at(&cluster, 0).says("XADD stream 1-1 f v", "1-1");
    cluster.signal(RELAY, "CONT");
    assert_eq!([reader.next(), reader.next()], ["[[stream [[1-1 [f v]]]]]", "PONG"]);
}

#[test]
fn a_node_without_a_replica_finishes_its_writes_when_it_is_removed() {
    let cluster = with_a_relay("relay-removed");
    let (mut client, port) = (Plain::at(&cluster, RELAY), cluster.ports[leader(&cluster, "n")]);
    let id = ask(cluster.ports[RELAY], &["CLUSTER", "MYID"]).unwrap();
    ask(port, &["CONFIG", "SET", "busy-reply-threshold", "10"]).unwrap();
    client.send("EVAL while~true~do~end 1 n");
    cluster.eventually("it runs", || ask(port, &["GET", "n"]).unwrap().starts_with("-BUSY"));
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &id]), "+OK");
    // The call that was open by then ends, and the node has to ask again.
    ask(port, &["BLPOP", "nothing", "1.2"]).unwrap();
    assert_eq!(ask(port, &["SCRIPT", "KILL"]).unwrap(), "+OK");
    assert_eq!(client.next(), "-ERR");
    cluster.eventually("it has left", || !ask(port, &["CLUSTER", "NODES"]).unwrap().contains(&id));
}

#[test]
fn a_blocking_request_for_a_slot_that_stays_frozen_ends_like_any_other() {
    let cluster = start("frozen", &["--cluster-copies", "1"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let (key, begun) = (&keys("list", 1, MOVED)[0], Instant::now());
    // The slots go back and forth until their target stands still between the freeze and its decision.
    for round in 0.. {
        let (source, target) = (round % 2, (round + 1) % 2);
        migrate(&cluster, source, target);
        std::thread::sleep(Duration::from_micros(round as u64 / 2 % 24 * 500));
        cluster.freeze_unfenced(target);
        let says = |words: &[&str]| ask(cluster.ports[source], words).unwrap();
        let has_them = |line: &str| line.contains("myself") && line.contains(" 0-");
        if says(&["EXISTS", key]).starts_with("-CLUSTERDOWN")
            && says(&["CLUSTER", "NODES"]).lines().any(has_them)
        {
            break;
        }
        cluster.signal(target, "CONT");
        has_slots(&cluster, target);
        assert!(begun.elapsed() < 2 * LIMIT, "they were never found frozen");
    }
    Plain::at(&cluster, 2).says(&format!("BLPOP {key} 1"), "-CLUSTERDOWN");
}

#[test]
fn workers_lose_no_job_while_their_node_gives_its_replica_up() {
    const WORKERS: usize = 100;
    let cluster = start("waiters-replica-leaves", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    // Who has begun to wait at the leader stays with that replica when it follows. Each has a list, so that some wait at any time.
    let mut workers = Vec::new();
    for node in 0..NODES {
        if leader(&cluster, "jobs") != node {
            assert_eq!(ask(cluster.ports[node], &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
            cluster.eventually("it leads", || leader(&cluster, "jobs") == node);
        }
        for _ in 0..WORKERS {
            let mut worker = Plain::at(&cluster, node);
            worker.send(&format!("BLPOP jobs{} 0", workers.len()));
            workers.push(worker);
        }
        until_blocked(&cluster, node, WORKERS);
    }
    let mut producer = Plain::at(&cluster, 0);
    cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", "1"]);
    for worker in (0..WORKERS).flat_map(|nth| (0..NODES).map(move |node| node * WORKERS + nth)) {
        producer.says(&format!("RPUSH jobs{worker} job"), "1");
    }
    for (n, worker) in workers.iter_mut().enumerate() {
        assert_eq!(worker.next(), format!("[jobs{n} job]"));
    }
    producer.says("KEYS jobs*", "[]");
}
