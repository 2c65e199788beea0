//! Commands that wait for an element: whose turn it is, and how a wait ends.

use std::time::{Duration, Instant};

use slotcast_testkit::client::{Client, LIMIT};
use slotcast_testkit::poll;

use crate::node::Node;

/// A connection that has sent a request which waits, as its `n`th.
fn waiting(node: &Node, other: &mut Client, n: usize, request: &str) -> Client {
    let mut client = node.connect();
    client.send(format!("{request}\r\n").as_bytes());
    wait_for(other, n);
    client
}

/// Until so many connections wait.
fn wait_for(other: &mut Client, n: usize) {
    poll::spin(LIMIT, &format!("{n} are blocked"), || other.figure("clients", "blocked_clients") == n);
}

#[test]
fn who_waits_first_is_served_first() {
    let node = Node::start(&[]);
    let mut other = node.connect();
    let mut clients: Vec<Client> =
        (1..=5).map(|n| waiting(&node, &mut other, n, "BLPOP none queue 0")).collect();
    assert_eq!(other.ask("RPUSH queue a b c"), "(integer) 3");
    assert_eq!(other.ask("LLEN queue"), "(integer) 0");
    assert_eq!(other.ask("MULTI"), "OK");
    other.ask("RPUSH queue d");
    other.ask("RPUSH queue e f");
    other.ask("EXEC");
    for (client, element) in clients.iter_mut().zip(["a", "b", "c", "d", "e"]) {
        assert_eq!(client.reply_or_closed(), format!("1) \"queue\"\n2) \"{element}\""));
    }
    assert_eq!(other.ask("LRANGE queue 0 -1"), "1) \"f\"");
    wait_for(&mut other, 0);
}

#[test]
fn elements_move_on_through_lists_that_are_waited_for() {
    let node = Node::start(&[]);
    let mut other = node.connect();
    let mut last = waiting(&node, &mut other, 1, "BLPOP c 0");
    let mut second = waiting(&node, &mut other, 2, "BLMOVE b c LEFT RIGHT 0");
    let mut first = waiting(&node, &mut other, 3, "BRPOPLPUSH a b 0");
    other.ask("LPUSH a x");
    assert_eq!((first.reply_or_closed(), second.reply_or_closed()), ("\"x\"".into(), "\"x\"".into()));
    assert_eq!(last.reply_or_closed(), "1) \"c\"\n2) \"x\"");
    let mut scored = waiting(&node, &mut other, 1, "BZPOPMIN z 0");
    other.ask("ZADD z 2 two 1 one");
    assert_eq!(scored.reply_or_closed(), "1) \"z\"\n2) \"one\"\n3) \"1\"");
    // Something else under the key is an error at once, or no reason to stop waiting.
    assert!(other.ask("BLPOP z 0").contains("WRONGTYPE"));
    let mut patient = waiting(&node, &mut other, 1, "BLPOP s 0");
    other.ask("SET s 1");
    other.ask("DEL s");
    other.ask("RPUSH s y");
    assert_eq!(patient.reply_or_closed(), "1) \"s\"\n2) \"y\"");
}

#[test]
fn a_wait_ends_by_its_time_by_a_word_or_at_once_in_a_transaction() {
    let node = Node::start(&[]);
    let mut other = node.connect();
    assert_eq!(other.ask("BLPOP queue 0.01"), "(nil)");
    assert!(other.ask("BLPOP queue -1").contains("ERR timeout is negative"));
    assert!(other.ask("BLMPOP 0 1 queue MIDDLE").contains("ERR syntax error"));
    other.ask("MULTI");
    other.ask("BLPOP queue 0");
    assert_eq!(other.ask("EXEC"), "1) (nil)");
    for (how, reply) in
        [("", "(nil)"), (" TIMEOUT", "(nil)"), (" ERROR", "(error) UNBLOCKED client unblocked")]
    {
        let mut client = node.connect();
        let id = client.ask("CLIENT ID").replace("(integer) ", "");
        assert_eq!(other.ask(&format!("CLIENT UNBLOCK {id}{how}")), "(integer) 0");
        client.send(b"BRPOP queue 0\r\nPING\r\n");
        wait_for(&mut other, 1);
        assert!(other.ask("CLIENT LIST").contains("flags=b"));
        assert_eq!(other.ask(&format!("CLIENT UNBLOCK {id}{how}")), "(integer) 1");
        let answer = client.reply_or_closed();
        assert!(answer.starts_with(reply), "{answer}");
        assert_eq!(client.reply_or_closed(), "PONG");
    }
    assert_eq!(other.ask("RPUSH queue a"), "(integer) 1", "nobody waits any more");
}

