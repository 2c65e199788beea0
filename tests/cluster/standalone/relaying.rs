//! One shard on four nodes, so that one of them has no replica: long replies, and blocked requests on every way in.

mod counts;
mod crowds;
mod large;
mod queries;
mod refusals;
mod rerouted;
mod trailing;

use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use slotcast_testkit::client::connect;
use slotcast_testkit::usage::processor_time;
use slotcast_wire::frame::Frame;

use super::{OFFSET, Plain, leader, planned, start};
use crate::nodes::{Cluster, ask, is_arranged};

/// The node without a replica.
const RELAY: usize = 3;

fn with_a_relay(name: &str) -> Cluster {
    let mut cluster = start(name, &["--cluster-shards", "1", "--durability", "memory"]);
    assert_eq!(cluster.add(), RELAY);
    cluster.eventually("it has joined", || is_arranged(cluster.ports[RELAY]));
    cluster
}

pub(super) fn until_blocked(cluster: &Cluster, node: usize, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    cluster.eventually(&line, || ask(cluster.ports[node], &["INFO", "clients"]).unwrap().contains(&line));
}

/// Sends a request that blocks, and returns when the leader knows of it: a node tells it of its waiters in order.
fn block(cluster: &Cluster, node: usize, worker: &mut Plain, request: &str) {
    worker.send(request);
    until_blocked(cluster, node, 1);
    Plain::at(cluster, node).says("BLPOP nothing 0.001", "(nil)");
}

fn has_reply(worker: &Plain) -> bool {
    crate::parking_cases::has_reply(&worker.0)
}

/// Each node's worker gets its share of jobs that come one at a time. An election shuffles the order once.
fn workers_take_turns(cluster: &Cluster, takes: &str, brings: &str) {
    const EACH: usize = 8;
    let (mut producer, mut jobs) = (Plain::at(cluster, 0), [0; RELAY + 1]);
    let mut workers = Vec::from_iter((0..=RELAY).map(|node| Plain::at(cluster, node)));
    workers.iter_mut().enumerate().for_each(|(node, worker)| block(cluster, node, worker, takes));
    for _ in 0..EACH * workers.len() {
        producer.ask(brings);
        cluster.eventually("a worker has it", || workers.iter().any(has_reply));
        let node = workers.iter().position(has_reply).unwrap();
        assert!(workers[node].next().contains("job"));
        jobs[node] += 1;
        block(cluster, node, &mut workers[node], takes);
    }
    assert!(jobs.iter().all(|jobs| *jobs >= EACH / 2), "{takes}: {jobs:?}");
    drop(workers);
    (0..=RELAY).for_each(|node| until_blocked(cluster, node, 0));
}

/// Ticks of processor time that a node has used.
fn ticks(cluster: &Cluster, node: usize) -> u64 {
    processor_time(format!("/proc/{}", cluster.pid(node)).as_ref()) as u64
}

#[test]
fn the_workers_of_all_nodes_take_turns_and_idle_ones_cost_the_leader_nothing() {
    const IDLE: usize = 300;
    let cluster = with_a_relay("turns");
    workers_take_turns(&cluster, "BRPOP list 0", "LPUSH list job");
    Plain::at(&cluster, 0).says("XGROUP CREATE stream g $ MKSTREAM", "OK");
    workers_take_turns(
        &cluster,
        "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS stream >",
        "XADD stream * f job",
    );
    let [mut stuck, mut next, mut producer] = [RELAY; 3].map(|node| Plain::at(&cluster, node));
    producer.says("SETRANGE huge 30000000 x", "30000001");
    stuck.send("GET huge; BRPOP held 0");
    cluster.eventually("its reply has begun", || has_reply(&stuck));
    next.send("BRPOP held 0");
    producer.says("LPUSH held job; DEL huge", "1; 1");
    cluster.eventually("a client that reads nothing holds up nobody", || {
        if cluster.ask(&["LLEN", "held"]) == ":0" {
            cluster.ask(&["LPUSH", "held", "job"]);
        }
        has_reply(&next)
    });
    drop((stuck, next));
    let leads = leader(&cluster, "other");
    let cost = || {
        let (mut client, before) = (Plain::at(&cluster, leads), ticks(&cluster, leads));
        for _ in 0..200 {
            client.says("SET other 1", "OK");
            std::thread::sleep(Duration::from_millis(5));
        }
        ticks(&cluster, leads) - before
    };
    let alone = cost();
    let mut idle = Vec::from_iter((0..IDLE).map(|_| Plain::at(&cluster, RELAY)));
    idle.iter_mut().for_each(|worker| _ = worker.send("BRPOP idle 0"));
    until_blocked(&cluster, RELAY, IDLE);
    let beside = cost();
    assert!(beside < 3 * alone + 20, "{alone} ticks alone, {beside} beside idle workers");
    Plain::at(&cluster, 0).ask(&format!("LPUSH idle {}", "job ".repeat(IDLE)));
    idle.iter_mut().for_each(|worker| assert_eq!(worker.next(), "[idle job]"));
}

