//! From several shards to one: what a newcomer is told, and `CLUSTER ARRANGE SHARDS 1` sent to the port that told it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use slotcast_testkit::client::connect;
use slotcast_wire::frame::Frame;
use slotcast_wire::redirect::Redirect;

use super::{Plain, leader, planned, start};
use crate::moment_cases::Stop;
use crate::nodes::{Cluster, ask, is_arranged};

const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const REMEDY: &str = ". This needs all keys in one shard: use a numbered database (SELECT 1, or /1 at the end of the URL), \
    or merge the shards with CLUSTER ARRANGE SHARDS 1";
const KEYS: usize = 30;

/// The whole text of the last reply to some requests, which is an error.
#[track_caller]
pub(super) fn last_error(client: &mut Plain, requests: &str) -> String {
    match (0..client.send(requests)).map(|_| client.0.next()).last().flatten() {
        Some(Frame::Error(text)) => text.to_string(),
        other => panic!("{requests}: {other:?}"),
    }
}

fn refusals_name_the_remedy(cluster: &Cluster) {
    let (mut plain, home) = (Plain::at(cluster, 0), cluster.ports[leader(cluster, "a")]);
    for (requests, words) in [
        ("MULTI; SET {a}1 v; SET {a}2 v; EXEC; RPOPLPUSH a b", CROSS_SLOT),
        ("EVAL return~1 2 a b", CROSS_SLOT),
        ("LMOVE a b LEFT LEFT", CROSS_SLOT),
        ("BLPOP a b 0", CROSS_SLOT),
        (
            "SORT a BY *",
            "ERR BY option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots",
        ),
        (
            "EVAL return~redis.pcall('mget','a','b') 1 a",
            "ERR Script attempted to access keys that do not hash to the same slot",
        ),
    ] {
        let told = last_error(&mut plain, requests);
        assert!(told.starts_with(&format!("{words}{REMEDY}")), "{requests}: {told}");
        assert_eq!(last_error(&mut Plain(connect(home)), requests).trim_end_matches('.'), words);
    }
    for (requests, words) in [
        ("SELECT 1", "ERR SELECT is not allowed in cluster mode"),
        ("MOVE a 1", "ERR MOVE is not allowed in cluster mode"),
        ("SWAPDB 0 1", "ERR SWAPDB is not allowed in cluster mode"),
        ("SET a v; COPY a a DB 1", "ERR DB index is out of range"),
        ("EVAL return~redis.pcall('select',1) 1 a", "ERR SELECT is not allowed in cluster mode"),
    ] {
        assert_eq!(last_error(&mut Plain(connect(home)), requests).trim_end_matches('.'), words);
    }
    assert!(last_error(&mut plain, "SET a v; LMOVE a b LEFT LEFT").contains(REMEDY), "behind a write");
    let told = last_error(&mut plain, "MULTI; SET b 1; EVAL return~1 1 a; EXEC");
    assert!(told.contains(REMEDY) && Redirect::parse(&told) == Some(Redirect::CrossSlot), "{told}");
    plain.says("COPY a {a}copy DB 0; DEL a {a}1 {a}2 {a}copy", "1; 4");
    for wrong in ["COPY a a DB x", "SORT a BY * LIMIT x y"] {
        assert!(!last_error(&mut plain, wrong).contains(REMEDY), "{wrong}");
    }
}

/// Counts in keys of all shards, and checks every reply. A script over two slots works, or says why not yet.
fn count(cluster: &Cluster, node: usize, (rounds, is_over): (&AtomicUsize, &AtomicBool)) {
    let mut client = Plain::at(cluster, node);
    let increments = Vec::from_iter((0..KEYS).map(|n| format!("INCR count:{node}:{n}"))).join(";");
    while !is_over.load(Relaxed) {
        client.says(&increments, &vec![(rounds.load(Relaxed) + 1).to_string(); KEYS].join("; "));
        client.says("MULTI; SET a 1; SET b 1; EXEC", "OK; QUEUED; QUEUED; [OK OK]");
        client.send("EVAL return~redis.call('mset','a',1,'b',1) 2 a b");
        let reply = client.0.next().unwrap().to_string();
        assert!(reply == "OK" || reply.contains(CROSS_SLOT) && reply.contains("ARRANGE SHARDS 1"), "{reply}");
        rounds.fetch_add(1, Relaxed);
    }
}

/// The reply at a standalone port, once all nodes have told it in time how much room they have.
fn merge(cluster: &Cluster, node: usize) -> String {
    let reply = std::cell::RefCell::new(String::new());
    cluster.eventually("all nodes answer", || {
        reply.replace(Plain::at(cluster, node).0.ask("CLUSTER ARRANGE SHARDS 1"));
        !reply.borrow().contains("does not answer")
    });
    reply.take()
}

fn has_one_shard(port: u16) -> bool {
    ask(port, &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains("cluster_shards:1\r\n"))
}

