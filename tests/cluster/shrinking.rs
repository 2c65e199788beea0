//! A node's files follow keys that shrink, so that its next start needs no memory for the former ones.

use crate::full_cache_client::MB;
use crate::nodes::{Cluster, ask};
use crate::repair_memory::peak_rss;

/// Bytes that the keys take for a while.
const PEAK: usize = 128 * MB;

/// Bytes of a node's log and snapshots.
fn stored(cluster: &Cluster, node: usize) -> usize {
    let files = |folder| std::fs::read_dir(cluster.dir.join(node.to_string()).join(folder)).unwrap();
    let all = files("wal").chain(files("snapshots"));
    all.filter_map(|file| Some(file.ok()?.metadata().ok()?.len() as usize)).sum()
}

#[test]
fn snapshots_and_the_log_leave_the_disks_of_leaders_and_followers() {
    let mut cluster = Cluster::start("shrinking-disks", &["--cluster-shards", "1"]);
    let value = "v".repeat(MB);
    for key in 0..24 {
        assert_eq!(cluster.ask(&["SET", &format!("{{large}}:{key}"), &value]), "+OK");
    }
    cluster.has_equal_copies();
    assert_eq!(ask(cluster.ports[0], &["BGSAVE"]).unwrap(), "+Background saving started");
    cluster.eventually("the keys are in a snapshot too", || stored(&cluster, 0) > 48 * MB);
    // All at once: after a pause in between, the rest could be too little for a second snapshot.
    let script = "for n = 0, 23 do redis.call('pexpire', KEYS[1] .. ':' .. n, 1) end return 1";
    assert_eq!(cluster.ask(&["EVAL", script, "1", "{large}"]), ":1");
    cluster.write(0..10);
    cluster.eventually("the files are small", || (0..3).all(|node| stored(&cluster, node) < 4 * MB));
    for node in 0..3 {
        assert_eq!(cluster.log(node).matches("the keys have shrunk").count(), 1);
        cluster.kill(node);
    }
    (0..3).for_each(|node| cluster.run(node));
    cluster.has(0..10);
}

#[test]
fn a_brief_peak_is_replayed_neither_after_a_stop_nor_twice_after_a_crash() {
    let mut cluster = Cluster::of(1, "shrinking-peak", &["--cluster-shards", "1", "--cluster-copies", "1"]);
    let allowed = peak_rss(&cluster, 0) + PEAK / 2;
    let peak = |cluster: &Cluster| {
        // One entry makes the peak and ends it.
        let script = "redis.call('setrange', KEYS[1], 1048575, 'x') \
                      for n = 1, ARGV[1] do redis.call('copy', KEYS[1], KEYS[1] .. n) end \
                      for n = 1, ARGV[1] do redis.call('del', KEYS[1] .. n) end \
                      return redis.call('del', KEYS[1])";
        assert_eq!(cluster.ask(&["EVAL", script, "1", "{a}", &(PEAK / MB).to_string()]), ":1");
        cluster.write(0..10);
    };
    let starts_small = |cluster: &mut Cluster| {
        cluster.run(0);
        cluster.has(0..10);
        assert!(peak_rss(cluster, 0) < allowed, "{} MB", peak_rss(cluster, 0) / MB);
    };
    peak(&cluster);
    cluster.stop(0);
    starts_small(&mut cluster);

    let snapshots = |cluster: &Cluster| cluster.log(0).matches("shard-1: a snapshot up to").count();
    let before = snapshots(&cluster);
    peak(&cluster);
    cluster.kill(0);
    cluster.run(0);
    cluster.eventually("a snapshot is written", || snapshots(&cluster) > before);
    cluster.kill(0);
    starts_small(&mut cluster);
}
