//! Killed, stopped, damaged and started again, one and all: what was acknowledged is there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotcast_base::id::GroupId;
use slotcast_base::log_clock::LogTime;
use slotcast_base::version::NEWEST;
use slotcast_raft::wal::disk::Directory;
use slotcast_raft::wal::flusher::Flusher;
use slotcast_raft::wal::log::Wal;
use slotcast_raft::wal::record::{Kind, Record};
use slotcast_raft::wal::recovery::{WalOptions, open};
use slotcast_raft::wal::scan::Found;
use slotcast_raft::wal::trust::{Boot, Sync};
use slotcast_raft::wal::writer::Sizes;
use slotcast_raft::wal::{Key, NODE};
use slotcast_shard::log::proposal::{begin, put_request};
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::nodes::{Cluster, LIMIT, NODES, ask};

#[test]
fn all_killed_at_once_and_one_after_another_come_back_as_the_members_they_were() {
    let mut cluster = Cluster::start("kill", &[]);
    cluster.write(0..100);
    (0..NODES).for_each(|n| cluster.kill(n));
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    cluster.has(0..100);
    for n in 0..NODES {
        cluster.kill(n);
        cluster.write(100 + n * 50..150 + n * 50);
        cluster.run(n);
        cluster.serves();
        cluster.has(0..150 + n * 50);
    }
    for n in 0..NODES {
        let log = cluster.log(n);
        assert_eq!(log.matches("goes on where it stopped").count(), 2, "{log}");
        assert!(!log.contains("joins the cluster") && !log.contains("new life"), "{log}");
    }
}

#[test]
fn all_stopped_in_order_come_back() {
    let mut cluster = Cluster::start("stop", &["--durability", "quorum-fsync"]);
    cluster.write(0..50);
    for _ in 0..2 {
        (0..NODES).for_each(|n| cluster.stop(n));
        (0..NODES).for_each(|n| cluster.run(n));
        cluster.serves();
        cluster.has(0..50);
    }
}

#[test]
fn a_save_leaves_a_file_of_every_copy_and_a_restart_begins_with_it() {
    let mut cluster = Cluster::start("save", &[]);
    cluster.write(0..50);
    let last_save = |cluster: &Cluster| ask(cluster.ports[0], &["LASTSAVE"]).unwrap();
    let before = last_save(&cluster);
    let begun = Instant::now();
    // LASTSAVE counts seconds.
    while last_save(&cluster) == before {
        assert_eq!(ask(cluster.ports[0], &["SAVE"]).unwrap(), "+OK");
        assert_eq!(cluster.kept(0, ".snap"), 3);
        assert!(begun.elapsed() < LIMIT, "LASTSAVE stands still");
    }
    assert!(ask(cluster.ports[0], &["BGSAVE"]).unwrap().starts_with("+Background saving started"));
    let persistence = || ask(cluster.ports[0], &["INFO", "persistence"]).unwrap();
    cluster.eventually("it ends", || !persistence().contains("rdb_bgsave_in_progress:1"));
    assert!(persistence().contains("rdb_last_bgsave_status:ok"));
    cluster.write(50..60);
    (0..NODES).for_each(|n| cluster.kill(n));
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    cluster.has(0..60);
}

#[test]
fn with_memory_nothing_is_on_the_disk_and_a_node_comes_back_anew() {
    let mut cluster = Cluster::start("memory", &["--durability", "memory"]);
    cluster.write(0..50);
    cluster.kill(1);
    cluster.run(1);
    cluster.serves();
    cluster.has(0..50);
    let refused = ask(cluster.ports[0], &["BGSAVE"]).unwrap();
    assert!(refused.starts_with("-ERR Nothing to save: durability is memory"), "{refused}");
    assert!((0..NODES).all(|n| cluster.kept(n, ".wal") + cluster.kept(n, ".snap") == 0));
    assert!(cluster.log(1).contains("durability memory") && cluster.log(1).contains("is let into cluster"));
}

#[test]
fn a_node_whose_log_is_damaged_or_gone_is_brought_up_by_the_others() {
    let mut cluster = Cluster::start("damage", &[]);
    cluster.write(0..50);
    for damage in [true, false] {
        cluster.kill(2);
        let folder = cluster.dir.join("2/wal");
        for file in std::fs::read_dir(&folder).unwrap().map(|file| file.unwrap().path()) {
            let mut bytes = std::fs::read(&file).unwrap();
            // The files of the reserve are empty.
            if let Some(byte) = bytes.get_mut(60) {
                *byte ^= 1;
            }
            if damage { std::fs::write(&file, bytes).unwrap() } else { std::fs::remove_file(&file).unwrap() }
        }
        cluster.run(2);
        cluster.serves();
    }
    assert!(cluster.log(2).contains("begins a new life, empty"), "{}", cluster.log(2));
    // What it was brought up with is all it can show.
    let leads_again = || cluster.log(2).matches("shard-3: this node leads now").count() >= 2;
    cluster.eventually("leadership comes home", leads_again);
    cluster.has(0..50);
}

