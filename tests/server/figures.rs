//! Figures that operators and dashboards read.

use std::time::Duration;

use slotcast_testkit::client::LIMIT;
use slotcast_testkit::poll;

use crate::node::Node;
use crate::{operator_cases, request_cases};

#[test]
fn requests_begin_and_end_once() {
    let node = Node::start(&["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"]);
    request_cases::all(node.port);
    request_cases::a_monitor_names_the_database_that_a_transaction_has_selected(node.port);
    request_cases::reads_in_a_transaction_are_hits_and_misses(node.port);
    let mut client = node.connect();
    for request in "SET k v,CLIENT NO-TOUCH ON,MULTI,GET k,EXEC,MULTI,SELECT 0,GET k,EXEC".split(',') {
        client.ask(request);
    }
    assert_eq!(client.ask("OBJECT FREQ k"), "(integer) 5", "as a new key has");
}

#[test]
fn operators_see_what_redis_shows_them() {
    let node = Node::start(&["--enable-debug-command", "yes"]);
    operator_cases::all(node.port);
    let mut client = node.connect();
    let changes = client.figure("persistence", "rdb_changes_since_last_save");
    client.ask("SETBIT n 0 0");
    assert_eq!(client.figure("persistence", "rdb_changes_since_last_save"), changes + 1);
    assert_eq!(client.ask("DEBUG SLEEP 0.02"), "OK");
    assert!(client.ask("SLOWLOG GET").contains("SLEEP"));
}

#[test]
fn keys_that_reads_find_and_miss_are_counted() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.ask("SET here 1");
    for request in ["GET here", "EXISTS here nowhere", "MGET nowhere here", "INCR here"] {
        client.ask(request);
    }
    let stats = client.ask("INFO stats");
    assert!(stats.contains("keyspace_hits:3") && stats.contains("keyspace_misses:2"), "{stats}");
    assert_eq!(client.ask("CONFIG RESETSTAT"), "OK");
    let stats = client.ask("INFO stats");
    assert!(stats.contains("keyspace_hits:0") && stats.contains("keyspace_misses:0"), "{stats}");
}

#[test]
fn a_request_half_sent_shows_in_its_connections_line() {
    let node = Node::start(&[]);
    let (mut slow, mut other) = (node.connect(), node.connect());
    slow.ask("CLIENT SETNAME slow");
    slow.send(b"*2\r\n$4\r\nECHO\r\n$9\r\nhalf");
    let has_half = |line: &str| line.contains("name=slow") && line.contains(" qbuf=22 ");
    poll::value(LIMIT, || other.ask("CLIENT LIST"), |list| list.lines().any(has_half));
}

#[test]
fn commands_are_counted_with_their_errors_and_slow_ones_kept() {
    let node = Node::start(&["--slowlog-log-slower-than", "-1"]);
    let mut client = node.connect();
    for request in ["SET k v", "GET k", "GET k", "INCR k", "CLIENT ID", "NOSUCH"] {
        client.ask(request);
    }
    let stats = client.ask("INFO commandstats");
    assert!(
        stats.contains("cmdstat_get:calls=2,usec=") && stats.contains("cmdstat_client|id:calls=1,"),
        "{stats}"
    );
    assert!(
        stats.lines().any(|line| line.contains("cmdstat_incr:calls=1,") && line.contains("failed_calls=1")),
        "{stats}"
    );
    let errors = client.ask("INFO errorstats");
    assert!(errors.contains("errorstat_ERR:count=2"), "{errors}");
    assert!(client.ask("INFO latencystats").contains("latency_percentiles_usec_set:p50="));
    assert!(!client.ask("INFO").contains("cmdstat_"));
    assert_eq!(client.ask("SLOWLOG LEN"), "(integer) 0");
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2"), "OK");
    ["GET a", "GET b", "GET c"].iter().for_each(|request| drop(client.ask(request)));
    assert_eq!(client.ask("SLOWLOG LEN"), "(integer) 2");
    let slow = client.ask("SLOWLOG GET");
    assert!(slow.contains("\"c\"") && !slow.contains("\"b\""), "{slow}");
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than -1"), "OK");
    assert_eq!(
        (client.ask("SLOWLOG RESET"), client.ask("SLOWLOG GET")),
        ("OK".into(), "(empty array)".into())
    );
}

#[test]
fn requests_are_shown_to_a_monitor_and_held_back_while_clients_are_paused() {
    let node = Node::start(&[]);
    let (mut client, mut admin, mut monitor) = (node.connect(), node.connect(), node.connect());
    assert_eq!(monitor.ask("MONITOR"), "OK");
    assert_eq!(client.ask("SET k it's"), "OK");
    let line = monitor.next().expect("a line").to_string();
    assert!(line.ends_with(r#"] "SET" "k" "it's""#) && line.contains(" [0 127.0.0.1:"), "{line}");
    assert_eq!(admin.ask("CLIENT PAUSE 60000 WRITE"), "OK");
    assert_eq!(client.ask("GET k"), "\"it's\"");
    client.send(b"SET k 2\r\n");
    assert_eq!(admin.ask("GET k"), "\"it's\"");
    // A transaction that only reads goes on, a message doesn't.
    assert_eq!((admin.ask("MULTI"), admin.ask("GET k")), ("OK".into(), "QUEUED".into()));
    assert_eq!(admin.ask("EXEC"), "1) \"it's\"");
    let mut sender = node.connect();
    sender.send(b"PUBLISH channel x\r\n");
    sender.stream.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
    assert!(std::io::Read::read(&mut sender.stream, &mut [0]).is_err());
    assert_eq!(admin.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!(client.next().map(|reply| reply.to_string()), Some("OK".into()));
    assert_eq!(admin.ask("CLIENT PAUSE 50"), "OK");
    assert_eq!(client.ask("GET k"), "\"2\"");
}
