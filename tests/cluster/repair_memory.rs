//! A replica that needs a snapshot never holds its keys twice, and shows nobody that they are gone meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use slotcast_testkit::client::figure;
use slotcast_testkit::usage;

use crate::full_cache_client::MB;
use crate::nodes::{Cluster, Connection, LIMIT, ask};
use crate::standalone::{OFFSET, start};

/// Bytes of a value: with its key it fills a size class of the allocator.
const VALUE: usize = 130_000;
const KEYS: usize = 800;
/// The node that falls behind.
const AWAY: usize = 2;

/// About 100 MB on each node, in so many databases. SETRANGE keeps the log short.
fn filled(name: &str, flags: &[&str], databases: usize) -> Cluster {
    let flags = [flags, &["--maxmemory", "128mb", "--replica-max-staleness", "0"]].concat();
    let cluster = start(name, &flags);
    let mut client = Connection::open(cluster.ports[0] + OFFSET);
    for database in 0..databases {
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
        // The first database is nearly empty if there are others.
        let keys = if database == 0 && databases > 1 { 1 } else { KEYS / (databases - 1).max(1) };
        (0..keys).for_each(|key| client.send(&format!("SETRANGE key:{key} {} x\r\n", VALUE - 1)));
        (0..keys).for_each(|_| assert_eq!(client.line(), format!(":{VALUE}")));
    }
    cluster.has_equal_copies();
    cluster
}

pub fn peak_rss(cluster: &Cluster, node: usize) -> usize {
    usage::memory(cluster.pid(node), "VmHWM").unwrap()
}

/// Until the node has installed so many snapshots, reads a key there that has always existed. `full`: its peak RSS before.
fn catches_up(cluster: &Cluster, snapshots: usize, full: usize) {
    let (port, is_done, begun) = (cluster.ports[AWAY], AtomicBool::new(false), Instant::now());
    cluster.eventually("the node answers", || ask(port, &["PING"]).is_ok());
    let read = |port, first| {
        let mut client = Connection::open(port);
        client.ask(first);
        while !is_done.load(Relaxed) && begun.elapsed() < LIMIT {
            let reply = client.ask("EXISTS key:0");
            assert!(reply == ":1" || reply.starts_with('-'), "{reply} at port {port}");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| read(port, "READONLY"));
        scope.spawn(|| read(port + OFFSET, "PING"));
        let installed = || cluster.log(AWAY).matches("installing a snapshot").count();
        cluster.eventually("snapshots are installed", || installed() >= snapshots);
        cluster.has_equal_copies();
        is_done.store(true, Relaxed);
    });
    let peak = peak_rss(cluster, AWAY);
    assert!(peak < full + KEYS * VALUE / 2, "{} MB when full, {} MB at the peak", full / MB, peak / MB);
}

fn returns_to_snapshots(name: &str, shards: usize, databases: usize) {
    let mut cluster = filled(name, &["--cluster-shards", &shards.to_string()], databases);
    let full = peak_rss(&cluster, AWAY);
    // A start applies only what a later entry has shown to be committed.
    cluster.write(0..20);
    cluster.has_equal_copies();
    cluster.stop(AWAY);
    cluster.write(20..60);
    // After a start a node's log begins at its snapshot, however lately a follower was heard.
    for &port in &cluster.ports[..AWAY] {
        assert_eq!(ask(port, &["BGSAVE"]).unwrap(), "+Background saving started");
    }
    for node in 0..AWAY {
        let saves = || figure(&ask(cluster.ports[node], &["INFO"]).unwrap(), "rdb_bgsave_in_progress");
        cluster.eventually("snapshots are written", || saves() == 0);
    }
    (0..AWAY).for_each(|node| cluster.kill(node));
    (0..=AWAY).for_each(|node| cluster.run(node));
    cluster
        .eventually("the others answer", || cluster.ports.iter().all(|port| ask(*port, &["PING"]).is_ok()));
    catches_up(&cluster, shards, full);
}

#[test]
fn a_node_returns_to_three_shards() {
    returns_to_snapshots("repair-three", 3, 1);
}

#[test]
fn a_node_returns_to_one_shard_with_several_databases() {
    returns_to_snapshots("repair-one", 1, 3);
}

#[test]
fn a_node_without_files_was_stopped_for_longer_than_the_log_reaches() {
    let cluster = filled("repair-memory", &["--cluster-shards", "1", "--durability", "memory"], 3);
    let full = peak_rss(&cluster, AWAY);
    cluster.freeze_unfenced(AWAY);
    let value = "v".repeat(MB);
    for _ in 0..40 {
        assert_eq!(ask(cluster.ports[0] + OFFSET, &["SET", "busy", &value]).unwrap(), "+OK");
    }
    let log = |port: &u16| figure(&ask(*port, &["INFO", "memory"]).unwrap(), "mem_total_replication_buffers");
    cluster
        .eventually("the logs are purged", || cluster.ports[..AWAY].iter().all(|port| log(port) < 20 * MB));
    cluster.signal(AWAY, "CONT");
    catches_up(&cluster, 1, full);
}
