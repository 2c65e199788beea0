//! A slow or hung disk costs one replica, never the cluster. These tests judge time, so the gate runs them alone.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use slotcast_testkit::availability::{Access, Availability, Ports};
use slotcast_testkit::bad_disk::BadDisk;
use slotcast_testkit::client::connect;
use slotcast_testkit::ports::next_port;

use crate::moment_cases::{all, beside, write_pages};
use crate::nodes::{Cluster, NODES, ask, is_arranged};
use crate::repair_memory::peak_rss;

/// With one bad disk, no port leaves a client unserved for longer.
const MAX_UNSERVED: Duration = Duration::from_secs(2);
/// Longer than a request is parked, and than a node that cannot serve keeps its standalone connections.
const LONG_HANG: Duration = Duration::from_secs(8);
/// A sync that takes longer than writers wait for a snapshot's first attempt.
const SLOW_FOR_A_SNAPSHOT: Duration = Duration::from_millis(400);
const MEGABYTE: usize = 1 << 20;
const ALL_SLOTS: RangeInclusive<u16> = 0..=16_383;

/// A cluster of one shard that node 0 leads. Every node has all kinds of ports, and a disk that can go bad.
struct Nodes {
    cluster: Cluster,
    disks: Vec<BadDisk>,
    ports: Vec<Ports>,
}

impl Nodes {
    fn start(count: usize, name: &str, flags: &[&str]) -> Nodes {
        let mut cluster = Cluster::planned(count, name, &[&["--cluster-shards", "1"], flags].concat());
        let mut disks = Vec::new();
        let mut ports = Vec::new();
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        for node in 0..count {
            let disk = BadDisk::new(&cluster.dir.join(node.to_string()));
            cluster.through.insert(node, disk.prefix());
            disks.push(disk);
            let [replica, standalone, sentinel, metrics] = [(); 4].map(|()| next_port());
            let flags = format!(
                "--replica-port {replica} --standalone-port {standalone} --sentinel-port {sentinel} --metrics-port {metrics}"
            );
            cluster.run_with(node, &Vec::from_iter(flags.split(' ')));
            ports.push(Ports {
                cluster: local(cluster.ports[node]),
                replica: Some(local(replica)),
                standalone: local(standalone),
                sentinel: local(sentinel),
                metrics: local(metrics),
            });
        }
        cluster.serves();
        cluster.eventually("all replicas vote", || is_arranged(cluster.ports[0]));
        cluster.is_led_at_home();
        cluster.write(0..20);
        Nodes { cluster, disks, ports }
    }

    fn watch(&self) -> Availability {
        Availability::watch(&self.ports, &[ALL_SLOTS], MEGABYTE).unwrap()
    }

    fn has_replica(&self, node: usize) -> bool {
        ask(self.cluster.ports[node], &["DEBUG", "OBJECT", "key:0"]).is_ok_and(|reply| reply.starts_with('+'))
    }
}

#[track_caller]
fn assert_served(probes: &Availability, access: Access, since: Instant) {
    match probes.check(access, since, MAX_UNSERVED) {
        Ok(longest) => println!("{access:?} went unserved for {longest:.1?}"),
        Err(why) => panic!("{why}"),
    }
}

#[test]
fn every_port_serves_while_the_leaders_disk_hangs_and_its_memory_stays_bounded() {
    const WRITTEN_MEGABYTES: usize = 300;
    let nodes = Nodes::start(NODES, "hung-leader", &[]);
    let probes = nodes.watch();
    let memory = peak_rss(&nodes.cluster, 0);
    let begun = Instant::now();
    nodes.disks[0].hold_output();
    nodes.disks[0].hang();
    std::thread::sleep(LONG_HANG);
    assert_served(&probes, Access::Reads, begun);
    assert_served(&probes, Access::Writes, begun);

    let value = "x".repeat(MEGABYTE);
    for _ in 0..WRITTEN_MEGABYTES {
        assert_eq!(nodes.cluster.ask(&["SET", "large", &value]), "+OK");
    }
    let grown = peak_rss(&nodes.cluster, 0).saturating_sub(memory) / MEGABYTE;
    assert!(grown < WRITTEN_MEGABYTES / 2, "the node with the hung disk has grown by {grown} MB");

    drop(probes);
    nodes.disks[0].heal();
    nodes.cluster.has_equal_copies();
    nodes.cluster.is_led_at_home();
    nodes.cluster.has(0..20);
}

