//! Collections take about as little memory as Redis's compact encodings. `scripts/bench --only sizes` has the whole table, by RSS.

use crate::node::Node;

/// The command with its key, what it takes for the nth element, how many elements, and `MEMORY USAGE` in Redis 8.8.
type Case = (&'static str, fn(u32) -> String, u32, u64);

const CASES: [Case; 5] = [
    ("SADD ids", |n| format!("{}", 100_000 + n), 200, 832),
    ("HSET counts", |n| format!("{n} {}", n * 777), 300, 2261),
    ("HSETEX sessions EX 1000 FIELDS 200", |n| format!("session:{n} user:{n}"), 200, 6443),
    ("ZADD tokens", |n| format!("{n} {n:036}"), 128, 5159),
    ("RPUSH jobs", |n| format!("{}", 100_000 + n), 5000, 25_260),
];

#[test]
fn collections_take_no_more_than_in_redis() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (command, element, count, in_redis) in CASES {
        let elements = Vec::from_iter((0..count).map(element)).join(" ");
        assert!(client.ask(&format!("{command} {elements}")).starts_with("(integer)"));
        let key = command.split(' ').nth(1).expect("a key");
        let usage = client.ask(&format!("MEMORY USAGE {key}"));
        let bytes: u64 = usage.trim_start_matches("(integer) ").parse().expect("a number");
        assert!(bytes * 100 <= in_redis * 115, "{key} takes {bytes} bytes, and {in_redis} in Redis");
    }
}
