//! One connection that carries the commands of many threads, to several shards.

use super::{Plain, start};
use crate::nodes::{Cluster, ask, is_arranged, reported_figure};

const PAIRS: usize = 50;
/// Scripts that lose their processor for 5 ms end their entry, so entries are counted over several batches.
const BATCHES: u64 = 8;
const LOCK: &str = "return~redis.call('incr',KEYS[1])";
const ANNOUNCE: &str = "redis.call('publish','news',ARGV[1])~return~redis.call('incr',KEYS[1])";

fn each(text: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..PAIRS).map(text)).join("; ")
}

/// The entries in the logs of all shards. INFO shows them a moment late, so it is asked until it stays the same.
fn entries(cluster: &Cluster) -> u64 {
    let offset = |port| reported_figure(port, "replication", "master_repl_offset") as u64;
    let mut before = None;
    loop {
        let sum = cluster.ports.iter().copied().map(offset).sum();
        if before.replace(sum) == Some(sum) {
            return sum;
        }
        std::thread::sleep(std::time::Duration::from_millis(400));
    }
}

fn arranged(name: &str, copies: &str) -> Cluster {
    let cluster = start(name, &["--cluster-copies", copies, "--durability", "memory"]);
    cluster.is_led_at_home();
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    cluster
}

/// Scripts and PUBLISH in turn, each behind a SET. Another node's subscriber looks for that as soon as it hears of it.
fn messages_keep_their_order_and_follow_earlier_writes(cluster: &Cluster) {
    let (mut client, mut subscriber) = (Plain::at(cluster, 0), Plain::at(cluster, 1));
    let mut reader = Plain::at(cluster, 2);
    subscriber.says("SUBSCRIBE news", "[subscribe news 1]");
    // The first script takes its time, so the other shards are ahead of it.
    let slow = format!("EVAL for~i=1,5e6~do~end~{ANNOUNCE} 1 slow first");
    let message = |n| match n % 3 {
        0 => format!("PUBLISH news {n}"),
        _ => format!("EVAL {ANNOUNCE} 1 announced{n} {n}"),
    };
    client.send(&format!("SET before 1; {slow}; {}", each(|n| format!("SET told{n} {n}; {}", message(n)))));
    assert_eq!(subscriber.next(), "[message news first]");
    for n in 0..PAIRS {
        assert_eq!(subscriber.next(), format!("[message news {n}]"));
        reader.says(&format!("GET told{n}"), &n.to_string());
    }
    for _ in 0..=PAIRS {
        assert_eq!([client.next(), client.next()], ["OK", "1"]);
    }
}

/// As ioredis sends a script: its text once, and then its SHA1.
fn a_script_is_known_to_the_requests_behind_it(cluster: &Cluster) {
    let sha = slotcast_lua::sources::sha_of(b"return 56");
    let later = each(|n| format!("SET k{n} v; EVALSHA {sha} 1 k{n}"));
    Plain::at(cluster, 0).says(
        &format!("SET k v; EVAL return~56 1 a; {later}"),
        &format!("OK; 56; {}", each(|_| "OK; 56".into())),
    );
}

#[test]
fn scripts_messages_and_split_commands_share_the_entries_of_the_writes_between_them() {
    let cluster = arranged("shared-entries", "3");
    let mut client = Plain::at(&cluster, 0);
    let mut send = |requests: &str, replies: &str| {
        for batch in 0..BATCHES {
            client.says(&each(|n| requests.replace('#', &format!("{batch}.{n}"))), &each(|_| replies.into()));
        }
    };
    send("MSET a# 1 b# 2", "OK");
    for (between, reply) in [
        (format!("EVAL {LOCK} 1 lock#"), "1"),
        ("PUBLISH news #".into(), "0"),
        ("MGET b# none# a#".into(), "[2 (nil) 1]"),
        ("DEL a# b# none#".into(), "2"),
        (format!("PUBLISH news #; EVAL {LOCK} 1 lock#; GET key#; DEL key# lock#"), "0; 2; v; 2"),
    ] {
        let before = entries(&cluster);
        send(&format!("SET key# v; {between}"), &format!("OK; {reply}"));
        let taken = (entries(&cluster) - before) / BATCHES;
        assert!((3..=25).contains(&taken), "{taken} entries with {between}");
    }
    messages_keep_their_order_and_follow_earlier_writes(&cluster);
    a_script_is_known_to_the_requests_behind_it(&cluster);
    // The read is not worth an entry of its shard, and the script comes to its key without declaring it.
    client.says("SET {a}x 1; GET b; EVAL return~redis.call('incr','b') 1 f", "OK; (nil); 1");
}

#[test]
fn that_order_holds_where_a_node_lacks_a_replica() {
    let cluster = arranged("shared-relayed", "2");
    messages_keep_their_order_and_follow_earlier_writes(&cluster);
    a_script_is_known_to_the_requests_behind_it(&cluster);
}

#[test]
fn the_parts_of_a_split_write_count_once_and_in_their_order_while_slots_move() {
    let cluster = start("shared-moving", &["--durability", "memory"]);
    let mut client = Plain::at(&cluster, 1);
    let requests =
        each(|n| format!("MSET a{n} 1 b{n} 2; INCR a{n}; INCR b{n}; MGET a{n} b{n}; DEL a{n} b{n}"));
    for round in 1.. {
        client.says(&requests, &each(|_| "OK; 2; 3; [2 3]; 2".into()));
        if round == 1 {
            assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "5"]), "+OK");
        } else if is_arranged(cluster.ports[0])
            && ask(cluster.ports[0], &["CLUSTER", "ARRANGE"]).unwrap() == "*0"
        {
            break;
        }
    }
}
