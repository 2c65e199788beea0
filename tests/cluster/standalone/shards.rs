//! With several shards, also those of which a node has no replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Plain, leader, serves_one_slot, start};
use crate::nodes::{ask, is_arranged};

const KEYS: usize = 40;

fn each(text: impl Fn(usize) -> String, between: &str) -> String {
    Vec::from_iter((0..KEYS).map(text)).join(between)
}

#[test]
fn requests_go_wherever_they_belong_and_some_span_all_shards() {
    // Each node lacks one of the three shards.
    let cluster = start("relayed", &["--cluster-copies", "2", "--durability", "memory"]);
    cluster.is_led_at_home();
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let tags = ["{a}", "{b}", "{c}"];
    assert_eq!(BTreeSet::from(tags.map(|tag| leader(&cluster, tag))).len(), 3);
    for tag in tags {
        serves_one_slot(&cluster, (0, 1), tag);
    }
    let (mut client, mut other, keys) =
        (Plain::at(&cluster, 0), Plain::at(&cluster, 1), each(|n| format!("k{n}"), " "));
    client.says(&format!("FLUSHALL; MSET {}", each(|n| format!("k{n} {n}"), " ")), "OK; OK");
    other.says(&format!("MGET {keys} none k0"), &format!("[{} (nil) 0]", each(|n| n.to_string(), " ")));
    other.says(&format!("EXISTS {keys} k0; TOUCH {keys} none; DBSIZE"), "41; 40; 40");
    client.says(
        &each(|n| format!("GET k{n}; INCR k{n}; GET k{n}"), ";"),
        &each(|n| format!("{n}; {0}; {0}", n + 1), "; "),
    );
    let set = |listed: &str| {
        BTreeSet::from_iter(
            listed.split([' ', '[', ']']).filter(|key| key.starts_with('k')).map(str::to_owned),
        )
    };
    assert_eq!(set(&client.ask("KEYS *")), set(&keys));
    assert!(set(&keys).contains(&client.ask("RANDOMKEY")));
    let (mut cursor, mut scanned) = ("0".to_owned(), String::new());
    for node in 0.. {
        let page = Plain::at(&cluster, node).ask(&format!("SCAN {cursor} COUNT 7"));
        (cursor, scanned) = (page[1..].split(' ').next().unwrap().into(), scanned + &page);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(set(&scanned), set(&keys));
    client.says("RENAME a b; MSETNX a 1 b 2; MOVE a 1; MSET a 1 b", "-ERR; 1; -ERR; -ERR");
    client.says(
        "MULTI; SET a 1; SET b 1; EXEC; MULTI; DBSIZE; EXEC",
        "OK; QUEUED; QUEUED; [OK OK]; OK; -CROSSSLOT; -EXECABORT",
    );
    let sha = client.ask("SCRIPT LOAD return~7");
    other.says(&tags.map(|tag| format!("EVALSHA {sha} 1 {tag}")).join(";"), "7; 7; 7");
    other.says(&format!("DEL a b k0 k1 k2 none; UNLINK {keys}; RANDOMKEY"), "5; 37; (nil)");
}

#[test]
fn pipelines_and_split_commands_follow_slots_that_move() {
    let cluster = start("following", &["--durability", "memory"]);
    let (mut client, keys) = (Plain::at(&cluster, 1), each(|n| format!("k{n}"), " "));
    for round in 1.. {
        let counted = each(|_| round.to_string(), "; ");
        client.says(
            &format!("{}; MGET {keys}", each(|n| format!("INCR k{n}"), ";")),
            &format!("{counted}; [{}]", counted.replace(';', "")),
        );
        if round == 1 {
            assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "4"]), "+OK");
        } else if is_arranged(cluster.ports[0])
            && ask(cluster.ports[0], &["CLUSTER", "ARRANGE"]).unwrap() == "*0"
        {
            break;
        }
    }
}

#[test]
fn writes_are_answered_while_their_nodes_replicas_go_to_a_new_one() {
    let mut cluster = start("giving-up", &["--durability", "memory"]);
    cluster.is_led_at_home();
    let (running, mut counters) = (Arc::new(()), Vec::new());
    // Several clients for each shard, so that one of them writes in any millisecond.
    for (n, tag) in (0..9).flat_map(|n| ["a", "b", "c"].map(|tag| (n, tag))) {
        let (mut client, running) = (Plain::at(&cluster, n % 3), Arc::downgrade(&running));
        counters.push(std::thread::spawn(move || {
            for round in (1..).take_while(|_| running.strong_count() > 0) {
                client.says(&format!("INCR {{{tag}}}{n}"), &round.to_string());
            }
        }));
    }
    cluster.add();
    let given_up = || (0..3).filter(|n| cluster.log(*n).contains("no replica here any more")).count();
    cluster.eventually("two replicas have gone", || given_up() >= 2);
    drop(running);
    counters.into_iter().for_each(|counter| counter.join().unwrap());
}
