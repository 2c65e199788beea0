//! Nodes on volumes that are small, or that other files fill.

use std::time::{Duration, Instant};

use crate::disks::SmallDisk;
use crate::nodes::{Cluster, NODES, ask};
use crate::standalone::{OFFSET, planned};

const REFUSAL: &str = "-OOM command not allowed when the disk is nearly full";
/// Bytes of a value; ten make a megabyte.
const VALUE: usize = 100_000;

/// Three nodes with standalone ports, each on a volume of its own.
struct Volumes {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
}

impl Volumes {
    fn start(megabytes: [usize; NODES], flags: &str) -> Volumes {
        let mut cluster = planned(NODES, "volumes", &Vec::from_iter(flags.split(' ')));
        let mut disks = Vec::new();
        for (n, megabytes) in megabytes.into_iter().enumerate() {
            let dir = cluster.dir.join(n.to_string());
            std::fs::create_dir_all(&dir).unwrap();
            disks.push(SmallDisk::new(&dir, megabytes));
            cluster.through.insert(n, disks[n].enter());
        }
        let cluster = cluster.serving();
        cluster.is_led_at_home();
        cluster.write(0..10);
        Volumes { cluster, disks }
    }

    fn kill(&mut self) {
        for n in 0..NODES {
            self.cluster.kill(n);
        }
    }

    /// At the standalone port of a node.
    fn ask(&self, n: usize, words: &[&str]) -> String {
        ask(self.cluster.ports[n % NODES] + OFFSET, words).unwrap_or_else(|error| error.to_string())
    }

    /// Adds keys through these nodes in turn; the first reply that is no success.
    fn add(&self, megabytes: usize, nodes: &[usize]) -> Option<String> {
        let value = "x".repeat(VALUE);
        let set = |n: usize| self.ask(nodes[n % nodes.len()], &["SET", &format!("large:{n}"), &value]);
        (0..megabytes * 10).map(set).find(|reply| reply != "+OK")
    }

    fn health_says(&self, words: &str) {
        let health = || slotcast_testkit::client::connect(self.cluster.ports[0]).ask("CLUSTER HEALTH");
        self.cluster.eventually(words, || health().contains(words));
    }

    /// Reads the small keys from this one on, and removes it.
    fn reads_and_removes(&self, key: usize) {
        self.cluster.has(key..10);
        self.cluster.ask(&["DEL", &format!("key:{key}")]);
        assert_eq!(self.cluster.ask(&["EXISTS", &format!("key:{key}")]), ":0");
    }

    fn recovers_by_flushall(&self) {
        self.cluster.eventually("FLUSHALL is answered", || self.ask(0, &["FLUSHALL"]) == "+OK");
        self.cluster.write(0..10);
        self.cluster.has_equal_copies();
    }
}

fn turns_over(megabytes: usize, flags: &str) -> Volumes {
    let flags = format!("{flags} --maxmemory {}mb --maxmemory-policy allkeys-lru", megabytes * 3 / 10);
    let volumes = Volumes::start([megabytes; NODES], &flags);
    assert_eq!(volumes.add(2 * megabytes, &[0, 1, 2]), None);
    volumes
}

fn outgrows(megabytes: [usize; NODES], flags: &str) {
    let mut volumes = Volumes::start(megabytes, flags);
    if megabytes[0] == megabytes[1] {
        let beyond_the_volume = (megabytes[0] << 20).to_string();
        for n in 0..NODES {
            let reply = volumes.ask(n, &["SETRANGE", "sparse", &beyond_the_volume, "x"]);
            assert!(reply.starts_with(REFUSAL), "{reply}");
            let mut client = slotcast_testkit::client::connect(volumes.cluster.ports[n] + OFFSET);
            assert_eq!(client.ask("MULTI"), "OK");
            assert_eq!(client.ask(&format!("SETRANGE sparse {beyond_the_volume} x")), "QUEUED");
            let reply = client.ask("EXEC");
            assert!(
                reply.contains(&format!("EXECABORT Transaction discarded because of: {}", &REFUSAL[1..])),
                "{reply}"
            );
        }
    }
    let refusal = volumes.add(megabytes[1], &[0, 1, 2]).unwrap();
    assert!(refusal.starts_with(REFUSAL), "{refusal}");
    volumes.cluster.says(1, "refuses writes that add data");
    volumes.health_says("refuses writes that add data");
    let script = |text| volumes.ask(1, &["EVAL", text, "1", "key:0"]);
    volumes
        .cluster
        .eventually("scripts are refused", || script("redis.call('SETNX', KEYS[1], 1)").contains("OOM"));
    assert_eq!(script("return redis.call('DEL', KEYS[1])"), ":1");
    volumes.reads_and_removes(1);
    volumes.kill();
    volumes.cluster.run_all();
    volumes.reads_and_removes(2);
    volumes.recovers_by_flushall();
}

