//! Directories that are lost, damaged, another cluster's, or put back from an earlier time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use slotcast_testkit::node::succeeds;

use super::{ONE_SHARD, dir, files, health_says, leads, lose, said, settles, until};
use crate::nodes::{Cluster, LIMIT, ask};

const KEYS: usize = 40;
/// The key in whose entry a bit is flipped.
const DAMAGED: usize = 25;

/// Flips a bit in the log of a node that is not running. Returns what the file holds then.
fn flip_a_bit(cluster: &Cluster, n: usize) -> Vec<u8> {
    let value = format!("value {DAMAGED}").into_bytes();
    let flip = |file: PathBuf| {
        let mut bytes = std::fs::read(&file).unwrap();
        let at = bytes.windows(value.len()).position(|window| window == value)?;
        bytes[at] ^= 1;
        std::fs::write(&file, &bytes).unwrap();
        Some(bytes)
    };
    files(dir(cluster, n).join("wal")).into_iter().find_map(flip).expect("the value is in the log")
}

/// The folder into which a node has set files aside.
#[track_caller]
fn aside(cluster: &Cluster, n: usize) -> PathBuf {
    let [folder] = &files(dir(cluster, n).join("set-aside"))[..] else { panic!("nothing is set aside") };
    folder.clone()
}

/// A cluster that has grown from its only seed to three nodes.
fn grown(name: &str) -> Cluster {
    let mut cluster = Cluster::of(1, name, &ONE_SHARD);
    cluster.seeds = 1;
    cluster.write(0..KEYS);
    cluster.add();
    cluster.add();
    settles(&cluster);
    cluster
}

#[track_caller]
fn seed_rejoins(cluster: &mut Cluster) {
    cluster.run(0);
    let info = || ask(cluster.ports[0], &["CLUSTER", "INFO"]).unwrap_or_default();
    let info = until(info, |info| info.contains("cluster_state:ok"));
    assert!(info.contains("cluster_known_nodes:3"), "it has formed a cluster of its own: {info}");
    cluster.has(0..KEYS);
    cluster.has_equal_copies();
}

#[test]
fn the_only_seed_rejoins_after_losing_its_dir() {
    let mut cluster = grown("seed-lost");
    lose(&mut cluster, 0);
    seed_rejoins(&mut cluster);
}

#[test]
fn the_only_seed_rejoins_after_a_bit_of_its_log_has_flipped() {
    let mut cluster = grown("seed-damaged");
    cluster.stop(0);
    flip_a_bit(&cluster, 0);
    seed_rejoins(&mut cluster);
    health_says(cluster.ports[1], "has set files aside");
}

#[test]
fn a_cluster_of_one_keeps_a_damaged_log_and_the_other_keys_can_be_salvaged() {
    let mut cluster = Cluster::of(1, "salvage", &[]);
    cluster.write(0..KEYS);
    cluster.stop(0);
    let damaged = flip_a_bit(&cluster, 0);
    // The second start finds no log at all, and must not take that for a beginning.
    for starts in 1..=2 {
        cluster.run(0);
        let count = |words| cluster.log(0).matches(words).count();
        until(|| (count("only joins one"), count("forming cluster")), |seen| seen.0 >= starts || seen.1 > 1);
        let refused = said(cluster.ports[0], "SET key value");
        assert!(refused.starts_with("-CLUSTERDOWN") && count("forming cluster") == 1, "{refused}");
        cluster.kill(0);
    }
    let folder = aside(&cluster, 0);
    assert!(files(folder.join("wal")).iter().any(|file| std::fs::read(file).unwrap() == damaged));
    let report = succeeds(&["--salvage", folder.to_str().unwrap()]);
    assert!(report.contains("damaged places in the log: 1"), "{report}");

    let moved = cluster.dir.join("moved");
    std::fs::rename(folder, &moved).unwrap();
    cluster.run(0);
    cluster.serves();
    let (file, to) = (moved.join("salvaged.rdb"), format!("127.0.0.1:{}", cluster.ports[0]));
    succeeds(&["--load", file.to_str().unwrap(), "--to", &to, "--replace"]);
    cluster.has(0..DAMAGED);
    cluster.has(DAMAGED + 1..KEYS);
    assert_eq!(cluster.ask(&["EXISTS", &format!("key:{DAMAGED}")]), ":0");
}

