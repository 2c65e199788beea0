//! A cluster's snapshots and walks under writes, by every way in.

use slotcast_testkit::client::connect;

use crate::moment_cases::{
    Download, PAGES, all, beside, load_library, nothing_that_moves_is_missed_or_seen_twice,
    pages_change_before_a_backup_is_read, write_pages,
};
use crate::nodes::{Cluster, ask};
use crate::standalone::{OFFSET, leader, start};

/// With its nodes, the leader first.
fn one_shard(name: &str, flags: &[&str]) -> (Cluster, [usize; 3]) {
    let cluster = start(name, &[&["--cluster-shards", "1"], flags].concat());
    cluster.is_arranged_everywhere();
    let first = leader(&cluster, "k");
    (cluster, [0, 1, 2].map(|n| (first + n) % 3))
}

#[test]
fn backups_and_walks_see_one_moment_at_leader_follower_and_node_without_replica() {
    let (cluster, nodes) = one_shard("moments-ways", &["--cluster-copies", "2"]);
    let [own, second, third] = nodes.map(|n| cluster.ports[n]);
    nothing_that_moves_is_missed_or_seen_twice(
        own + OFFSET,
        &[own, own + OFFSET, second + OFFSET, third + OFFSET],
    );
}

#[test]
fn a_replica_is_saved_under_writes_while_a_backup_waits_for_its_reader() {
    let (mut cluster, nodes) = one_shard("moments-waiting", &[]);
    let [own, other, _] = nodes.map(|n| cluster.ports[n] + OFFSET);
    let save = || beside(|| write_pages(own, 'c'), || all(&mut connect(own), ["SAVE"]));
    assert_eq!(pages_change_before_a_backup_is_read(own, other, save).unwrap().pages(b'a'), PAGES);
    cluster.kill(nodes[0]);
    cluster.run(nodes[0]);
    cluster.serves();
    cluster.has_equal_copies();
}

#[test]
fn without_a_disk_a_stalled_backup_is_broken_off_and_writes_go_on() {
    let (cluster, [first, ..]) = one_shard("moments-stalled", &["--durability", "memory"]);
    let port = cluster.ports[first];
    assert!(pages_change_before_a_backup_is_read(port + OFFSET, port, || ()).is_none());
    assert_eq!(leader(&cluster, "k"), first);
}

#[test]
fn a_standalone_port_sends_each_slot_and_database_once_while_slots_move() {
    let cluster = start("moments-shards", &[]);
    cluster.is_led_at_home();
    let (port, from) = (cluster.ports[0] + OFFSET, leader(&cluster, "b"));
    all(&mut connect(port), ["FLUSHALL"]);
    load_library(&mut connect(port));
    // More than sockets hold in each shard, so that the later ones are cut after the move.
    all(&mut connect(port), (0..360).map(|n| format!("SETRANGE key:{n} 100000 x")));
    all(&mut connect(port), ["SELECT 1", "MSET a 1 b 1 c 1"]);
    let (download, to) = (Download::begin(port), cluster.ports[(from + 1) % 3]);
    let id = ask(to, &["CLUSTER", "MYID"]).unwrap();
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "3000", "3300", "NODE", &id];
    assert_eq!(ask(cluster.ports[from], &words).unwrap(), "+OK");
    let during = Download::begin(port).finish();
    cluster.eventually("the slots arrive", || ask(to, &["EXISTS", "b"]).unwrap() == ":0");
    // These come to the first shard after its cut, so the download asks that shard twice.
    let id = ask(cluster.ports[from], &["CLUSTER", "MYID"]).unwrap();
    let last = cluster.ports[leader(&cluster, "a")];
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "15400", "15500", "NODE", &id];
    cluster.eventually("the next move begins", || ask(last, &words).unwrap() == "+OK");
    cluster.eventually("the slots arrive", || ask(cluster.ports[from], &["EXISTS", "a"]).unwrap() == ":0");
    for contents in [during.unwrap(), download.finish().unwrap()] {
        assert_eq!((contents.keys.len(), contents.libraries), (363, 1));
    }
}

#[test]
fn a_lost_replica_returns_while_a_second_database_is_busy() {
    let (mut cluster, [first, lost, _]) =
        one_shard("moments-lost", &["--durability", "memory", "--maxmemory", "200mb"]);
    let (port, value) = (cluster.ports[first] + OFFSET, "x".repeat(50_000));
    let writer = &mut connect(port);
    write_pages(port, 'a');
    // More than the log keeps, so that the replica needs a snapshot.
    all(writer, (0..1200).map(|n| format!("SET user:{n} {value}")));
    all(writer, ["SELECT 1"]);
    cluster.kill(lost);
    beside(
        || all(writer, (0..PAGES).map(|n| format!("EXPIRE page:{n} 3600"))),
        || {
            cluster.run(lost);
            let bytes = || -> Option<usize> {
                let report = ask(cluster.ports[lost], &["INFO", "memory"]).ok()?;
                report.lines().find_map(|line| line.strip_prefix("used_memory_dataset:"))?.parse().ok()
            };
            cluster.eventually("it has the keys", || bytes() > Some(PAGES * 100_000 + 1200 * value.len()));
        },
    );
    cluster.has_equal_copies();
}