/// The follower's replica takes the value that passes the limit. Its disk holds it back before that is evicted.
#[test]
fn a_replica_that_stopped_while_it_was_full_holds_up_no_write() {
    let nodes = Nodes::start(NODES, "hung-and-full", &["--maxmemory", "16mb", "--maxmemory-clients", "0"]);
    let cluster = &nodes.cluster;
    let element = "x".repeat(6 * MEGABYTE);
    let lengthen_log = |writes| {
        for _ in 0..writes {
            assert_eq!(cluster.ask(&["LREM", "absent", "0", &element]), ":0");
        }
    };
    nodes.disks[1].hang();
    lengthen_log(4);
    assert_eq!(cluster.ask(&["SETRANGE", "large", "20000000", "x"]), ":20000001");
    lengthen_log(3);
    let mut follower = connect(nodes.ports[1].standalone.port());
    assert_eq!(follower.ask("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    cluster.eventually("the leader evicts", || cluster.ask(&["EXISTS", "large"]) == ":0");
    let begun = Instant::now();
    assert_eq!(follower.ask("INCR counter"), "(integer) 1");
    // A write that waits for room would do so for up to 3 s.
    assert!(begun.elapsed() < Duration::from_secs(1), "the write took {:?}", begun.elapsed());
}

#[test]
fn reads_go_on_while_all_disks_hang() {
    let nodes = Nodes::start(NODES, "all-hung", &[]);
    let probes = nodes.watch();
    let begun = Instant::now();
    for disk in &nodes.disks {
        disk.hang();
    }
    std::thread::sleep(LONG_HANG);
    for disk in &nodes.disks {
        disk.heal();
    }
    let healed = Instant::now();
    probes.wait_until_served();
    assert_served(&probes, Access::Reads, begun);
    assert_served(&probes, Access::Writes, healed);
}

#[test]
fn reads_go_on_when_only_the_preferred_leaders_disk_recovers() {
    let nodes = Nodes::start(NODES, "home-recovers", &[]);
    let probes = nodes.watch();
    nodes.disks[0].hang();
    nodes.cluster.says(0, "shard-1: leadership went to");
    nodes.cluster.write(20..40);
    probes.wait_until_served();
    let begun = Instant::now();
    for disk in &nodes.disks[1..] {
        disk.hang();
    }
    nodes.disks[0].heal();
    std::thread::sleep(LONG_HANG);
    assert_served(&probes, Access::Reads, begun);
    for disk in &nodes.disks {
        disk.heal();
    }
    nodes.cluster.is_led_at_home();
}

#[test]
fn an_early_fill_that_cannot_commit_holds_up_only_its_own_key_at_a_follower() {
    let flags = ["--fill-ack", "leader", "--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"];
    let nodes = Nodes::start(NODES, "stuck-fill", &flags);
    let follower = nodes.ports[1].standalone;
    let mut leader = connect(nodes.cluster.ports[0]);
    assert_eq!(leader.ask("SET other old"), "OK");
    assert_eq!(leader.ask("WAIT 2 0"), "(integer) 2");
    for disk in &nodes.disks {
        disk.hang();
    }
    assert_eq!(leader.ask("SET filled newer"), "OK");
    let begun = Instant::now();
    let mut pipeline = TcpStream::connect(follower).unwrap();
    pipeline.write_all(b"STRLEN other\r\nSTRLEN filled\r\n").unwrap();
    let mut replies = BufReader::new(pipeline).lines().map(Result::unwrap);
    assert_eq!(connect(follower.port()).ask("STRLEN other"), "(integer) 3");
    assert_eq!(replies.next().unwrap(), ":3");
    let dependent = std::thread::spawn(move || replies.next().unwrap());
    assert!(begun.elapsed() < MAX_UNSERVED, "{:?}", begun.elapsed());
    std::thread::sleep(Duration::from_secs(1));
    assert!(!dependent.is_finished(), "a read has not waited for the fill of its key");
    for disk in &nodes.disks {
        disk.heal();
    }
    assert_eq!(dependent.join().unwrap(), ":5");
}

#[test]
fn a_leader_keeps_its_lead_and_its_reads_when_the_other_disks_fill_a_moment_later() {
    let nodes = Nodes::start(NODES, "fill-in-turn", &[]);
    let leader = nodes.cluster.ports[0];
    assert_eq!(nodes.cluster.ask(&["SET", "kept", "value"]), "+OK");
    let _load = nodes.watch();
    nodes.disks[0].set_capacity(0);
    std::thread::sleep(Duration::from_millis(150));
    for disk in &nodes.disks {
        disk.set_capacity(0);
    }
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(ask(leader, &["GET", "kept"]).unwrap(), "value");
}

#[test]
fn no_overdue_key_is_served_behind_a_write_that_cannot_commit() {
    let nodes = Nodes::start(NODES, "overdue", &[]);
    let leader = nodes.cluster.ports[0];
    let script = ["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "brief"];
    nodes.cluster.ask(&["SCRIPT", "LOAD", script[1]]);
    assert_eq!(nodes.cluster.ask(&["SET", "brief", "overdue", "PX", "1000"]), "+OK");
    for disk in &nodes.disks {
        disk.hang();
    }
    let mut writer = connect(leader);
    writer.send(b"SET other 1\r\n");
    std::thread::sleep(Duration::from_millis(2200));
    for request in [&["GET", "brief"][..], &script] {
        assert_ne!(ask(leader, request).unwrap(), "overdue", "{request:?}");
    }
    nodes.cluster.has(0..20);
}

#[test]
fn an_election_ends_within_five_slow_syncs() {
    const SYNC: Duration = Duration::from_secs(1);
    let Nodes { mut cluster, disks, .. } = Nodes::start(NODES, "slow-syncs", &[]);
    for disk in &disks {
        disk.delay_syncs(SYNC);
    }
    // The nodes learn the time of a sync from those that these writes cause.
    let slowed = Instant::now();
    while slowed.elapsed() < 3 * SYNC {
        cluster.write(20..40);
    }
    cluster.is_led_at_home();
    cluster.kill(0);
    let killed = Instant::now();
    cluster.write(40..41);
    let took = killed.elapsed();
    assert!(took < 5 * SYNC, "the first write after the leader's death took {took:.1?}");
    cluster.has(0..41);
}

#[test]
fn a_requested_save_ends_under_writes_though_each_sync_is_slow() {
    let nodes = Nodes::start(NODES, "slow-save", &[]);
    let port = nodes.ports[0].standalone.port();
    write_pages(port, 'a');
    for disk in &nodes.disks {
        disk.delay_syncs(SLOW_FOR_A_SNAPSHOT);
    }
    beside(|| write_pages(port, 'b'), || assert_eq!(connect(port).ask("SAVE"), "OK"));
}

#[test]
fn a_follower_that_stops_saves_its_shrunk_keys_under_writes_after_a_slow_sync() {
    let mut nodes = Nodes::start(NODES, "slow-stop", &[]);
    let port = nodes.ports[0].standalone.port();
    write_pages(port, 'a');
    nodes.disks[1].delay_syncs(SLOW_FOR_A_SNAPSHOT);
    all(&mut connect(port), ["SETRANGE peak 40000000 x", "DEL peak"]);
    // The follower answers a write when it has applied it, and so the peak.
    all(&mut connect(nodes.ports[1].standalone.port()), ["SET after peak"]);
    let log_file = nodes.cluster.dir.join("1/log");
    let write = || {
        write_pages(port, 'b');
        if std::fs::read_to_string(&log_file).unwrap().contains("the snapshot was given up") {
            nodes.disks[1].heal();
        }
    };
    beside(write, || nodes.cluster.stop(1));
    let log = nodes.cluster.log(1);
    let (_, since) = log.split_once("the keys have shrunk").unwrap();
    assert!(since.contains("shard-1: a snapshot up to"), "{since}");
}

#[test]
fn a_spare_node_takes_over_from_a_disk_that_stays_hung() {
    const REPLACE_AFTER: Duration = Duration::from_secs(5);
    let seconds = REPLACE_AFTER.as_secs().to_string();
    let mut nodes = Nodes::start(NODES + 1, "spare-disk", &["--cluster-replace-after", &seconds]);
    let spares = || Vec::from_iter((0..=NODES).filter(|node| !nodes.has_replica(*node)));
    nodes.cluster.eventually("one node has no replica", || spares().len() == 1);
    let spare = spares()[0];
    let probes = nodes.watch();
    let begun = Instant::now();
    nodes.disks[0].hang();
    nodes.cluster.eventually("the spare node has a replica", || nodes.has_replica(spare));
    let took = begun.elapsed();
    assert!((REPLACE_AFTER..3 * REPLACE_AFTER).contains(&took), "the replica moved after {took:.1?}");
    let is_done =
        || ask(nodes.cluster.ports[spare], &["CLUSTER", "ARRANGE"]).is_ok_and(|steps| steps == "*0");
    nodes.cluster.eventually("no step is left", is_done);
    assert_served(&probes, Access::Reads, begun);
    assert_served(&probes, Access::Writes, begun);
    drop(probes);

    // Only if the spare node votes is there a majority without two of the first three replicas.
    nodes.cluster.kill(0);
    nodes.cluster.kill(if spare == 1 { 2 } else { 1 });
    nodes.cluster.write(20..40);
    nodes.cluster.has(0..40);
}

#[test]
fn sigterm_ends_a_node_whose_disk_and_output_hang() {
    let nodes = Nodes::start(3, "hung-sigterm", &[]);
    nodes.disks[0].hold_output();
    nodes.disks[0].hang();
    nodes.cluster.signal(0, "TERM");
    let stat = format!("/proc/{}/stat", nodes.cluster.pid(0));
    nodes.cluster.eventually("it exits", || std::fs::read_to_string(&stat).unwrap().contains(") Z "));
}
