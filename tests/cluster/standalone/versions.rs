//! IFVERSION of a key that does not exist, at the leader and at a follower.

use super::{Plain, leader, start};
use crate::nodes::{Cluster, ask};

#[test]
fn without_that_port_removals_take_memory_only_once_versions_are_used() {
    let cluster = Cluster::start("removals", &["--cluster-shards", "1", "--durability", "memory"]);
    for (read, is_free) in [("GET", true), ("VERSION", false)] {
        cluster.ask(&[read, "k"]);
        assert_eq!(cluster.ask(&["DEL", "k"]), ":0");
        let info = ask(cluster.ports[leader(&cluster, "k")], &["INFO", "memory"]).unwrap();
        assert_eq!(info.contains("mem_recent_removals:0"), is_free, "{read}: {info}");
    }
}

#[test]
fn an_absent_keys_version_holds_until_the_key_itself_is_touched() {
    let cluster = start("vacancies", &["--cluster-shards", "1", "--durability", "memory"]);
    let leads = leader(&cluster, "k");
    for (node, database) in [(leads, 0), (leads + 1, 1)] {
        let mut client = Plain::at(&cluster, node);
        client.says(&format!("SELECT {database}"), "OK");
        for (meanwhile, stored) in [
            ("SET {k}other v; DEL {k}other", 1),
            ("EVAL redis.call('del',KEYS[1]) 1 {k}other", 1),
            ("DEL k; DEL {k}other", 0),
            ("SET k v; RENAME k {k}other", 0),
            ("EVAL redis.call('del',KEYS[1]) 1 k", 0),
            ("FLUSHDB; DEL {k}other", 0),
        ] {
            // Applied before, in the same entry, and in the same transaction. A script sees what apply does.
            for shape in [
                "@|#; EXISTS k",
                "@; #; EXISTS k",
                "@; #; EVAL return~redis.call('exists',KEYS[1]) 1 k",
                "@; MULTI; DEL {k}lease; #; EXEC; EXISTS k",
            ] {
                let set = format!("SET k v IFVERSION {}", client.ask("VERSION k"));
                let requests = shape.replace('@', meanwhile).replace('#', &set);
                let replies: String = requests.split('|').map(|together| client.ask(together)).collect();
                assert!(replies.ends_with(&format!("; {stored}")), "{requests}: {replies}");
                client.says("DEL k", &stored.to_string());
            }
        }
        let (version, long) = (client.ask("VERSION k"), "x".repeat(1_100_000));
        client.ask("DEL {k}other");
        assert_eq!(client.ask(&format!("SET k {long} IFVERSION {version}")), "OK", "in parts");
    }
    cluster.has_equal_copies();
}
