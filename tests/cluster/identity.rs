//! A node is the id in its directory: at other addresses, twice, and after another one has got its place.

use std::process::Command;

use crate::nodes::{Cluster, NODES, ask};

/// As pods are: the names stay, and mean other addresses. The nodes get an `/etc/hosts` of their own.
#[test]
fn all_nodes_come_back_at_other_addresses_under_the_same_names() {
    let mut cluster = Cluster::start("names", &[]);
    cluster.write(0..50);
    let hosts = cluster.dir.join("hosts").to_string_lossy().into_owned();
    let line = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    let through = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", line, &hosts];
    cluster.through = (0..NODES).map(|n| (n, through.map(str::to_owned).to_vec())).collect();
    cluster.names = (0..NODES).map(|n| (n, format!("node{n}.test"))).collect();
    for network in [1, 2] {
        (0..NODES).for_each(|n| cluster.stop(n));
        let address = |n: usize| format!("127.0.{network}.{}", n + 1);
        let names = cluster.names.clone();
        let lines = names.iter().map(|(n, name)| format!("{} {name}\n", address(*n)));
        std::fs::write(&hosts, lines.collect::<String>()).unwrap();
        for (n, name) in &names {
            cluster.run_with(*n, &["--bind", &address(*n), "127.0.0.1", "--cluster-announce-ip", name]);
        }
        cluster.serves();
        cluster.has(0..50);
        cluster.eventually("clients are told the names", || {
            let nodes = ask(cluster.ports[0], &["CLUSTER", "NODES"]).unwrap();
            names.values().all(|name| nodes.contains(name))
        });
    }
    assert!((0..NODES).all(|n| cluster.log(n).matches("goes on where it stopped").count() == 2));
}

#[test]
fn a_process_in_a_copy_of_a_running_nodes_directory_waits_and_says_why() {
    let mut cluster = Cluster::start("twin", &[]);
    cluster.write(0..20);
    cluster.stop(2);
    let (original, copy) = (cluster.dir.join("2"), cluster.dir.join("3"));
    assert!(Command::new("cp").arg("-a").args([original, copy]).status().unwrap().success());
    cluster.run(2);
    cluster.serves();
    let twin = cluster.add();
    cluster.says(twin, "each node needs a directory (dir) of its own");
    assert!(!ask(cluster.ports[twin], &["CLUSTER", "INFO"]).unwrap().contains("cluster_state:ok"));
    cluster.has(0..20);
}

#[test]
fn a_node_that_was_replaced_says_so_when_it_comes_back_and_joins_as_a_new_one() {
    let mut cluster = Cluster::start("replaced", &["--cluster-replace-after", "3"]);
    cluster.write(0..20);
    let id = ask(cluster.ports[2], &["CLUSTER", "MYID"]).unwrap();
    cluster.kill(2);
    cluster.add();
    cluster.eventually("the dead node is replaced", || {
        !ask(cluster.ports[0], &["CLUSTER", "NODES"]).unwrap().contains(&id)
    });
    cluster.run(2);
    cluster.says(2, "begins anew, empty");
    cluster.serves();
    cluster.has(0..20);
}