fn merge_under_load(cluster: &Cluster) {
    let (rounds, is_over) = (&<[AtomicUsize; 3]>::default(), &AtomicBool::new(false));
    let mut waiters = [0, 1, 2].map(|node| Plain::at(cluster, node));
    for (waiter, tag) in waiters.iter_mut().zip(TAGS) {
        waiter.send(&format!("BLPOP {tag}jobs 0"));
    }
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        let threads =
            [0, 1, 2].map(|node| scope.spawn(move || count(cluster, node, (&rounds[node], is_over))));
        let all_go_on = || {
            let before = rounds.each_ref().map(|rounds| rounds.load(Relaxed));
            let goes_on =
                |node: usize| rounds[node].load(Relaxed) > before[node] + 1 || threads[node].is_finished();
            cluster.eventually("all clients count", || (0..3).all(goes_on));
        };
        all_go_on();
        assert_eq!(merge(cluster, 1), "OK");
        cluster.eventually("it is merged", || cluster.ports.iter().all(|port| has_one_shard(*port)));
        all_go_on();
    });
    for (waiter, tag) in waiters.iter_mut().zip(TAGS) {
        Plain::at(cluster, 0).says(&format!("RPUSH {tag}jobs x"), "1");
        assert_eq!(waiter.next(), format!("[{tag}jobs x]"));
    }
}

#[test]
fn the_remedy_that_errors_name_keeps_keys_scripts_and_functions_and_lasts() {
    let mut cluster = start("merging", &[]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    refusals_name_the_remedy(&cluster);
    cluster.write(0..KEYS);
    // At a node's own port they are loaded only into the shard that it leads.
    let calls = [0, 1, 2].map(|node| {
        let library =
            format!("#!lua name=l{node}\nredis.register_function('f{node}', function() return {node} end)");
        assert_eq!(ask(cluster.ports[node], &["FUNCTION", "LOAD", &library]).unwrap(), format!("l{node}"));
        let sha = ask(cluster.ports[node], &["SCRIPT", "LOAD", &format!("return {node}")]).unwrap();
        format!("FCALL f{node} 0; EVALSHA {sha} 0")
    });
    let is_one_redis = |cluster: &Cluster, node| {
        let mut client = Plain::at(cluster, node);
        client.says(&calls.join(";"), "0; 0; 1; 1; 2; 2");
        client.says(
            "SELECT 1; MULTI; SET a 1; RENAME a b; EXEC; MOVE b 2",
            "OK; OK; QUEUED; QUEUED; [OK OK]; 1",
        );
        client.says("SELECT 2; DEL b", "OK; 1");
        cluster.has(0..KEYS);
    };
    merge_under_load(&cluster);
    is_one_redis(&cluster, 2);

    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run(node));
    cluster.serves();
    let added = cluster.add();
    cluster.serves();
    cluster.eventually("it has joined", || is_arranged(cluster.ports[added]));
    assert!(cluster.ports.iter().all(|port| has_one_shard(*port)));
    is_one_redis(&cluster, added);
}

/// About 3 MB, over all slots.
fn fill(cluster: &Cluster) {
    let value = "x".repeat(10_000);
    let pairs = Vec::from_iter((0..300).map(|n| format!("big:{n} {value}")));
    Plain::at(cluster, 0).says(&format!("MSET {}", pairs.join(" ")), "OK");
}

#[test]
fn keys_that_would_not_fit_into_a_node_are_not_merged() {
    // Each node has one of the three shards, and relays for the others.
    let cluster = start("merging-relayed", &["--cluster-copies", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    fill(&cluster);
    let mut client = Plain::at(&cluster, 0);
    client.says("CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru", "OK");
    let refusal = merge(&cluster, 0);
    assert!(
        refusal.starts_with("(error) ERR The keys do not fit into one shard") && refusal.contains("2097152"),
        "{refusal}"
    );
    client.says("CLUSTER ARRANGE; CONFIG SET maxmemory 8mb", "[]; OK");
    merge_under_load(&cluster);
    let keys = Vec::from_iter((0..300).map(|n| format!("big:{n}")));
    client.says(&format!("EXISTS {}", keys.join(" ")), "300");
}

#[test]
fn a_full_node_merges_the_shards_that_it_has() {
    let flags = ["--cluster-shards", "3", "--cluster-copies", "1", "--durability", "memory"];
    let cluster = planned(1, "merging-full", &flags).serving();
    fill(&cluster);
    let mut client = Plain::at(&cluster, 0);
    client.says("CONFIG SET maxmemory 2mb maxmemory-policy noeviction; CLUSTER ARRANGE SHARDS 1", "OK; OK");
    cluster.eventually("it is merged", || has_one_shard(cluster.ports[0]));
    client.says("DBSIZE", "301");
}

#[test]
fn waitaof_counts_no_disk_for_a_write_whose_shard_is_gone() {
    let cluster = start("merging-waitaof", &[]);
    let mut clients = TAGS.map(|_| Plain::at(&cluster, 0));
    clients.iter_mut().zip(TAGS).for_each(|(client, key)| client.says(&format!("SET {key} 1"), "OK"));
    assert_eq!(merge(&cluster, 0), "OK");
    cluster.eventually("it is merged", || has_one_shard(cluster.ports[0]) && is_arranged(cluster.ports[0]));
    let mut told = clients.each_mut().map(|client| client.ask("WAITAOF 1 2 0"));
    told.sort();
    assert_eq!(told, ["[0 0]", "[0 0]", "[1 2]"]);
    for client in &mut clients {
        client.says("WAIT 2 0; SET key 1; WAITAOF 1 2 0", "2; OK; [1 2]");
    }
}
