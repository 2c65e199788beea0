//! WATCH of a key that does not exist, at the leader and at a follower.

use super::{Plain, leader, start};

#[test]
fn an_absent_key_has_changed_only_if_it_was_written() {
    let cluster = start("watching", &["--cluster-shards", "1", "--durability", "memory"]);
    let leads = leader(&cluster, "k");
    let mut other = Plain::at(&cluster, leads + 2);
    for node in [leads, leads + 1] {
        let mut watcher = Plain::at(&cluster, node);
        for (meanwhile, passes) in [
            ("FLUSHALL", true),
            ("DEL k", true),
            ("SET {k}other v; DEL {k}other; FLUSHDB", true),
            ("SWAPDB 0 1", true),
            ("SET k v; FLUSHALL", false),
            ("EVAL redis.call('set','k','v')~redis.call('del','k') 0", false),
            ("SELECT 1; SET k v; SWAPDB 0 1; SWAPDB 0 1; DEL k; SELECT 0", false),
        ] {
            for (request, reply) in
                [("SET {k}done v", "[OK]"), ("EVAL return~1 1 k", "[1]"), ("GET k", "[(nil)]")]
            {
                watcher.says("WATCH k", "OK");
                assert!(!other.ask(meanwhile).contains('-'), "{meanwhile}");
                let expected = format!("OK; QUEUED; {}", if passes { reply } else { "(nil)" });
                assert_eq!(watcher.ask(&format!("MULTI; {request}; EXEC")), expected, "after {meanwhile}");
            }
        }
    }
    // A cache that was loading the key must still learn that it was flushed.
    let version = other.ask("VERSION k");
    other.says(&format!("FLUSHALL; SET k v IFVERSION {version}"), "OK; (nil)");
    cluster.has_equal_copies();
}
