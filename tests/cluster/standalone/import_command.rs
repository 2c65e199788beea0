//! IMPORT through a shard's log: at every port, and through failovers, snapshots and restarts.

use super::{OFFSET, leader, start};
use crate::import_cases::{Importer, check_all};
use crate::nodes::{Cluster, NODES, is_arranged};

#[test]
fn every_port_imports_and_refuses_other_writes() {
    let flags = "--cluster-shards 1 --durability memory --fill-ack leader --maxmemory-policy allkeys-lru";
    let mut cluster = start("import-ports", &Vec::from_iter(flags.split(' ')));
    let relay = cluster.add();
    cluster.eventually("it has joined", || is_arranged(cluster.ports[relay]));
    cluster.is_led_at_home();
    cluster.ask(&["DEL", "probe"]);
    let plain = [1, 0, relay].map(|node| cluster.ports[node] + OFFSET);
    check_all(cluster.ports[0], &plain);
    check_all(plain[2], &plain[..1]);
    Importer::at(cluster.ports[1]).says("IMPORT STATUS 0", "-MOVED");
}

#[test]
fn positions_outlast_a_failover_and_a_restart_from_snapshots() {
    // The slot of `b` is in the first shard, that of `foo` in the last.
    let mut cluster = start("import-restart", &[]);
    cluster.is_led_at_home();
    cluster.ask(&["DEL", "probe"]);
    let leads = leader(&cluster, "b");
    let port = cluster.ports[(leads + 1) % NODES] + OFFSET;
    let mut importer = Importer::at(port);
    importer.says("IMPORT SHARDS; IMPORT BEGIN 0 one", "[[0 5461] [5462 10922] [10923 16383]]; OK");
    assert_eq!(importer.apply(1, "INCR b; INCR foo"), "-ERR");
    importer.applies(1, "SET b 1 PXAT 1000");
    cluster.kill(leads);
    let applies = |cluster: &Cluster, position: u32, requests| {
        cluster.ask(&["EXISTS", "b"]);
        cluster.eventually(requests, || Importer::at(port).apply(position, requests) == position.to_string());
    };
    (1..=2).for_each(|position| applies(&cluster, position, "INCR b"));
    let others = [1, 2].map(|offset| (leads + offset) % NODES);
    others.iter().for_each(|node| Importer::at(cluster.ports[*node]).says("SAVE", "OK"));
    others.iter().for_each(|node| cluster.kill(*node));
    (0..NODES).for_each(|node| cluster.run(node));
    cluster.is_led_at_home();
    (2..=3).for_each(|position| applies(&cluster, position, "INCR b; PERSIST b"));
    Importer::at(port).says("INCR b; IMPORT END 0 one; INCR b", "-READONLY; OK; 4");
    cluster.has_equal_copies();
}

#[test]
fn only_the_first_of_several_shards_imports_numbered_databases() {
    let cluster = start("import-numbered", &["--durability", "memory"]);
    cluster.is_led_at_home();
    cluster.ask(&["DEL", "probe"]);
    let mut importer = Importer::at(cluster.ports[0] + OFFSET);
    importer.says("IMPORT SHARDS 1; IMPORT SHARDS x; IMPORT SHARDS 1 2", "[[0 5461]]; -ERR; -ERR");
    // The connection's own database does not decide where a batch goes.
    importer.says("SELECT 1; IMPORT BEGIN 0 one; IMPORT BEGIN 16383 one", "OK; OK; OK");
    importer.applies(1, "SET b 0; SELECT 1; MSET a 1 c 1; RENAME c foo; SWAPDB 1 2");
    for foreign in ["SWAPDB 0 2", "SELECT 2; MOVE a 0"] {
        assert_eq!(importer.apply(2, foreign), "-ERR", "{foreign}");
    }
    let batch = "*2\r\n$6\r\nSELECT\r\n$1\r\n1\r\n*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
    importer.says(&format!("IMPORT APPLY 16383 one s  1 copying 0 0 0 {batch}"), "-ERR");
    importer.says("INCR a; IMPORT END 0 one; IMPORT END 16383 one", "-READONLY; OK; OK");
    importer.says("DBSIZE; SELECT 2; MGET a foo; SELECT 0; GET b", "0; OK; [1 1]; OK; 0");
}

#[test]
fn no_import_begins_before_all_nodes_are_upgraded() {
    let cluster = Cluster::of_version(Some(5), 1, "import-old", &["--durability", "memory"]);
    cluster.ask(&["DEL", "probe"]);
    Importer::at(cluster.ports[0]).says("IMPORT BEGIN 0 one; SET k v", "-ERR; OK");
}
