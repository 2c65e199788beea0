//! Nodes of two versions side by side: upgrades under load, and an old version on a newer one's directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use slotcast_base::version::NEWEST;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};
use crate::scripts::as_limited_user;

/// A write that version 1 does not know.
const NEW: [&str; 4] = ["SETBIT", "bits", "1", "1"];
/// Keys that the load writes, again and again.
const KEYS: usize = 60;

/// The reply of whoever serves the request; a node that has just gone is no reply.
fn reply(ports: &[u16], words: &[&str]) -> String {
    let begun = Instant::now();
    let mut port = ports[0];
    for next in (0..).map(|attempt| ports[attempt % ports.len()]) {
        match ask(port, words) {
            Ok(moved) if moved.starts_with("-MOVED") => {
                port = moved.rsplit(':').next().unwrap().parse().unwrap();
            }
            Ok(reply) if !reply.is_empty() => return reply,
            _ => port = next,
        }
        assert!(begun.elapsed() < LIMIT, "nobody answers {words:?}");
    }
    unreachable!()
}

fn key(n: usize) -> String {
    format!("load:{}", n % KEYS)
}

/// Writes until it is told to stop; gives how many writes there were.
fn load(ports: Vec<u16>, over: Arc<AtomicBool>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        for n in 0.. {
            if over.load(Ordering::Relaxed) && n % KEYS == 0 {
                return n;
            }
            assert_eq!(reply(&ports, &["SET", &key(n), &n.to_string()]), "+OK", "write {n}");
        }
        unreachable!()
    })
}

/// Every node's copies have the last writes of a load of `writes`.
fn have_all(cluster: &Cluster, writes: usize) -> bool {
    cluster.ports.iter().all(|port| {
        let mut copies = Connection::open(*port);
        copies.ask("READONLY");
        (writes - KEYS..writes).all(|n| {
            let length = copies.ask(&format!("GET {}", key(n)));
            length.starts_with('$') && copies.line() == n.to_string()
        })
    })
}

#[test]
fn a_rolling_upgrade_has_no_errors_and_new_commands_wait_for_its_end() {
    upgrade_under_load(1, &NEW, "-ERR SETBIT works once all nodes know it");
}

#[test]
fn a_rolling_upgrade_from_version_3_has_no_errors_either() {
    // In version 3 what goes in parts executes by the rules of version 2, which don't know this option.
    let new = ["XADD", "stream", "ACKED", "MAXLEN", "10", "*", "field", &"x".repeat(2 << 20)];
    upgrade_under_load(3, &new, "-ERR Invalid stream ID");
}

#[test]
fn a_full_cache_goes_on_evicting_through_an_upgrade_from_version_4() {
    let flags = ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"];
    let mut cluster = Cluster::of_version(Some(4), NODES, "upgrade-full", &flags);
    cluster.version = None;
    let value = "x".repeat(20_000);
    for n in 0..=NODES {
        (0..300).for_each(|key| assert_eq!(cluster.ask(&["SET", &format!("{n}:{key}"), &value]), "+OK"));
        cluster.has_equal_copies();
        if n < NODES {
            cluster.stop(n);
            cluster.run(n);
            cluster.serves();
        }
    }
    let newest = format!("cluster_version:{NEWEST}");
    cluster.eventually(&newest, || ask(cluster.ports[0], &["CLUSTER", "INFO"]).unwrap().contains(&newest));
    assert!((0..NODES).all(|n| !cluster.log(n).contains("a newer version")));
    assert_eq!(cluster.ask(&["EXISTS", "0:0"]), ":0");
}

/// `new` is a request that gets the `refusal` until the last node is upgraded.
fn upgrade_under_load(from: u16, new: &[&str], refusal: &str) {
    let mut cluster = Cluster::of_version(Some(from), NODES, &format!("upgrade-{from}"), &[]);
    let over = Arc::new(AtomicBool::new(false));
    let writing = load(cluster.ports.clone(), over.clone());
    let long = "x".repeat(3 << 20);
    // The first one goes back once, as long as not all are new.
    for (n, version) in [(0, None), (0, Some(from)), (0, None), (1, None), (2, None)] {
        let refused = reply(&cluster.ports, new);
        assert!(refused.starts_with(refusal), "{refused}");
        assert_eq!(reply(&cluster.ports, &["SET", "long", &long]), "+OK", "in a form that old nodes know");
        cluster.stop(n);
        cluster.version = version;
        cluster.run(n);
        cluster.serves();
    }
    cluster.eventually("what is new works", || !reply(&cluster.ports, new).starts_with('-'));
    over.store(true, Ordering::Relaxed);
    let writes = writing.join().unwrap();
    cluster.eventually("all copies are equal", || have_all(&cluster, writes));
    cluster.has_equal_copies();
    assert_eq!(reply(&cluster.ports, &["STRLEN", "long"]), format!(":{}", long.len()));
}

