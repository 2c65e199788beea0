//! Relayed scripts and transactions that only read.

use super::{RELAY, with_a_relay};
use crate::nodes::{Cluster, ask};
use crate::standalone::{Plain, leader};

/// The index of the shard's last entry.
fn logged(cluster: &Cluster) -> usize {
    let info = ask(cluster.ports[leader(cluster, "a")], &["INFO", "replication"]).unwrap();
    info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")).unwrap().parse().unwrap()
}

#[test]
fn relayed_scripts_and_transactions_that_only_read_are_not_logged() {
    const ROUNDS: usize = 40;
    let cluster = with_a_relay("queries");
    let [mut client, mut other] = [RELAY, 0].map(|node| Plain::at(&cluster, node));
    client.says("MSET a 1 b 2; SELECT 1; SET a 3; SELECT 0", "OK; OK; OK; OK");
    let library = "#!lua name=lib\nredis.register_function{function_name='get', flags={'no-writes'},
        callback=function(keys) return redis.call('get', keys[1]) end}";
    assert_eq!(ask(cluster.ports[leader(&cluster, "a")], &["FUNCTION", "LOAD", library]).unwrap(), "lib");
    for (requests, replies) in [
        ("MULTI; GET a; MGET a b; EXEC", "OK; QUEUED; QUEUED; [1 [1 2]]"),
        ("WATCH b; MULTI; SELECT 1; GET a; SELECT 0; EXEC", "OK; OK; QUEUED; QUEUED; QUEUED; [OK 3 OK]"),
        ("WATCH b; MULTI; EXEC", "OK; OK; []"),
        ("EVAL_RO return~redis.call('mget',KEYS[1],'b') 1 a", "[1 2]"),
        ("FCALL_RO get 1 b", "2"),
    ] {
        let before = logged(&cluster);
        (0..ROUNDS).for_each(|_| client.says(requests, replies));
        let entries = logged(&cluster).saturating_sub(before);
        assert!(entries < ROUNDS / 2, "{requests}: {entries} entries");
    }
    client.says("WATCH a", "OK");
    other.says("INCR a", "2");
    client.says(
        "MULTI; GET a; EXEC; MULTI; DBSIZE; LLEN a; EXEC",
        &format!("OK; QUEUED; (nil); OK; QUEUED; QUEUED; [{} -WRONGTYPE]", other.ask("DBSIZE")),
    );
    client.says(
        "FCALL_RO get 1 a; INCR a; FCALL_RO get 1 a; EVAL_RO return~redis.call('del','a') 0",
        "2; 3; 3; -ERR",
    );
    client.says("EVAL_RO return~1 0; EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "1; 1");
    assert_eq!(client.ask("EVAL_RO return~string.rep('x',3e6) 0").len(), 3_000_000, "fetched in parts");
    client.send("EVAL_RO while~true~do~end 1 a");
    // It outlasts the call that has brought it.
    other.says("BLPOP nothing 1.2", "(nil)");
    cluster.eventually("it is killed", || Plain::at(&cluster, 0).ask("SCRIPT KILL") == "OK");
    assert_eq!(client.next(), "-ERR");
}