/// Waits that end by their timeout, by CLIENT UNBLOCK and by the client's leaving, while elements come. How many were delivered.
fn end_waits_as_elements_come(port: u16, producer: &mut Plain, rounds: usize) -> usize {
    let mut other = Plain(connect(port));
    let mut one = |round: usize| {
        let mut worker = Plain(connect(port));
        let id = worker.ask("CLIENT ID");
        worker.send(if round.is_multiple_of(3) { "BLPOP jobs 0.002" } else { "BLPOP jobs 0.5" });
        std::thread::sleep(Duration::from_micros(round as u64 % 7 * 400));
        producer.send("RPUSH jobs job");
        std::thread::sleep(Duration::from_micros(round as u64 % 5 * 200));
        match round % 3 {
            0 => {}
            1 => drop(other.ask(&format!("CLIENT UNBLOCK {id}"))),
            _ => worker.0.stream.shutdown(Shutdown::Write).unwrap(),
        }
        assert!(!producer.next().starts_with('-'));
        let is_delivered = matches!(worker.0.next(), Some(Frame::Array(_)));
        usize::from(is_delivered) + usize::from(producer.ask("LPOP jobs") == "job")
    };
    (0..rounds).map(&mut one).sum()
}

#[test]
fn an_element_is_delivered_or_stays_when_its_wait_ends_at_that_moment() {
    const ROUNDS: usize = 60;
    let cluster = with_a_relay("wait-ends");
    let leads = leader(&cluster, "jobs");
    let standalone = [leads, (leads + 1) % RELAY, RELAY].map(|node| cluster.ports[node] + OFFSET);
    for port in standalone.into_iter().chain([cluster.ports[leads]]) {
        let left = ROUNDS - end_waits_as_elements_come(port, &mut Plain::at(&cluster, leads), ROUNDS);
        cluster.eventually("the others are in the list", || {
            cluster.ask(&["LLEN", "jobs"]) == format!(":{left}")
        });
        cluster.ask(&["DEL", "jobs"]);
    }
}

#[test]
fn waiters_go_on_through_an_upgrade_and_the_death_of_a_leader_or_of_another_waiters_node() {
    let mut cluster = planned(RELAY + 1, "waiters-go-on", &["--cluster-shards", "1"]);
    (cluster.version, cluster.seeds) = (Some(5), RELAY);
    (0..RELAY).for_each(|node| cluster.run(node));
    cluster.ask(&["SET", "probe", "1"]);
    cluster.version = None;
    // Health remarks on mixed versions, so it cannot tell when a node is back.
    let serves = |cluster: &Cluster, node: usize| {
        let finds = || ask(cluster.ports[node] + OFFSET, &["EXISTS", "probe"]).is_ok_and(|n| n == ":1");
        cluster.eventually("it serves", finds);
    };
    cluster.run(RELAY);
    serves(&cluster, RELAY);
    let [mut early, mut late, mut reader, mut producer] = [RELAY; 4].map(|node| Plain::at(&cluster, node));
    block(&cluster, RELAY, &mut early, "BLPOP jobs 0");
    producer.says("RPUSH jobs first", "1");
    assert_eq!(early.next(), "[jobs first]");
    late.send("BLPOP jobs 0");
    reader.send("XREAD BLOCK 0 STREAMS stream $");
    until_blocked(&cluster, RELAY, 2);
    producer.says("BLPOP nothing 0.001", "(nil)");
    for node in 0..RELAY {
        cluster.kill(node);
        cluster.run(node);
        serves(&cluster, node);
    }
    cluster.eventually("all are upgraded", || is_arranged(cluster.ports[RELAY]));
    producer.says("RPUSH jobs second; XADD stream 1-1 f v", "1; 1-1");
    assert_eq!([late.next(), reader.next()], ["[jobs second]", "[[stream [[1-1 [f v]]]]]"]);
    let dies = (leader(&cluster, "jobs") + 1) % RELAY;
    let mut first_in_line = Plain::at(&cluster, dies);
    block(&cluster, dies, &mut first_in_line, "BLPOP jobs 0");
    block(&cluster, RELAY, &mut late, "BLPOP jobs 0");
    cluster.kill(dies);
    producer.says("RPUSH jobs third", "1");
    assert_eq!(late.next(), "[jobs third]");
}

#[test]
fn writes_get_their_replies_while_their_node_gives_its_replica_up() {
    let cluster = start("replica-leaves", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let (is_over, counted) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for mut client in (0..6).map(|node| Plain::at(&cluster, node)) {
            let (is_over, counted) = (&is_over, &counted);
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    let reply = client.ask("INCR n");
                    assert!(!reply.starts_with('-'), "{reply}");
                    counted.fetch_add(1, Relaxed);
                }
            });
        }
        let arranged = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            cluster.eventually("they count", || counted.load(Relaxed) > 100);
            cluster.ask(&["CLUSTER", "ARRANGE", "COPIES", "1"]);
            let holds_it = |port: &&u16| ask(**port, &["DEBUG", "OBJECT", "n"]).unwrap().starts_with('+');
            let holders = || cluster.ports.iter().filter(holds_it).count();
            cluster.eventually("one replica is left", || holders() == 1);
        }));
        is_over.store(true, Relaxed);
        arranged.unwrap();
    });
    assert_eq!(cluster.ask(&["GET", "n"]), counted.load(Relaxed).to_string());
}