#[test]
fn an_old_version_stops_at_what_it_does_not_know_and_a_new_one_goes_on_from_there() {
    let mut cluster = Cluster::start("downgrade", &[]);
    cluster.write(0..20);
    assert_eq!(reply(&cluster.ports, &["SADD", "members", "member"]), ":1");
    let copied = || {
        let mut copies = Connection::open(cluster.ports[2]);
        copies.ask("READONLY");
        copies.ask("EXISTS members") == ":1"
    };
    cluster.eventually("node 2 has a copy of the set", copied);
    assert_eq!(ask(cluster.ports[2], &["SAVE"]).unwrap(), "+OK");
    assert!(reply(&cluster.ports, &NEW).starts_with(':'));
    cluster.stop(2);
    cluster.version = Some(1);
    cluster.run(2);
    let port = cluster.ports[2];
    let waits = || ask(port, &["CLUSTER", "INFO"]).is_ok_and(|text| text.contains("cluster_waits_for"));
    cluster.eventually("it says what it waits for", waits);
    let unknown = ["an unknown form of entries, which a newer", "a snapshot", "start a newer slotcast"];
    cluster.eventually("it names all of it", || unknown.iter().all(|what| cluster.log(2).contains(what)));
    assert_eq!(reply(&cluster.ports, &["GETBIT", "bits", "1"]), ":1");
    cluster.write(20..40);

    cluster.stop(2);
    cluster.version = None;
    cluster.run(2);
    let waits = || ask(port, &["CLUSTER", "INFO"]).is_ok_and(|text| !text.contains("cluster_waits_for"));
    cluster.eventually("it waits for nothing", waits);
    assert!(!cluster.log(2).contains("is replaced"), "its copies stay: {}", cluster.log(2));
    cluster.kill(0);
    assert_eq!(cluster.ask(&["GETBIT", "bits", "1"]), ":1");
    cluster.has(0..40);
}

#[test]
fn scripts_keep_to_the_rules_of_version_2_until_the_last_node_is_upgraded() {
    let mut cluster = Cluster::of_version(Some(2), NODES, "upgrade-scripts", &[]);
    assert_eq!(cluster.ask(&["RPUSH", "list", "a", "b"]), ":2");
    let pop = ["EVAL", "return #redis.call('blpop', KEYS[1], 0)", "1", "list"];
    let limited = |cluster: &Cluster| as_limited_user(cluster, &["EVAL \"return 1\" 1 {a}mine"], 1).remove(0);
    cluster.version = None;
    for n in 0..NODES {
        assert!(reply(&cluster.ports, &pop).contains("not allowed from script"));
        assert!(limited(&cluster).starts_with("-ERR EVAL works once all nodes know it"));
        cluster.stop(n);
        cluster.run(n);
        cluster.serves();
    }
    cluster.eventually("a script may call BLPOP", || reply(&cluster.ports, &pop) == ":2");
    cluster.eventually("a limited user may run scripts", || limited(&cluster) == ":1");
    assert_eq!(cluster.ask(&["LLEN", "list"]), ":1");
    cluster.has_equal_copies();
}

#[test]
fn a_queue_of_scripts_loses_no_job_while_they_go_from_the_log_to_the_leader() {
    let mut cluster = Cluster::of_version(Some(4), NODES, "upgrade-queue", &[]);
    // Doing it twice changes nothing, so it can be sent again until it is answered.
    let add = "if redis.call('hsetnx', KEYS[1], ARGV[1], redis.call('time')[2]) == 1 then redis.call('rpush', KEYS[2], ARGV[1]) end return 1";
    let (ports, is_upgraded) = (cluster.ports.clone(), AtomicBool::new(false));
    let jobs = std::thread::scope(|scope| {
        let producer = scope.spawn(|| {
            let added = (0..).take_while(|_| !is_upgraded.load(Ordering::Relaxed)).inspect(|job| {
                let (job, begun) = (job.to_string(), Instant::now());
                let words = ["EVAL", add, "2", "{q}jobs", "{q}wait", &job];
                while !ports.iter().any(|port| ask(*port, &words).is_ok_and(|reply| reply == ":1")) {
                    assert!(begun.elapsed() < LIMIT, "job {job} is not taken");
                }
                std::thread::sleep(Duration::from_millis(2));
            });
            added.count()
        });
        cluster.version = None;
        for n in 0..NODES {
            cluster.stop(n);
            cluster.run(n);
            cluster.serves();
        }
        let walks = ["EVAL", "return #redis.call('keys', 'none')", "1", "{q}"];
        cluster.eventually("scripts run once", || reply(&cluster.ports, &walks) == ":0");
        is_upgraded.store(true, Ordering::Relaxed);
        producer.join().unwrap()
    });
    assert_eq!(
        [cluster.ask(&["HLEN", "{q}jobs"]), cluster.ask(&["LLEN", "{q}wait"])],
        [(); 2].map(|()| format!(":{jobs}"))
    );
    cluster.has_equal_copies();
}
