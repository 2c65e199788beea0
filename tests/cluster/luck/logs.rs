//! The log while other nodes cannot do their part: their disks are full, or they are down.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use super::relay::{RELAYED, Relay};
use super::{ONE_SHARD, dir, files, said, settles, until};
use crate::disks::remove_reserve;
use crate::nodes::{Cluster, Connection, NODES};

/// Followers that hear no leader for so long have asked for votes.
const ELECTION: Duration = Duration::from_millis(600);

/// Gives a node's log a small disk, in memory and in a namespace of its own, which ends with the node.
fn give_small_disk(cluster: &mut Cluster, n: usize, megabytes: usize) {
    let wal = dir(cluster, n).join("wal");
    let script = format!(r#"mkdir "$0" && mount -t tmpfs -o size={megabytes}m none "$0" && exec "$@""#);
    let line =
        ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", &script, wal.to_str().unwrap()];
    cluster.through.insert(n, line.map(str::to_owned).to_vec());
}

/// Where that disk is seen from outside.
fn small_disk(cluster: &Cluster, n: usize) -> PathBuf {
    format!("/proc/{}/root{}/wal", cluster.pid(n), dir(cluster, n).display()).into()
}

fn fill_disk(cluster: &Cluster, n: usize) {
    let mut filler = std::fs::File::create(small_disk(cluster, n).join("filler")).unwrap();
    while filler.write_all(&[0; 4096]).is_ok() {}
    remove_reserve(&small_disk(cluster, n));
    while filler.write_all(&[0; 4096]).is_ok() {}
}

#[test]
fn followers_that_vote_acknowledge_nothing_that_their_full_disks_have_not_taken() {
    // The election has to be over before the leader gives up waiting for their answers.
    let flags = [&ONE_SHARD[..], &RELAYED, &["--cluster-election-timeout", "100"]].concat();
    let mut cluster = Cluster::planned(NODES, "full-and-voting", &flags);
    let relays: Vec<_> = (0..NODES).map(|n| Relay::before(&mut cluster, n, Duration::ZERO)).collect();
    (1..NODES).for_each(|n| give_small_disk(&mut cluster, n, 20));
    cluster.run_all();
    settles(&cluster);
    until(|| said(cluster.ports[0], "SET key old"), |reply| reply == "+OK");
    (1..NODES).for_each(|n| fill_disk(&cluster, n));
    let mut client = Connection::open(cluster.ports[0]);
    // More than the room that a log has taken in advance.
    let value = "x".repeat(630_000);
    client.send(&format!("*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n${}\r\n{value}\r\n", value.len()));
    std::thread::sleep(Duration::from_millis(50));
    // The leader is to get their answers, on the connections that it has opened, and not their requests for its vote.
    relays[0].cut();
    cluster.freeze_unfenced(0);
    std::thread::sleep(ELECTION);
    (1..NODES).for_each(|n| cluster.kill(n));
    cluster.signal(0, "CONT");
    assert_ne!(client.line(), "+OK");
}

#[test]
fn the_log_stays_bounded_while_a_node_is_down() {
    /// Megabytes of keys: their snapshot takes longer than a leader pauses between two calls to a dead follower.
    const COLD: usize = 16;
    /// Megabytes of writes after which a snapshot is due.
    const ROUND: usize = 70;
    let mut cluster = Cluster::planned(NODES, "log-bounded", &ONE_SHARD);
    // A quarter of what is free may be kept for a follower: on a small disk the dead one soon needs a snapshot.
    (0..NODES).for_each(|n| give_small_disk(&mut cluster, n, 256));
    cluster.run_all();
    settles(&cluster);
    cluster.kill(2);
    let value = "x".repeat(1 << 20);
    let write = |key: &str| assert_eq!(cluster.ask(&["SET", key, &value]), "+OK");
    (0..COLD).for_each(|n| write(&format!("cold:{n}")));
    for _ in 0..2 {
        let logs = || [0, 1].map(|n| files(small_disk(&cluster, n)));
        let before = logs();
        (0..ROUND).for_each(|_| write("hot"));
        // The oldest file goes in each round.
        until(logs, |now| now.iter().zip(&before).all(|(now, before)| !now.contains(&before[0])));
    }
}
