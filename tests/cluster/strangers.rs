//! Who doesn't know the cluster's secret reaches nothing, and keeps nobody out.

use std::io::Write;
use std::net::TcpStream;

use crate::nodes::{Cluster, NODES};

const OLD: &[&str] = &["--cluster-secret", "old"];
const BOTH: &[&str] = &["--cluster-secret", "new", "old"];
const NEW: &[&str] = &["--cluster-secret", "new"];

#[test]
fn a_node_with_another_secret_stays_outside_and_both_sides_say_why() {
    let mut cluster = Cluster::start("secret", OLD);
    cluster.write(0..50);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.dir.join("2")).unwrap();
    cluster.run_with(2, NEW);
    cluster.says(2, "no connection to a node: the two nodes have different secrets");
    cluster.says(0, "a connection to the node bus is refused: the two nodes have different secrets");
    cluster.write(50..60);
    assert!(!cluster.log(2).contains("is let into cluster"), "{}", cluster.log(2));
    assert!(cluster.log(0).matches("different secrets").count() < 10, "{}", cluster.log(0));
    cluster.kill(2);
    cluster.run(2);
    cluster.serves();
    cluster.has(0..60);
}

#[test]
fn a_secret_is_changed_while_the_cluster_serves() {
    let mut cluster = Cluster::start("new-secret", OLD);
    for (round, flags) in [BOTH, NEW].into_iter().enumerate() {
        for n in 0..NODES {
            cluster.stop(n);
            cluster.run_with(n, flags);
            cluster.serves();
            cluster.write(round * 10..round * 10 + 10);
        }
    }
    assert!((0..NODES).all(|n| !cluster.log(n).contains("different secrets")));
}

#[test]
fn idle_strangers_keep_no_node_out() {
    let mut cluster = Cluster::start("idle", OLD);
    let knock = |port: &u16| TcpStream::connect(("127.0.0.1", port + 10_000)).unwrap();
    let mut strangers: Vec<TcpStream> = Vec::new();
    cluster.kill(1);
    for n in 0..900 {
        let mut stranger = knock(&cluster.ports[n % 2 * 2]);
        // Half of them begin as a node would.
        let greeted = if n % 4 < 2 { stranger.write_all(b"slotcast\0\x02") } else { Ok(()) };
        greeted.expect("nobody is refused before it has spoken");
        strangers.push(stranger);
    }
    cluster.run(1);
    cluster.serves();
    drop(strangers);
}
