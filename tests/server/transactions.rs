//! MULTI and WATCH over connections.

use crate::node::Node;

#[test]
fn a_transaction_fails_if_a_watched_key_changed_and_only_then() {
    let node = Node::start(&[]);
    let (mut one, mut other) = (node.connect(), node.connect());
    one.ask("SET k 1");
    assert_eq!(one.ask("WATCH k absent"), "OK");
    assert_eq!(one.ask("MULTI"), "OK");
    assert_eq!(one.ask("INCR k"), "QUEUED");
    other.ask("SET elsewhere 1");
    assert_eq!(one.ask("EXEC"), "1) (integer) 2");
    for change in ["SET k 9", "DEL k", "SET absent 1", "EXPIRE k 100"] {
        other.ask("SET k 1");
        other.ask("DEL absent");
        one.ask("WATCH k absent");
        other.ask(change);
        one.ask("MULTI");
        one.ask("PING");
        assert_eq!(one.ask("EXEC"), "(nil)", "after {change}");
    }
}

#[test]
fn an_absent_key_has_not_changed_by_what_removes_others() {
    let node = Node::start(&[]);
    let (mut one, mut other) = (node.connect(), node.connect());
    for (meanwhile, reply) in [
        ("FLUSHALL", "1) PONG"),
        ("DEL k", "1) PONG"),
        ("SET {k}other v;DEL {k}other", "1) PONG"),
        ("SET {k}other v;SWAPDB 0 1;FLUSHDB", "1) PONG"),
        ("SET k v;FLUSHALL", "(nil)"),
        ("RPUSH {k}list v;RENAME {k}list k;LPOP k", "(nil)"),
        ("SELECT 1;SET k v;SWAPDB 0 1;SELECT 0;FLUSHDB", "(nil)"),
    ] {
        one.ask("WATCH k");
        meanwhile.split(';').for_each(|request| assert!(!other.ask(request).contains("error"), "{request}"));
        one.ask("MULTI");
        one.ask("PING");
        assert_eq!(one.ask("EXEC"), reply, "after {meanwhile}");
    }
}

#[test]
fn an_absent_key_that_came_and_expired_has_changed() {
    let node = Node::start(&["--hz", "1"]);
    let (mut one, mut other) = (node.connect(), node.connect());
    for n in 0..20 {
        one.ask(&format!("WATCH absent{n}"));
        assert_eq!(other.ask(&format!("SET absent{n} 1 PX 1")), "OK");
        // By the log's clock, which every request moves on.
        while other.ask(&format!("EXISTS absent{n}")) != "(integer) 0" {}
        one.ask("MULTI");
        one.ask("PING");
        assert_eq!(one.ask("EXEC"), "(nil)");
    }
}

#[test]
fn reads_of_a_connection_that_says_no_touch_are_no_uses() {
    let node = Node::start(&[]);
    let (mut quiet, mut other) = (node.connect(), node.connect());
    other.ask("SET k v");
    assert_eq!(quiet.ask("CLIENT NO-TOUCH ON"), "OK");
    while other.ask("OBJECT IDLETIME k") == "(integer) 0" {
        assert_eq!(quiet.ask("GET k"), "\"v\"");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    assert_eq!(quiet.ask("TOUCH k"), "(integer) 1");
    assert_eq!(other.ask("OBJECT IDLETIME k"), "(integer) 0");
}

#[test]
fn increments_under_watch_by_many_connections_are_all_counted() {
    let node = Node::start(&[]);
    let rounds = 200;
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = node.connect();
                let mut done = 0;
                while done < rounds {
                    client.ask("WATCH n");
                    let now: i64 = client.ask("GET n").trim_matches('"').parse().unwrap_or(0);
                    client.ask("MULTI");
                    client.ask(&format!("SET n {}", now + 1));
                    done += (client.ask("EXEC") != "(nil)") as i32;
                }
            });
        }
    });
    assert_eq!(node.connect().ask("GET n"), format!("\"{}\"", 4 * rounds));
}

#[test]
fn scripts_that_come_to_further_keys_are_atomic_and_stop_nobody() {
    let node = Node::start(&[]);
    let (rounds, threads) = (300, 4);
    // Each moves one from a key to another that it didn't declare; others change several keys at once meanwhile.
    // Requests are split at spaces, so scripts are written without.
    let script =
        "local n = ARGV[1] % 7 redis.call('decr', 'from' .. n) redis.call('incr', KEYS[1] .. (n + 1) % 7)";
    let script = &script.replace(' ', "\n");
    std::thread::scope(|scope| {
        for thread in 0..threads {
            let mut client = node.connect();
            scope.spawn(move || {
                for round in 0..rounds {
                    let moved = client.ask(&format!("EVAL {script} 1 to {}", round + thread));
                    assert_eq!(moved, "(nil)");
                }
            });
            let mut other = node.connect();
            scope.spawn(move || {
                for round in 0..rounds {
                    assert_eq!(other.ask(&format!("MSET from{round} 0 to{} 0 x 1", 1000 + round)), "OK");
                    other.ask("MULTI");
                    other.ask("GET to3");
                    other.ask("INCR sum");
                    assert!(other.ask("EXEC").contains("(integer)"));
                }
            });
        }
    });
    let mut client = node.connect();
    assert_eq!(client.ask("GET sum"), format!("\"{}\"", rounds * threads));
    let total = "local n = 0 for i = 0, 6 do n = n + redis.call('get', 'to' .. i) end return n";
    let total = total.replace(' ', "\n");
    assert_eq!(client.ask(&format!("EVAL {total} 0")), format!("(integer) {}", rounds * threads));
}
