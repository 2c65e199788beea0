//! CLUSTER MIGRATESLOTS: slots go to another node while clients write, and whatever dies.

use std::process::Command;
use std::time::Duration;

use slotcast_testkit::poll;

use crate::nodes::{Cluster, LIMIT, ask};
use crate::writer::{MOVED, Writer, Written, keys};

/// Large keys, so that it takes a while.
const LARGE: usize = 400;

pub fn id(port: u16) -> String {
    ask(port, &["CLUSTER", "MYID"]).unwrap()
}

/// Waits until a node has all the slots.
pub fn has_slots(cluster: &Cluster, n: usize) {
    let port = cluster.ports[n];
    // It may have others behind them.
    let is_there = |line: &str| line.contains(&format!(":{port}@")) && line.contains(" 0-");
    let view = |port: &u16| ask(*port, &["CLUSTER", "NODES"]).unwrap_or_default();
    let views = || Vec::from_iter(cluster.ports.iter().map(view));
    poll::value(LIMIT, views, |views| views.iter().all(|nodes| nodes.lines().any(is_there)));
}

/// Asks for the slots to go from a node to another.
pub fn migrate(cluster: &Cluster, from: usize, to: usize) {
    let (to, last) = (id(cluster.ports[to]), (MOVED - 1).to_string());
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", &last, "NODE", &to];
    poll::value(LIMIT, || ask(cluster.ports[from], &words).unwrap(), |reply| reply == "+OK");
}

#[test]
fn slots_move_while_clients_write_and_whoever_leads_them_is_killed() {
    let mut cluster = Cluster::start("migrations", &[]);
    let large: Vec<String> = keys("large", LARGE, MOVED);
    let value = "x".repeat(50_000);
    large.iter().for_each(|key| assert_eq!(cluster.ask(&["SET", key, &value]), "+OK"));
    for (from, to, killed) in [(0, 1, None), (1, 0, Some(1)), (0, 1, Some(1))] {
        let writer = Writer::start(&cluster);
        migrate(&cluster, from, to);
        if let Some(node) = killed {
            cluster.kill(node);
            std::thread::sleep(Duration::from_millis(300));
            cluster.run(node);
        }
        has_slots(&cluster, to);
        let Written { longest, errors, .. } = writer.stop(&cluster);
        println!("from {from} to {to}, killed: {killed:?}: a write takes {longest:?} at most");
        assert!(killed.is_some() || errors.is_empty(), "{errors:?}");
        large.iter().for_each(|key| assert_eq!(cluster.ask(&["STRLEN", key]), ":50000", "{key}"));
    }
}

#[test]
fn redis_cli_reshards_while_clients_write_and_none_sees_an_error() {
    let cluster = Cluster::start("reshard", &[]);
    let (writer, any) = (Writer::start(&cluster), format!("127.0.0.1:{}", cluster.ports[2]));
    let [one, other] = [0, 1].map(|n| id(cluster.ports[n]));
    for (from, to) in [(&one, &other), (&other, &one)] {
        let words = ["--cluster-from", from, "--cluster-to", to, "--cluster-slots", "80", "--cluster-yes"];
        let done = Command::new("redis-cli").args(["--cluster", "reshard", &any]).args(words).output();
        let done = done.expect("redis-cli: it is in Debian's redis-tools");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    }
    let Written { longest, errors, .. } = writer.stop(&cluster);
    println!("redis-cli reshards: a write takes {longest:?} at most");
    assert!(errors.is_empty(), "{errors:?}");
}
