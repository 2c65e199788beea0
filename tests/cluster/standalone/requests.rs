//! What holds for every request, on every way into a cluster.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use slotcast_testkit::client::{Client, connect};
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;

use super::{OFFSET, Plain, leader, start};
use crate::nodes::{Cluster, ask, is_arranged};
use crate::operator_cases::{self, calls, field, slow_log};
use crate::{pipeline_cases, request_cases};

/// One shard on four nodes: its leader, a follower, and the node without a replica.
fn four_nodes(name: &str, flags: &[&str]) -> (Cluster, [usize; 3]) {
    let mut cluster = start(name, &[&["--cluster-shards", "1"], flags].concat());
    let relays = cluster.add();
    cluster.eventually("it has joined", || is_arranged(cluster.ports[relays]));
    let leads = leader(&cluster, "{a}");
    (cluster, [leads, (leads + 1) % relays, relays])
}

#[test]
fn requests_begin_and_end_once_at_every_node() {
    let (cluster, nodes) = four_nodes("requests", &["--durability", "memory"]);
    let [leads, follows, relays] = nodes.map(|node| cluster.ports[node] + OFFSET);
    for port in [leads, follows, relays] {
        println!("at {port}");
        request_cases::all(port);
        request_cases::a_monitor_names_the_database_that_a_transaction_has_selected(port);
        operator_cases::on_every_way(port);
        pipeline_cases::a_long_pipeline_is_answered(port);
        pipeline_cases::replies_leave_before_a_blocked_request_waits(port);
    }
    [leads, follows].into_iter().for_each(request_cases::reads_in_a_transaction_are_hits_and_misses);

    assert_eq!(connect(leads).ask("FLUSHALL"), "OK");
    for port in &cluster.ports {
        assert_eq!(connect(*port).ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 64mb"), "OK");
    }
    [leads, follows, relays].into_iter().for_each(a_full_write_behind_queue_takes_no_more);
}

/// With `maxmemory 64mb`, of which a queue may take 2 MiB.
fn a_full_write_behind_queue_takes_no_more(port: u16) {
    let (mut client, mut early) = (connect(port), connect(port));
    let put = "EVAL redis.call('hincrby',KEYS[1],'puts',1) 1 {views:0}";
    // With this read, a follower has dropped the queue that another node's client has deleted.
    assert_eq!(client.ask("EXISTS {views:0}"), "(integer) 0");
    assert_eq!(client.ask(put), "(nil)", "at {port}");
    assert_eq!([early.ask("MULTI"), early.ask(put)], ["OK", "QUEUED"]);
    // A queue is recognised by the slots of its fields.
    let keys =
        (0..).map(|n: u32| format!("page{n}")).filter(|key| slot_of(key.as_bytes()).is_multiple_of(16));
    let value = "x".repeat(100_000);
    for key in keys.take(25) {
        assert_eq!(client.ask(&format!("HSET {{views:0}} {key} {value}")), "(integer) 1");
    }
    // After this read, a follower's copy is full too.
    assert_eq!(client.ask("HLEN {views:0}"), "(integer) 26");
    let alone = client.ask(put);
    // A node without a replica learns of it only with EXEC.
    let in_a_transaction = ["MULTI", put, "EXEC"].map(|request| client.ask(request)).join("; ");
    for (way, replies) in
        [("alone", alone), ("in MULTI", in_a_transaction), ("queued before", early.ask("EXEC"))]
    {
        assert!(replies.contains("queue is full"), "{way} at {port}: {replies}");
    }
    assert_eq!([client.ask("HGET {views:0} puts"), client.ask("DEL {views:0}")], ["\"1\"", "(integer) 1"]);
}

#[test]
fn a_request_over_several_shards_is_recorded_as_one() {
    let cluster = start("recorded-whole", &["--durability", "memory", "--slowlog-log-slower-than", "0"]);
    let mut client = Plain::at(&cluster, 0);
    client.says("MSET a 1 b 2 c 3; MGET a b c; KEYS a", "OK; [1 2 3]; [a]");
    assert_eq!(["mset", "mget", "keys"].map(|name| calls(&mut client.0, name)), [[1, 0, 0]; 3]);
    let mut log = slow_log(&mut client.0);
    log.retain(|entry| ["MSET", "MGET", "KEYS"].contains(&&entry[..4.min(entry.len())]));
    assert_eq!(log, ["MSET a 1 b 2 c 3", "MGET a b c", "KEYS a"]);

    // So far a request was listed even if nobody took its time. This pattern is tried at each of 8 million bytes.
    for batch in 0..40 {
        let pairs = Vec::from_iter((0..50).map(|n| format!("{:04000} v", batch * 50 + n)));
        assert_eq!(client.ask(&format!("MSET {}", pairs.join(" "))), "OK");
    }
    client.says("CONFIG SET slowlog-log-slower-than 1000", "OK");
    client.says("SLOWLOG RESET", "OK");
    client.says("KEYS *[xy]*", "[]");
    let log = slow_log(&mut client.0);
    assert_eq!(log.iter().filter(|entry| *entry == "KEYS *[xy]*").count(), 1, "{log:?}");
}

#[test]
fn exec_waits_for_a_leader_like_any_request() {
    let cluster = Cluster::start("exec-handover", &["--durability", "memory", "--cluster-shards", "1"]);
    let (is_over, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let increments = |port: u16| {
        let mut client = connect(port);
        while !is_over.load(Relaxed) {
            let exec = ["MULTI", "INCR n", "EXEC"].map(|request| client.ask(request))[2].clone();
            done.fetch_add(exec.starts_with("1) ").into(), Relaxed);
            if !exec.starts_with("1) ") && !exec.contains("MOVED") && !exec.contains("EXECABORT") {
                return Some(exec);
            }
        }
        None
    };
    let errors = std::thread::scope(|scope| {
        let clients = cluster.ports.iter().flat_map(|port| [*port; 3]);
        let clients = Vec::from_iter(clients.map(|port| scope.spawn(move || increments(port))));
        let handovers = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..9 {
                let heir = cluster.ports[(leader(&cluster, "n") + 1) % 3];
                cluster.eventually("the leadership has moved", || {
                    ask(heir, &["CLUSTER", "FAILOVER"]).unwrap();
                    ask(heir, &["EXISTS", "n"]).unwrap().starts_with(':')
                });
            }
        }));
        is_over.store(true, Relaxed);
        handovers.unwrap();
        Vec::from_iter(clients.into_iter().filter_map(|client| client.join().unwrap()))
    });
    assert_eq!(errors, [""; 0]);
    let mut client = connect(cluster.ports[leader(&cluster, "n")]);
    assert_eq!(client.ask("INCRBY n 0"), format!("(integer) {}", done.load(Relaxed)));
}

