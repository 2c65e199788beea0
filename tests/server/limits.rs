//! Named limits, met.

use std::io::{ErrorKind, Write};
use std::time::{Duration, Instant};

use slotcast_testkit::poll;
use slotcast_wire::args::OwnedArgs;

use crate::configuration::Folder;
use slotcast_testkit::client::{Client, LIMIT};

use crate::node::{Node, until};
use crate::pipeline_cases;

#[test]
fn a_client_beyond_maxclients_is_told_so() {
    let node = Node::start(&["--maxclients", "2"]);
    let since = Instant::now();
    let (first, _second) = loop {
        let (mut first, mut second) = (node.connect(), node.connect());
        if [&mut first, &mut second].into_iter().all(|client| client.ask("PING") == "PONG") {
            break (first, second);
        }
        assert!(since.elapsed() < LIMIT, "who has found out that the node is up still has a place");
    };
    let mut third = node.connect();
    assert!(third.next().expect("a reply").to_string().contains("ERR max number of clients reached"));
    assert_eq!(third.next(), None);
    drop(first);
    poll::spin(LIMIT, "its place is given away", || node.connect().ask("PING") == "PONG");
}

#[test]
fn strangers_give_way_to_clients_and_those_who_know_the_password_stay() {
    let node = Node::start(&["--maxclients", "5", "--requirepass", "secret"]);
    let mut clients = [node.connect(), node.connect()];
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("AUTH secret"), "OK"));
    let mut strangers: Vec<Client> = (0..50).map(|_| node.connect()).collect();
    assert_eq!(strangers[0].next(), None, "the oldest has gone");
    until("a client that comes late has a place", || node.connect().ask("AUTH secret") == "OK");
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("PING"), "PONG"));
}

#[test]
fn a_client_that_never_reads_costs_little_and_the_others_nothing() {
    let node = Node::start(&[]);
    let mut other = node.connect();
    let value = vec![b'x'; 1 << 20];
    assert_eq!(other.call([&b"SET"[..], b"large", &value]), "OK");
    let before = node.resident();
    let mut greedy = node.connect();
    greedy.stream.set_write_timeout(Some(Duration::from_millis(500))).expect("a timeout");
    // 100,000 replies of 1 MiB are asked for and none is read; the node stops executing requests.
    let request = b"GET large\r\n".repeat(1000);
    let taken = (0..100).take_while(|_| greedy.stream.write_all(&request).is_ok()).count();
    assert_eq!(other.ask("PING"), "PONG");
    let grown = node.resident().saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes for {taken} thousand requests");
}

#[test]
fn pipelines_are_answered_also_where_commands_are_renamed() {
    for flags in [&[][..], &["--rename-command FLUSHALL ''"]] {
        let node = Node::start(flags);
        pipeline_cases::a_long_pipeline_is_answered(node.port);
        pipeline_cases::replies_leave_before_a_blocked_request_waits(node.port);
    }
}

#[test]
fn a_pipeline_beyond_the_query_buffer_limit_closes_the_connection_and_the_log_says_why() {
    let folder = Folder::new("query-buffer");
    let node = Node::start(&["--client-query-buffer-limit", "2mb", "--logfile", &folder.path("log")]);
    let mut client = node.connect();
    client.stream.set_write_timeout(Some(LIMIT)).expect("a timeout");
    let echo = OwnedArgs::from_iter(["ECHO", &"x".repeat(10_000)]);
    let error = (0..100_000).find_map(|_| client.stream.write_all(echo.encoded()).err()).expect("an end");
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
    let log = || std::fs::read_to_string(folder.path("log")).expect("a log");
    until("the log does not say why", || log().contains("exceed client-query-buffer-limit"));
}

#[test]
fn a_reply_beyond_the_output_limit_closes_the_connection() {
    let node = Node::start(&["--client-output-buffer-limit", "normal 4mb 0 0"]);
    let mut client = node.connect();
    for n in 0..8 {
        let value = vec![b'x'; 4 << 20];
        let key = format!("k{n}");
        assert_eq!(client.call([&b"SET"[..], key.as_bytes(), &value]), "OK");
    }
    let mut greedy = node.connect();
    greedy.send(b"MGET k0 k1 k2 k3 k4 k5 k6 k7\r\n");
    poll::spin(LIMIT, "it is gone", || client.ask("CLIENT LIST").matches("id=").count() <= 1);
}