#[test]
fn a_cache_turns_over_on_small_volumes_and_warns_of_them() {
    let volumes = turns_over(7, "--cluster-shards 3");
    volumes.cluster.says(0, "too small for a maxmemory of 2 MB");
    assert_eq!(volumes.ask(0, &["CONFIG", "SET", "maxmemory", "9mb"]), "+OK");
    volumes.cluster.says(0, "too small for a maxmemory of 9 MB");
    volumes.health_says("too small for a maxmemory of 9 MB");
}

#[test]
fn keys_that_outgrow_the_volumes_are_refused_and_can_be_removed() {
    outgrows([6; NODES], "--cluster-shards 1");
}

#[test]
fn a_leader_with_room_refuses_what_no_majority_has_room_for() {
    outgrows([200, 6, 6], "--cluster-shards 1");
}

#[test]
fn one_small_volume_stops_no_write() {
    let volumes = Volumes::start([5, 200, 200], "--cluster-shards 1");
    let value = "x".repeat(VALUE);
    for n in 0..70 {
        let begun = Instant::now();
        assert_eq!(volumes.ask(0, &["SET", &format!("large:{n}"), &value]), "+OK");
        assert!(begun.elapsed() < Duration::from_secs(2), "write {n}");
    }
}

#[test]
fn on_volumes_that_other_files_fill_nodes_read_remove_and_start() {
    let mut volumes = Volumes::start([40; NODES], "--cluster-shards 3");
    assert_eq!(volumes.add(1, &[0]), None);
    volumes.disks.iter().for_each(SmallDisk::fill);
    volumes
        .cluster
        .eventually("growth is refused", || volumes.ask(0, &["SET", "a", "1"]).starts_with(REFUSAL));
    // More than the room that a log has taken in advance. Only once: the other files below take what a compaction has left of the reserve.
    assert_eq!(volumes.cluster.ask(&["DEL", &"x".repeat(3 * VALUE)]), ":0");
    volumes.cluster.has_equal_copies();
    for round in 0..2 {
        volumes.reads_and_removes(round);
        volumes.kill();
        volumes.disks.iter().for_each(SmallDisk::fill);
        volumes.cluster.run_all();
    }
    volumes.reads_and_removes(2);
    volumes.disks.iter().for_each(SmallDisk::make_room);
    volumes.cluster.write(0..10);
}

#[test]
fn nodes_start_on_full_volumes_without_a_reserve() {
    let mut volumes = Volumes::start([20; NODES], "--cluster-shards 1");
    assert_eq!(volumes.add(4, &[0]), None);
    volumes.cluster.has_equal_copies();
    volumes.kill();
    for disk in &volumes.disks {
        disk.remove_reserve();
        disk.fill();
    }
    volumes.cluster.run_all();
    volumes.reads_and_removes(0);
    volumes.recovers_by_flushall();
}

#[test]
#[ignore = "minutes: scripts/test --long"]
fn volumes_of_all_sizes_keep_their_budget() {
    for megabytes in [10, 60, 170] {
        for shards in [1, 3] {
            for durability in ["quorum", "quorum-fsync"] {
                let flags =
                    format!("--cluster-shards {shards} --durability {durability} --proto-max-bulk-len 512mb");
                eprintln!("{megabytes} MB, {flags}");
                turns_over(megabytes, &flags);
                outgrows([megabytes; NODES], &flags);
            }
        }
    }
}
