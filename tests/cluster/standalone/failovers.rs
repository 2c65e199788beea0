//! On a node that lives, a leader's death is a pause, and a write counts once.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::{Plain, leader, start};
use crate::nodes::{Cluster, is_arranged};

const AT_ONCE: usize = 10;
/// Each adds one, and says the sum. The second reads what it has written.
const WAYS: [&str; 3] = ["INCR n", "INCR n; EXISTS n", "EVAL return~redis.call('incr',KEYS[1]) 1 n"];

/// Has the followers' clients count by `each` through every one of so many kills of the leader.
fn count_through(cluster: &mut Cluster, failovers: usize, each: usize) {
    let mut seen = Vec::new();
    for _ in 0..failovers {
        cluster.eventually("all replicas have the log", || is_arranged(cluster.ports[0]));
        let (dies, left, is_dead) =
            (leader(cluster, "n"), AtomicUsize::new(each / AT_ONCE), AtomicBool::new(false));
        let clients = (0..2 * WAYS.len()).map(|nth| (Plain::at(cluster, dies + 1 + nth % 2), WAYS[nth / 2]));
        let count = |(mut client, way): (Plain, &str)| {
            let mut sums = Vec::new();
            // The last quarter waits for the kill, so that it never comes too late.
            while let Ok(before) = left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)) {
                while before < each / AT_ONCE / 4 && !is_dead.load(Relaxed) {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
                let replies = client.ask(&[way; AT_ONCE].join(";"));
                let replies = replies.split("; ").step_by(way.split(';').count());
                sums.extend(
                    replies.map(|sum| sum.parse::<usize>().unwrap_or_else(|_| panic!("{way}: {sum}"))),
                );
            }
            sums
        };
        let clients = Vec::from_iter(clients);
        std::thread::scope(|scope| {
            let counting = Vec::from_iter(clients.into_iter().map(|client| scope.spawn(|| count(client))));
            cluster.eventually("they count", || left.load(Relaxed) < each / AT_ONCE * 9 / 10);
            cluster.kill(dies);
            is_dead.store(true, Relaxed);
            seen.extend(counting.into_iter().flat_map(|sums| sums.join().unwrap()));
        });
        cluster.run(dies);
    }
    seen.sort_unstable();
    assert!(seen.iter().copied().eq(1..=failovers * each), "a sum is missing, or was told twice");
    assert_eq!(cluster.ask(&["GET", "n"]), (failovers * each).to_string());
}

#[test]
fn increments_through_followers_count_once() {
    count_through(&mut start("once", &["--cluster-shards", "1"]), 2, 5_000);
}

#[test]
#[ignore = "takes a minute; scripts/test --long runs it"]
fn a_hundred_thousand_increments_count_once_through_twenty_failovers() {
    count_through(&mut start("twenty", &["--cluster-shards", "1"]), 20, 5_000);
}

#[test]
fn increments_through_a_node_without_a_replica_count_once() {
    let mut cluster = start("once-relayed", &["--cluster-shards", "1"]);
    let relays = cluster.add();
    cluster.eventually("it has joined", || is_arranged(cluster.ports[relays]));
    let (dies, is_over) = (leader(&cluster, "n"), AtomicBool::new(false));
    let (clients, counted) = (WAYS.map(|way| (Plain::at(&cluster, relays), way)), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for (mut client, way) in clients {
            let (is_over, counted) = (&is_over, &counted);
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    let replies = client.ask(&[way; AT_ONCE].join(";"));
                    assert!(!replies.contains('-'), "{replies}");
                    counted.fetch_add(AT_ONCE, Relaxed);
                }
            });
        }
        cluster.eventually("they count", || counted.load(Relaxed) > 300);
        cluster.kill(dies);
        let before = counted.load(Relaxed);
        let goes_on = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            cluster.eventually("they go on", || counted.load(Relaxed) > before + 300)
        }));
        is_over.store(true, Relaxed);
        goes_on.unwrap();
    });
    assert_eq!(cluster.ask(&["GET", "n"]), counted.load(Relaxed).to_string());
    assert_eq!(
        crate::nodes::ask(cluster.ports[relays], &["DEBUG", "DIGEST"]).unwrap(),
        format!("+{:040}", 0),
        "it holds nothing"
    );
}