#[test]
fn snapshots_of_another_cluster_swallow_no_new_ones() {
    let mut cluster = Cluster::of(1, "foreign-snapshots", &[]);
    cluster.write(0..KEYS);
    cluster.stop(0);
    // Member ids are drawn, and none is higher. The first name has the form from before names had their cluster's id.
    let member = i64::MAX;
    let names = [format!("1-{member}-7.snap"), format!("1-{member}-8-00000000000000ab.snap")];
    let snapshots = dir(&cluster, 0).join("snapshots");
    names.iter().for_each(|name| std::fs::write(snapshots.join(name), "another cluster's").unwrap());
    cluster.run(0);
    cluster.serves();
    assert_eq!(cluster.ask(&["SAVE"]), "+OK");
    let holds_keys = |file: &PathBuf| std::fs::read(file).unwrap().windows(6).any(|bytes| bytes == b"value ");
    assert!(files(snapshots).iter().any(holds_keys), "SAVE has left no file");
    assert_eq!(files(aside(&cluster, 0).join("snapshots")).len(), names.len());
    cluster.stop(0);
    cluster.run(0);
    cluster.has(0..KEYS);
}

fn witness(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("wal/witness")).unwrap_or_default()
}

/// Whether node 1 has noted on its disk a start of node 2 that the copy knows nothing of.
fn is_witnessed(cluster: &Cluster, copy: &Path) -> bool {
    let (own, earlier, other) = (witness(&dir(cluster, 2)), witness(copy), witness(&dir(cluster, 1)));
    let starts = own.split("\"seen\"").next().unwrap_or_default().split(',');
    let mut draws = starts.filter(|field| field.starts_with("\"draw\""));
    draws.any(|draw| other.contains(draw) && !earlier.contains(draw))
}

/// Stopped nodes, of which 0 and 2 have acknowledged `KEYS` keys while 1 was away. The dir of 2 is from before that.
fn put_back(name: &str) -> Cluster {
    let mut cluster = Cluster::start(name, &ONE_SHARD);
    settles(&cluster);
    cluster.stop(2);
    let copy = cluster.dir.join("copy");
    assert!(Command::new("cp").arg("-a").arg(dir(&cluster, 2)).arg(&copy).status().unwrap().success());
    cluster.run(2);
    settles(&cluster);
    // If it never is, the tests show what comes of that.
    let begun = Instant::now();
    while !is_witnessed(&cluster, &copy) && begun.elapsed() < LIMIT {
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.stop(1);
    cluster.write(0..KEYS);
    cluster.kill(0);
    cluster.kill(2);
    std::fs::remove_dir_all(dir(&cluster, 2)).unwrap();
    std::fs::rename(copy, dir(&cluster, 2)).unwrap();
    cluster
}

#[test]
fn a_dir_that_was_put_back_helps_elect_no_leader_that_lacks_writes() {
    let mut cluster = put_back("put-back");
    cluster.run(1);
    cluster.run(2);
    let is_decided =
        |health: &String| health.contains("may have lost writes") || health.contains("are served");
    let health = until(|| said(cluster.ports[2], "CLUSTER HEALTH"), is_decided);
    assert!(health.starts_with("down"), "{health}");
    cluster.run(0);
    cluster.serves();
    cluster.has(0..KEYS);
    cluster.has_equal_copies();
}

#[test]
fn copies_agree_in_the_end_where_nobody_could_know_that_a_dir_was_put_back() {
    let mut cluster = put_back("put-back-unseen");
    (0..3).for_each(|n| drop(std::fs::remove_file(dir(&cluster, n).join("wal/witness"))));
    cluster.run(1);
    cluster.run(2);
    cluster.write(KEYS..3 * KEYS);
    cluster.run(0);
    cluster.serves();
    cluster.has_equal_copies();
    cluster.says(0, "the others have gone on without writes");
    leads(cluster.ports[0], "key:0");
    cluster.has(KEYS..3 * KEYS);
}