/// The log of a node that is not running.
fn log(cluster: &Cluster, n: usize) -> (Wal, Flusher, BTreeMap<Key, Found>) {
    let disk = Arc::new(
        Directory::open(&cluster.dir.join(n.to_string()).join("wal"), &std::env::temp_dir()).unwrap(),
    );
    let (sync, boot, sizes) = (Sync::Background, Boot::present(), Sizes::default());
    let (wal, flusher, past) = open(WalOptions { disk, sync, boot, draw: 1, sizes }).unwrap();
    let members = past.members.into_iter().filter(|(key, _)| *key != NODE && key.0 != GroupId::META);
    (wal, flusher, members.collect())
}

/// A key for this index that lies in the slots of one of three shards.
fn name_in(shard: GroupId, index: u64) -> String {
    let is_there = |name: &String| slot_of(name.as_bytes()) as usize * NODES / SLOTS + 1 == shard.0 as usize;
    (0..).map(|n| format!("key:{n}:{index:09}")).find(is_there).unwrap()
}

/// As if a node had written an entry of one SET, the same one as the others, and had heard that it is committed.
fn append_set(wal: &Wal, key: Key, (term, index): (u64, u64)) {
    let name = name_in(key.0, index);
    let request = format!("*3\r\n$3\r\nSET\r\n${}\r\n{name}\r\n$5\r\nvalue\r\n", name.len());
    let mut written = Vec::new();
    begin(NEWEST, LogTime(1), index, &mut written);
    put_request(request.as_bytes(), &mut written);
    let record = Record { body: [&[1], &written], ..Record::new(Kind::Append, key, term, index) };
    wal.append([record, Record::new(Kind::Committed, key, term, index)], Box::new(drop));
}

/// It measures time, so `scripts/test --all` runs it alone.
/// With a million entries, and the times that are meant for them, after `cargo build --release`:
/// `RESTART_FIGURES=1 SLOTCAST_BINARY=target/release/slotcast cargo test --profile ci --test cluster long_logs -- --nocapture`
#[test]
fn long_logs_are_read_back_within_seconds_and_the_next_fault_is_as_short_as_any() {
    let (entries, all_back, one_gone) = match std::env::var_os("RESTART_FIGURES") {
        Some(_) => (1_000_000, Duration::from_secs(3), Duration::from_secs(2)),
        None => (30_000, Duration::from_secs(9), Duration::from_secs(4)),
    };
    let mut cluster = Cluster::start("long_logs", &[]);
    (0..NODES).for_each(|n| cluster.stop(n));
    let mut ends: BTreeMap<GroupId, (u64, u64)> = BTreeMap::new();
    for n in 0..NODES {
        for (key, found) in log(&cluster, n).2 {
            let end = found.entries.runs().last().map(|run| (run.term, run.end() - 1)).unwrap();
            ends.entry(key.0).and_modify(|least| *least = end.min(*least)).or_insert(end);
        }
    }
    for n in 0..NODES {
        let (wal, flusher, members) = log(&cluster, n);
        for nth in 1..=entries / 3 {
            if nth == entries / 3 - 1000 {
                flusher.turn(); // All but the last second is on the disk when a process dies.
            }
            for key in members.keys() {
                let (term, end) = ends[&key.0];
                append_set(&wal, *key, (term, end + nth));
            }
        }
        flusher.turn(); // No record tells of this sync, so the node takes that second for unsynced.
    }
    let writes = |cluster: &Cluster| {
        ends.keys().for_each(|shard| assert_eq!(cluster.ask(&["SET", &name_in(*shard, 0), "1"]), "+OK"));
    };
    let begun = Instant::now();
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    writes(&cluster);
    let back = begun.elapsed();
    let begun = Instant::now();
    cluster.kill(1);
    writes(&cluster);
    let fault = begun.elapsed();
    println!(
        "{entries} entries: all serve after {back:.2?}; a node killed then: all is served after {fault:.2?}"
    );
    for (shard, (_, end)) in ends {
        for nth in [1, entries / 6, entries / 3] {
            assert_eq!(cluster.ask(&["GET", &name_in(shard, end + nth)]), "value");
        }
    }
    assert!(back < all_back && fault < one_gone, "{back:?}, {fault:?}");
}