/// Pops until the node closes the connection.
fn work(mut worker: Client, queue: &str, popped: &AtomicUsize) {
    while worker.stream.write_all(format!("BRPOP {queue} 0\r\n").as_bytes()).is_ok() {
        match worker.next() {
            Some(Frame::Array(_)) => popped.fetch_add(1, Relaxed),
            Some(other) => panic!("{other}"),
            None => break,
        };
    }
}

#[test]
fn a_node_that_stops_in_order_delivers_the_jobs_that_it_has_popped() {
    const JOBS: usize = 200_000;
    let (mut cluster, [leads, follows, relays]) = four_nodes("drain", &[]);
    for stops in [relays, follows, leads] {
        let (mut other, popped) = (Plain::at(&cluster, stops + 1), AtomicUsize::new(0));
        other.ask("DEL jobs");
        (0..10).for_each(|_| drop(other.ask(&format!("RPUSH jobs{}", " j".repeat(JOBS / 10)))));
        let port = cluster.ports[stops] + OFFSET;
        std::thread::scope(|scope| {
            for queue in ["jobs"; 16].into_iter().chain(["empty"]) {
                let (worker, popped) = (connect(port), &popped);
                scope.spawn(move || work(worker, queue, popped));
            }
            cluster.eventually("jobs are popped", || popped.load(Relaxed) > 100);
            cluster.stop(stops);
        });
        assert_eq!(other.ask("LLEN jobs"), (JOBS - popped.load(Relaxed)).to_string(), "node {stops}");
        assert!(!cluster.log(stops).contains("stopping before all clients"));
        cluster.run(stops);
        cluster.eventually("it is back", || is_arranged(cluster.ports[stops]));
    }
}

