//! JSON documents and Bloom filters in a cluster, by every way in.

use super::{OFFSET, leader, planned, start};
use crate::document_filter_cases::{
    LIMITED, changes_are_announced, check, room_is_given_once, room_is_made_first,
    what_never_fits_is_refused, write,
};
use crate::import_cases::Importer as Client;
use crate::migrations::{has_slots, migrate};
use crate::nodes::Cluster;
use crate::writer::{MOVED, keys};

fn at(cluster: &Cluster, node: usize) -> Client {
    Client::at(cluster.ports[node] + OFFSET)
}

fn limited(name: &str, flags: &[&str]) -> Cluster {
    let cluster = start(name, &[&LIMITED, &["--durability", "memory"], flags].concat());
    cluster.is_arranged_everywhere();
    cluster.is_led_at_home();
    cluster
}

#[test]
fn they_are_replicated_moved_and_restored() {
    let mut cluster =
        start("documents", &["--notify-keyspace-events", "Kd", "--notify-keyspace-scope", "cluster"]);
    cluster.is_led_at_home();
    changes_are_announced(cluster.ports[0] + OFFSET, cluster.ports[1] + OFFSET);
    let client = &mut at(&cluster, 2);
    client.says(
        "JSON.MSET a $ [1] b $ [2] c $ [3] a $ [4]; JSON.MGET c none a b $[0]",
        "OK; [[3] (nil) [4] [2]]",
    );
    for bad in ["b $", "b $ {", "b $[ 1"] {
        client.says(&format!("JSON.MSET a $ 5 {bad}; JSON.GET a"), "-ERR; [4]");
    }
    let moved = format!("{{{}}}", keys("moved", 1, MOVED)[0]);
    write(client, &moved);
    migrate(&cluster, 0, 1);
    has_slots(&cluster, 1);
    check(client, &moved);
    client.says("SAVE", "OK");
    write(client, "{logged}");
    cluster.kill(2);
    cluster.run(2);
    cluster.serves();
    cluster.has_equal_copies();
    [&moved, "{logged}"].into_iter().for_each(|tag| check(&mut at(&cluster, 2), tag));
}

#[test]
fn the_leader_refuses_what_does_not_fit_whichever_node_is_asked() {
    let flags = ["--cluster-shards", "1", "--cluster-copies", "2", "--maxmemory-policy", "noeviction"];
    let cluster = limited("filters-refused", &flags);
    let mut ports = vec![cluster.ports[leader(&cluster, "k")]];
    ports.extend(cluster.ports.iter().map(|port| port + OFFSET));
    ports.iter().for_each(|port| what_never_fits_is_refused(*port));
    room_is_given_once(&ports);
}

#[test]
fn all_leaders_evict_for_a_filter_before_it_is_made() {
    let cluster = limited("filters-room", &["--maxmemory-policy", "volatile-lru"]);
    let port = cluster.ports[(leader(&cluster, "k") + 1) % 3] + OFFSET;
    what_never_fits_is_refused(port);
    room_is_made_first(port, || cluster.has_equal_copies());
    cluster.has_equal_copies();
}

#[test]
fn their_commands_wait_for_the_end_of_an_upgrade() {
    let mut cluster = planned(3, "documents-upgrade", &["--cluster-shards", "1"]);
    let run = |cluster: &mut Cluster, n: usize, version| {
        cluster.version = version;
        cluster.run(n);
    };
    (0..3).for_each(|n| run(&mut cluster, n, (n == 2).then_some(5)));
    cluster.serves();
    cluster.is_led_at_home();
    cluster.eventually("version 5 holds", || (0..3).all(|n| at(&cluster, n).ask("DEL k") == "0"));
    let script = "EVAL return~redis.pcall('bf.add',KEYS[1],'x') 1 k";
    for port in [cluster.ports[leader(&cluster, "k")], cluster.ports[0] + OFFSET, cluster.ports[1] + OFFSET] {
        for request in ["JSON.SET k $ 1", "BF.ADD k x", "JSON.DEBUG MEMORY k", "JSON.MSET k $ 1"] {
            let requests = format!("DEL k; {request}; MULTI; {request}; EXEC; {script}; EXISTS k");
            Client::at(port).says(&requests, "0; -ERR; OK; -ERR; -EXECABORT; -ERR; 0");
        }
    }
    cluster.stop(2);
    run(&mut cluster, 2, None);
    cluster.eventually("they work", || at(&cluster, 0).ask(script) == "1");
}