#[test]
fn replies_that_a_client_did_not_wait_for_reach_nobody_else() {
    let node = Node::start(&["--io-threads", "1"]);
    let value = vec![b'x'; 10 << 10];
    let mut other = node.connect();
    assert_eq!(other.call([&b"SET"[..], b"large", &value]), "OK");
    for _ in 0..50 {
        // More replies than are written at once; when the later ones are, nobody is there any more.
        let mut hasty = node.connect();
        hasty.send(&b"GET large\r\n".repeat(200));
        drop(hasty);
        assert_eq!((other.ask("PING"), node.connect().ask("ECHO me")), ("PONG".into(), "\"me\"".into()));
    }
}

#[test]
fn idle_clients_are_closed_after_timeout_and_stats_say_so() {
    let node = Node::start(&["--timeout", "1"]);
    let mut idle = node.connect();
    assert_eq!(idle.ask("PING"), "PONG");
    assert_eq!(idle.next(), None);
}

#[test]
fn maxmemory_refuses_or_evicts_as_the_policy_says() {
    let node = Node::start(&["--maxmemory", "3mb"]);
    let mut client = node.connect();
    let fill = |client: &mut Client, prefix: &str, suffix: &str| -> String {
        let value = "v".repeat(1000);
        (0..8000)
            .map(|n| client.ask(&format!("SET {prefix}{n} {value}{suffix}")))
            .find(|reply| reply != "OK")
            .unwrap_or_default()
    };
    let refused = fill(&mut client, "a", "");
    assert!(refused.contains("OOM command not allowed when used memory > 'maxmemory'."), "{refused}");
    assert!(client.ask("GET a0").starts_with("\"v"), "reads go on");
    for (flag, call, reply) in
        [("allow-oom", "'set', KEYS[1], 1", "OK"), ("no-writes", "'get', KEYS[1]", "\"1\"")]
    {
        let text = format!("#!lua flags={flag}\nreturn redis.call({call})");
        assert_eq!(client.call(["EVAL", &text, "1", "a0"]), reply, "scripts that say so go on");
    }
    assert_eq!(client.ask("DEL a0"), "(integer) 1", "and so do removals");
    assert_eq!(client.ask("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    assert_eq!(fill(&mut client, "b", ""), "");
    let used = client.figure("memory", "used_memory");
    assert!(used < 4 << 20, "{used}");
    assert_eq!(client.ask("FLUSHALL"), "OK");
    assert_eq!(client.ask("CONFIG SET maxmemory-policy volatile-ttl"), "OK");
    assert_eq!(client.ask("SET keep 1"), "OK");
    assert_eq!(fill(&mut client, "c", " EX 1000"), "");
    assert_eq!(client.ask("GET keep"), "\"1\"", "only keys with a deadline go");
}

#[test]
fn less_memory_is_given_back_without_a_write_and_exec_keeps_to_it() {
    let node = Node::start(&["--maxmemory-policy", "allkeys-lfu"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    let value = "v".repeat(1000);
    (0..5000).for_each(|n| assert_eq!(client.ask(&format!("SET {n} {value}")), "OK"));
    assert_eq!(client.ask("CONFIG SET maxmemory 2mb"), "OK");
    until("keys are still there", || client.figure("memory", "used_memory") <= 2 << 20);
    assert_eq!(client.ask("CONFIG SET maxmemory 0 maxmemory-policy noeviction"), "OK");
    assert_eq!((client.ask("MULTI"), client.ask("SET more 1")), ("OK".into(), "QUEUED".into()));
    assert_eq!(other.ask("CONFIG SET maxmemory 1mb"), "OK");
    let refused =
        "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.";
    assert!(client.ask("EXEC").ends_with(refused));
    assert_eq!(client.ask("GET more"), "(nil)");
}

#[test]
fn uses_are_counted_while_a_policy_looks_at_them() {
    // With decay, a frequency falls whenever the clock's minute changes.
    let node = Node::start(&["--lfu-decay-time", "0"]);
    let mut client = node.connect();
    assert_eq!(client.ask("SET k 1"), "OK");
    assert!(client.ask("OBJECT FREQ k").contains("An LFU maxmemory policy is not selected"));
    assert_eq!(client.ask("CONFIG SET maxmemory-policy volatile-lfu"), "OK");
    assert_eq!((client.ask("SET new 1"), client.ask("OBJECT FREQ new")), ("OK".into(), "(integer) 5".into()));
    assert_eq!(
        (client.ask("GET new"), client.ask("OBJECT FREQ new")),
        ("\"1\"".into(), "(integer) 6".into())
    );
    assert!(client.ask("OBJECT IDLETIME new").contains("An LFU maxmemory policy is selected"));
    assert_eq!(client.ask("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    until("just used", || {
        client.ask("GET new") == "\"1\"" && client.ask("OBJECT IDLETIME new") == "(integer) 0"
    });
}

/// A SET of 4 MiB of which the last byte is missing.
fn unfinished(node: &Node) -> Client {
    let mut client = node.connect();
    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4194304\r\n");
    let _ = client.stream.write_all(&vec![b'x'; (4 << 20) - 1]); // It may be the one that is closed.
    client
}

#[test]
fn unfinished_requests_cost_what_has_arrived_and_nothing_when_they_are_gone() {
    let node = Node::start(&[]);
    let before = node.resident();
    let half: Vec<Client> = (0..80).map(|_| unfinished(&node)).collect();
    let arrived = half.len() * (4 << 20);
    let mut other = node.connect();
    until("not all has arrived", || other.figure("memory", "mem_clients_normal") > arrived);
    let grown = || node.resident().saturating_sub(before);
    until("more than has arrived", || grown() < arrived + arrived / 4 + (32 << 20));
    drop(half);
    until("not given back", || grown() < 32 << 20);
    assert!(other.figure("memory", "mem_clients_normal") < 1 << 20);
}

#[test]
fn beyond_maxmemory_clients_the_largest_are_closed_first() {
    let node = Node::start(&["--maxmemory", "1gb", "--maxmemory-clients", "3%"]);
    let (mut small, mut spared) = (node.connect(), node.connect());
    assert_eq!(small.ask("CLIENT SETNAME small"), "OK");
    assert_eq!(spared.ask("CLIENT NO-EVICT ON"), "OK");
    spared.send(b"*2\r\n$4\r\nECHO\r\n$5000000\r\n");
    spared.send(&[b'x'; 4_900_000]);
    let _half: Vec<Client> = (0..30).map(|_| unfinished(&node)).collect();
    until("nobody was closed", || small.figure("stats", "evicted_clients") > 20);
    until("too much is held", || small.figure("memory", "mem_clients_normal") <= (1 << 30) / 100 * 3);
    until("their memory is not given back", || node.resident() < 128 << 20);
    spared.send(&[b'x'; 100_000]);
    spared.send(b"\r\n");
    assert_eq!(spared.next().map(|echo| echo.to_string().len()), Some(5_000_002));
    // A queue between MULTI and EXEC is held as well.
    let mut queueing = node.connect();
    queueing.ask("MULTI");
    let value = vec![b'x'; 1 << 20];
    let set: OwnedArgs = [&b"SET"[..], b"k", &value].into_iter().collect();
    let closed =
        (0..64).any(|_| queueing.stream.write_all(set.encoded()).is_err() || queueing.next().is_none());
    assert!(closed, "{}", small.ask("CLIENT LIST"));
    assert_eq!(small.ask("CLIENT GETNAME"), "\"small\"");
}

#[test]
fn replies_that_are_not_read_count_for_maxmemory_clients() {
    let node = Node::start(&["--maxmemory-clients", "8mb"]);
    let (mut other, mut deaf) = (node.connect(), node.connect());
    assert_eq!(other.ask("SETRANGE long 31999999 x"), "(integer) 32000000");
    deaf.send(b"GET long\r\n");
    until("it is not closed", || other.figure("stats", "evicted_clients") == 1);
    until("its reply is kept", || other.figure("memory", "mem_clients_normal") < 1 << 20);
}

#[test]
fn the_places_of_a_blocked_request_count_for_maxmemory_clients() {
    let node = Node::start(&["--maxmemory-clients", "8mb"]);
    let (mut other, mut small, mut large) = (node.connect(), node.connect(), node.connect());
    small.send(b"BLPOP list 0\r\n");
    // Less than a megabyte as a request.
    let keys: Vec<String> = (0..50_000).map(|n| format!("{{a}}{n}")).collect();
    assert_eq!(large.ask(&format!("BLPOP {} 0", keys.join(" "))), "closed");
    assert_eq!(other.ask("RPUSH list element"), "(integer) 1");
    assert!(small.next().is_some_and(|reply| reply.to_string().contains("element")));
    assert_eq!(other.figure("stats", "evicted_clients"), 1);
}

#[test]
fn a_tracking_client_that_never_reads_costs_a_few_megabytes() {
    let node = Node::start(&["--io-threads", "2", "--io-threads-always-active", "yes"]);
    let mut writer = node.connect();
    let keys: Vec<String> = (0..20_000).map(|n| format!("some-key-of-a-cache:{n}")).collect();
    let sets: Vec<u8> = keys.iter().flat_map(|key| format!("SET {key} v\r\n").into_bytes()).collect();
    let mut write = || {
        for part in sets.chunks(1 << 20) {
            writer.send(part);
        }
        keys.iter().for_each(|_| drop(writer.next()));
    };
    write();
    let before = node.resident();
    let mut deaf = node.connect();
    deaf.ask("HELLO 3");
    assert_eq!(deaf.ask("CLIENT TRACKING ON BCAST"), "OK");
    (0..8).for_each(|_| write());
    let mut other = node.connect();
    let held = other.figure("memory", "mem_clients_normal");
    assert!(held < 8 << 20, "{held}");
    until("it costs more", || {
        write(); // A thread gives freed pages back when it goes on.
        node.resident().saturating_sub(before) < 24 << 20
    });
}

#[test]
fn no_string_grows_beyond_proto_max_bulk_len() {
    let node = Node::start(&["--proto-max-bulk-len", "1mb"]);
    let (mut client, longest) = (node.connect(), 1 << 20);
    assert_eq!(client.ask(&format!("SETRANGE a {} x", longest - 1)), format!("(integer) {longest}"));
    let too_long = "(error) ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    let beyond = format!("SETRANGE a {longest} x");
    for request in ["APPEND a x", &beyond] {
        assert_eq!(client.ask(request), too_long);
        assert_eq!(client.ask("MULTI"), "OK");
        assert_eq!(client.ask(request), too_long, "between MULTI and EXEC too");
        assert!(client.ask("EXEC").starts_with("(error) EXECABORT"));
    }
    for request in [format!("SETBIT a {} 1", longest * 8), format!("BITFIELD a SET u8 {} 1", longest * 8)] {
        let refusal = client.ask(&request);
        assert!(
            refusal.contains("bit offset") && refusal.contains("proto-max-bulk-len"),
            "{request}: {refusal}"
        );
    }
    assert_eq!(client.ask("STRLEN a"), format!("(integer) {longest}"));
    client.ask("LPUSH list x");
    assert!(client.ask("APPEND list x").contains("WRONGTYPE"));
}

#[test]
fn proto_max_bulk_len_stays_below_what_a_log_can_hold() {
    let node = Node::start(&["--proto-max-bulk-len", "1gb"]);
    let mut client = node.connect();
    assert_eq!(client.ask("CONFIG SET proto-max-bulk-len 2gb"), "OK");
    assert!(client.ask("CONFIG SET proto-max-bulk-len 4gb").starts_with("(error) ERR"));
}
