//! Renamed commands where requests are logged, split and forwarded.

use super::{Plain, start};
use crate::nodes::ask;

#[test]
fn renamed_commands_reach_all_replicas_under_their_own_names() {
    let flags = [
        "--enable-debug-command yes",
        "--rename-command flushall wipe",
        "--rename-command incr spare",
        "--rename-command decr incr",
        "--rename-command spare decr",
        "--rename-command mset putall",
    ];
    let cluster = start("renames", &flags);
    for node in 0..3 {
        let mut client = Plain::at(&cluster, node);
        client.says(
            "wipe; putall a 10 b 20 c 30; decr a; decr b; incr c; flushall; mset a 0",
            "OK; OK; 11; 21; 29; -ERR; -ERR",
        );
        client
            .says("eval return~redis.call('decr',KEYS[1]) 1 a; multi; decr b; exec", "12; OK; QUEUED; [22]");
        client.says("eval return~redis.call('mset',KEYS[1],0) 1 a; mget a b c", "-ERR; [12 22 29]");
        assert!(ask(cluster.ports[node], &["FLUSHALL"]).unwrap().starts_with("-ERR unknown command"));
    }
    assert_eq!(cluster.ask(&["DECR", "a"]), ":13");
    cluster.has_equal_copies();
}
