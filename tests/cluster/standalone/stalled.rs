//! Standing requests at a node whose replica stops: they follow their keys, or their connections are closed.

use std::process::Command;

use super::relaying::until_blocked;
use super::{Plain, leader, start};
use crate::nodes::{Cluster, is_arranged};

/// A cluster, and a follower that was started through these words.
fn with_a_follower(name: &str, through: &[&str]) -> (Cluster, usize) {
    let mut cluster = start(name, &["--cluster-shards", "1", "--notify-keyspace-events", "KEA"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let follower = (leader(&cluster, "jobs") + 1) % cluster.ports.len();
    cluster.through.insert(follower, through.iter().map(|word| (*word).to_owned()).collect());
    cluster.kill(follower);
    cluster.run(follower);
    cluster.eventually("it is back", || is_arranged(cluster.ports[follower]));
    (cluster, follower)
}

/// Two clients that are blocked, a subscriber that only a replica of their node can feed, and a cache.
fn standing(cluster: &Cluster, node: usize) -> [Plain; 4] {
    let [mut worker, mut reader, mut subscriber, mut tracker] =
        [node; 4].map(|node| Plain::at(cluster, node));
    worker.send("BRPOP jobs 0");
    reader.send("XREAD BLOCK 0 STREAMS stream $");
    subscriber.says("PSUBSCRIBE __keyspace@0__:jobs*", "[psubscribe __keyspace@0__:jobs* 1]");
    tracker.ask("HELLO 3");
    tracker.says("CLIENT TRACKING ON BCAST PREFIX jobs", "OK");
    until_blocked(cluster, node, 2);
    // A replica that has just come back is passed over, and then the leader says what `$` is. It hears of a node's waiters in order.
    Plain::at(cluster, node).says("BLPOP nothing 0.001", "(nil)");
    [worker, reader, subscriber, tracker]
}

fn until_closed(mut client: Plain) {
    assert!((0..100).any(|_| client.0.next().is_none()));
}

#[test]
fn a_replica_that_halts_keeps_no_request_waiting() {
    let (cluster, halts) = with_a_follower("halts", &["env", "SLOTCAST_PANIC_ON=poison"]);
    let [mut worker, mut reader, subscriber, mut tracker] = standing(&cluster, halts);
    let mut log_reader = Plain::at(&cluster, halts);
    log_reader.send("XREAD BLOCK 0 PREFIX jobs STREAMS __inval__:{a} $");
    until_blocked(&cluster, halts, 3);
    // All but the first of them come after the halt, and before anybody has noticed it.
    Plain::at(&cluster, halts + 1).says("SET k poison; XADD stream 1-1 f v; LPUSH jobs job", "OK; 1-1; 1");
    assert_eq!([worker.next(), reader.next()], ["[jobs job]", "[[stream [[1-1 [f v]]]]]"]);
    // It ends without news, unless a mirror has taken the replica's place.
    let news = log_reader.0.next().map(|reply| super::shown(&reply));
    assert!(news.as_ref().is_none_or(|news| news == "(nil)" || news.contains("key jobs")), "{news:?}");
    until_closed(subscriber);
    // It may have been told to drop everything, before the mirror took over.
    while tracker.next() != "[invalidate [jobs]]" {
        Plain::at(&cluster, halts + 1).ask("LPUSH jobs job");
    }
}

#[test]
fn a_replica_whose_disk_fails_keeps_no_request_waiting() {
    let (cluster, fails) = with_a_follower("disk-fails", &["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"]);
    cluster.ask(&["SET", "pad", &"x".repeat(200_000)]);
    let [mut worker, mut reader, subscriber, tracker] = standing(&cluster, fails);
    let limit = ["--fsize=100000:", "--pid", &cluster.pid(fails).to_string()].map(str::to_owned);
    assert!(Command::new("prlimit").args(limit).status().unwrap().success());
    cluster.ask(&["SET", "pad", &"y".repeat(200_000)]);
    cluster.says(fails, "the disk below dir has failed");
    Plain::at(&cluster, fails + 1).says("XADD stream 1-1 f v; LPUSH jobs job", "1-1; 1");
    let has_job = matches!(worker.0.next(), Some(slotcast_wire::frame::Frame::Array(_)));
    cluster.eventually("the job is delivered or kept", || {
        cluster.ask(&["LLEN", "jobs"]) == if has_job { ":0" } else { ":1" }
    });
    assert!(
        reader.0.next().is_none_or(
            |reply| reply.to_string().contains("1-1") || reply.to_string().contains("CLUSTERDOWN")
        )
    );
    [subscriber, tracker].into_iter().for_each(until_closed);
}