#[test]
fn short_requests_that_take_much_memory_stop_at_maxmemory() {
    let (cluster, nodes) = four_nodes(
        "growth",
        &[
            "--durability",
            "memory",
            "--maxmemory",
            "20mb",
            "--io-threads",
            "2",
            "--io-threads-always-active",
            "yes",
        ],
    );
    let mut admin = Plain::at(&cluster, nodes[0]);
    let requests = ["SETBIT {a}# 40000000 1", "COPY {a}source {a}#", "MULTI; SETRANGE {a}# 5000000 x; EXEC"];
    for (node, request) in nodes.into_iter().flat_map(|node| requests.map(|request| (node, request))) {
        let all = Vec::from_iter((0..20).map(|n| request.replace('#', &n.to_string())));
        // As one pipeline, and on a connection each.
        for connections in [1, all.len()] {
            admin.says("FLUSHALL; SETRANGE {a}source 4999999 x", "OK; 5000000");
            let mut clients = Vec::from_iter((0..connections).map(|_| (Plain::at(&cluster, node), 0)));
            clients[0].0.says("STRLEN {a}source", "5000000");
            for ((client, sent), part) in clients.iter_mut().zip(all.chunks(all.len() / connections)) {
                *sent = client.send(&part.join(";"));
            }
            clients.iter_mut().for_each(|(client, sent)| (0..*sent).for_each(|_| drop(client.next())));
            // Five of 5 MB pass the limit. The other thread may admit one at the same moment.
            let keys = admin.ask("DBSIZE");
            assert!((4..=6).contains(&keys.parse().unwrap()), "{keys} keys by {request} at {node}");
        }
    }
}

#[test]
fn a_node_that_does_not_know_its_cluster_yet_refuses_no_keys_for_their_slots() {
    // With one thread, INFO has counted every request that has its reply.
    let flags = ["--cluster-shards", "1", "--cluster-park-timeout", "60000", "--io-threads", "1"];
    let mut cluster = Cluster::planned(3, "starting", &flags);
    let port = cluster.ports[0] + OFFSET;
    cluster.run_with(0, &["--standalone-port", &port.to_string()]);
    cluster.eventually("it listens", || ask(port, &["PING"]).is_ok());
    let (mut admin, mut monitor) = (connect(port), connect(port));
    assert_eq!(monitor.ask("MONITOR"), "OK");
    let processed = |admin: &mut Client| field(admin, "total_commands_processed").parse::<u64>().unwrap();
    let before = processed(&mut admin);
    let requests = ["BRPOP a b 0.01", "MOVE a 1", "MULTI; RENAME a b; DISCARD", "GET a", "INCR n"];
    let mut clients = requests.map(|requests| {
        let mut client = Plain(connect(port));
        (client.send(requests), client)
    });
    (1..3).for_each(|node| cluster.run(node));
    let replies =
        clients.each_mut().map(|(sent, client)| Vec::from_iter((0..*sent).map(|_| client.next())).join(" "));
    assert_eq!(replies, ["(nil)", "0", "OK QUEUED OK", "(nil)", "1"]);

    // They were parked, and tried again whenever the node learnt something. Each has run once, but for the discarded one.
    let ran = ["BRPOP", "DISCARD", "GET", "INCR", "INFO", "MOVE", "MULTI"];
    assert_eq!(processed(&mut admin) - before, ran.len() as u64);
    admin.ask("ECHO end");
    let names =
        std::iter::repeat_with(|| operator_cases::next(&mut monitor).split('"').nth(1).unwrap().to_owned());
    let mut shown = Vec::from_iter(names.take_while(|name| name != "ECHO"));
    assert_eq!(shown.pop().as_deref(), Some("INFO"));
    shown.sort();
    assert_eq!(shown, ran);
}
