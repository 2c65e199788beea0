//! Scripts and transactions that only read, at the leader, a follower and a node without a replica.

use super::{RELAY, with_a_relay};
use crate::nodes::{Cluster, ask, reported_figure};
use crate::standalone::{Plain, leader};

/// The index of the shard's last entry.
fn logged(cluster: &Cluster) -> usize {
    reported_figure(cluster.ports[leader(cluster, "a")], "replication", "master_repl_offset")
}

#[test]
fn scripts_and_transactions_that_only_read_are_not_logged() {
    let cluster = with_a_relay("queries");
    let library = "#!lua name=lib\nredis.register_function{function_name='get', flags={'no-writes'},
        callback=function(keys) return redis.call('get', keys[1]) end}";
    let leads = leader(&cluster, "a");
    assert_eq!(ask(cluster.ports[leads], &["FUNCTION", "LOAD", library]).unwrap(), "lib");
    for node in [leads, (leads + 1) % RELAY, RELAY] {
        queries_are_answered(&cluster, node);
    }
    no_follower_walks_for_a_transaction(&cluster);
    the_keys_of_a_tracking_client_s_script_are_tracked(&cluster, (leads + 1) % RELAY);
}

fn queries_are_answered(cluster: &Cluster, node: usize) {
    const ROUNDS: usize = 40;
    let [mut client, mut other] = [node, (node + 1) % RELAY].map(|node| Plain::at(cluster, node));
    client.says("MSET a 1 b 2; SELECT 1; SET a 3; SELECT 0", "OK; OK; OK; OK");
    for (requests, replies) in [
        ("MULTI; GET a; MGET a b; EXEC", "OK; QUEUED; QUEUED; [1 [1 2]]"),
        ("WATCH b; MULTI; SELECT 1; GET a; SELECT 0; EXEC", "OK; OK; QUEUED; QUEUED; QUEUED; [OK 3 OK]"),
        ("WATCH b; MULTI; EXEC", "OK; OK; []"),
        ("EVAL_RO return~redis.call('mget',KEYS[1],'b') 1 a", "[1 2]"),
        ("FCALL_RO get 1 b", "2"),
    ] {
        let before = logged(cluster);
        (0..ROUNDS).for_each(|_| client.says(requests, replies));
        let entries = logged(cluster).saturating_sub(before);
        assert!(entries < ROUNDS / 2, "node {node}, {requests}: {entries} entries");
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
    cluster.eventually("it is killed", || Plain::at(cluster, 0).ask("SCRIPT KILL") == "OK");
    assert_eq!(client.next(), "-ERR");
}

/// A follower that executed it would hold its reply, in case that the leader dies.
fn no_follower_walks_for_a_transaction(cluster: &Cluster) {
    const NAMES_MB: usize = 16;
    let (mut client, follower) = (Plain::at(cluster, RELAY), (leader(cluster, "a") + 1) % RELAY);
    for n in 0..NAMES_MB * 16 {
        client.says(&format!("SET {n}{} 1", "x".repeat(64 << 10)), "OK");
    }
    let allocated = || {
        // It has applied all that was logged before.
        Plain::at(cluster, follower).ask("GET a");
        reported_figure(cluster.ports[follower], "memory", "allocator_allocated") >> 20
    };
    let before = allocated();
    assert!(client.ask("MULTI; KEYS *; EXEC").len() > NAMES_MB << 20);
    let after = allocated();
    assert!(after < before + NAMES_MB / 2, "from {before} to {after} MB");
}

fn the_keys_of_a_tracking_client_s_script_are_tracked(cluster: &Cluster, node: usize) {
    let mut client = Plain::at(cluster, node);
    client.ask("HELLO 3; CLIENT TRACKING ON");
    client.says("FCALL_RO get 1 b", "2");
    Plain::at(cluster, RELAY).says("INCR b", "3");
    assert_eq!(client.next(), "[invalidate [b]]");
}