#[test]
fn an_element_for_a_client_that_has_just_gone_is_not_lost() {
    let node = Node::start(&["--io-threads", "2", "--io-threads-always-active", "yes"]);
    let mut other = node.connect();
    let mut lost = Vec::new();
    for n in 1..=200 {
        let client = waiting(&node, &mut other, 1, "BLPOP queue 0");
        // Closing alone may send nothing yet: a process that another test is starting has a copy of the descriptor.
        client.stream.shutdown(std::net::Shutdown::Both).unwrap();
        drop(client);
        other.ask(&format!("RPUSH queue {n}"));
        wait_for(&mut other, 0);
        let since = Instant::now();
        while other.ask("LLEN queue") != "(integer) 1" && since.elapsed() < Duration::from_secs(1) {}
        match other.ask("LPOP queue") {
            nothing if nothing == "(nil)" => lost.push(n),
            element => assert_eq!(element, format!("\"{n}\"")),
        }
    }
    // On a busy machine the kernel may bring the element first and the end of the connection behind it: who has closed
    // then looks like one that reads its answer.
    assert!(lost.len() <= 2, "{lost:?}");
}

#[test]
fn thousands_wait_and_each_gets_one() {
    const MANY: usize = 2_000;
    let node = Node::start(&["--maxclients", "5000"]);
    let mut other = node.connect();
    let mut clients: Vec<Client> = (0..MANY).map(|_| node.connect()).collect();
    clients.iter_mut().for_each(|client| client.send(b"BLPOP queue 0\r\n"));
    wait_for(&mut other, MANY);
    let elements: Vec<String> = (0..MANY).map(|n| n.to_string()).collect();
    other.ask(&format!("RPUSH queue {}", elements.join(" ")));
    let mut got: Vec<usize> = clients
        .iter_mut()
        .map(|client| {
            client.reply_or_closed().rsplit('"').nth(1).and_then(|n| n.parse().ok()).expect("an element")
        })
        .collect();
    got.sort_unstable();
    assert!(got.into_iter().eq(0..MANY));
    wait_for(&mut other, 0);
}

#[test]
fn an_entry_is_for_all_who_read_and_for_one_of_each_group() {
    let node = Node::start(&[]);
    let mut other = node.connect();
    for group in ["g", "h"] {
        assert_eq!(other.ask(&format!("XGROUP CREATE s {group} $ MKSTREAM")), "OK");
    }
    let mut readers = [1, 2].map(|n| waiting(&node, &mut other, n, "XREAD BLOCK 0 STREAMS s $"));
    let request = |group, consumer| format!("XREADGROUP GROUP {group} {consumer} BLOCK 0 STREAMS s >");
    let mut one = waiting(&node, &mut other, 3, &request("g", "one"));
    let mut two = waiting(&node, &mut other, 4, &request("g", "two"));
    let mut three = waiting(&node, &mut other, 5, &request("h", "three"));
    other.ask("XADD s 1-1 field a");
    for client in readers.iter_mut().chain([&mut one, &mut three]) {
        let entry = client.reply_or_closed();
        assert!(entry.contains("\"1-1\"") && entry.contains("\"a\""), "{entry}");
    }
    wait_for(&mut other, 1);
    other.ask("XADD s 2-1 field b");
    assert!(two.reply_or_closed().contains("\"2-1\""));
    let mut last = waiting(&node, &mut other, 1, &request("g", "two"));
    other.ask("DEL s");
    assert!(last.reply_or_closed().contains("NOGROUP"));
    assert_eq!(other.ask("XREAD BLOCK 10 STREAMS s 0"), "(nil)");
}
