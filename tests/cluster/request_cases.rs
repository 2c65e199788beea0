//! A request begins once and ends once, whichever way it takes: statistics, SLOWLOG, MONITOR and limits.
//!
//! All keys have the tag `{a}`. The expected figures are those of Redis 7.4.

use slotcast_testkit::client::{Client, connect};

use crate::operator_cases::{ask, calls, field, next, run, slow_log};

/// Runs all cases, each on an empty node with fresh statistics.
pub fn all(port: u16) {
    let cases = [
        each_request_is_counted_once,
        all_bytes_that_leave_are_counted,
        pushes_to_an_idle_subscriber_are_counted,
        the_slow_log_has_what_was_slow_wherever_it_executed,
        a_monitor_sees_what_has_run_and_sees_it_once,
        strings_stay_within_their_limit,
    ];
    run(port, &cases);
}

/// Sends requests that are separated by commas one by one; the last reply.
fn each(client: &mut Client, requests: &str) -> String {
    requests.split(',').map(|request| client.ask(request)).fold(String::new(), |_, reply| reply)
}

fn each_request_is_counted_once(_: u16, admin: &mut Client) {
    (0..20).for_each(|_| drop(each(admin, "INCR {a}n,GET {a}n")));
    admin.send(&b"INCR {a}n\r\nGET {a}n\r\n".repeat(5));
    (0..10).for_each(|_| drop(next(admin)));
    each(admin, "MULTI,INCR {a}n,GET {a}n,EXEC,MULTI,GET {a}n,EXEC,MULTI,GET {a}n,DISCARD,GET");
    // With CONFIG RESETSTAT.
    assert_eq!(field(admin, "total_commands_processed"), (1 + 40 + 10 + 4 + 3 + 2).to_string());
    assert_eq!(["incr", "get", "exec"].map(|name| calls(admin, name)), [[26, 0, 0], [27, 1, 0], [2, 0, 0]]);
}

fn all_bytes_that_leave_are_counted(_: u16, admin: &mut Client) {
    (0..100).for_each(|_| drop(each(admin, "SET {a}k v,MULTI,SET {a}k v,EXEC")));
    let round = "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n".len();
    assert_eq!(field(admin, "total_net_output_bytes"), ("+OK\r\n".len() + 100 * round).to_string());
}

fn pushes_to_an_idle_subscriber_are_counted(port: u16, admin: &mut Client) {
    let (mut subscriber, message) = (connect(port), "x".repeat(10_000));
    assert!(subscriber.ask("SUBSCRIBE {a}news").contains("subscribe"));
    for _ in 0..10 {
        assert_eq!(ask(admin, &["PUBLISH", "{a}news", &message]), "(integer) 1");
        assert!(next(&mut subscriber).contains(&message));
    }
    // Bytes are counted after they have left. With this reply, the last push has been.
    assert!(subscriber.ask("UNSUBSCRIBE {a}news").contains("unsubscribe"));
    let sent: usize = field(admin, "total_net_output_bytes").parse().expect("a number");
    assert_eq!(sent / (10 * message.len()), 1, "{sent} bytes");
}

fn the_slow_log_has_what_was_slow_wherever_it_executed(_: u16, admin: &mut Client) {
    let numbers = Vec::from_iter((0..30_000).map(|n| (n * 7_919 % 30_011).to_string()));
    let push = ["RPUSH", "{a}list"].into_iter().chain(numbers.iter().map(String::as_str));
    ask(admin, &Vec::from_iter(push));
    // With less, every request would be timed.
    assert_eq!(each(admin, "CONFIG SET slowlog-log-slower-than 1000,SLOWLOG RESET"), "OK");
    let [write, read, queued] =
        ["STORE {a}to", "LIMIT 0 1", "STORE {a}other"].map(|end| format!("SORT {{a}}list {end}"));
    let script = ["EVAL", "for i = 1, 1e6 do end", "1", "{a}list"];
    admin.ask(&write);
    admin.send(format!("SET {{a}}k v\r\n{read}\r\n").as_bytes());
    (0..2).for_each(|_| drop(next(admin)));
    each(admin, &format!("MULTI,SET {{a}}k v,{queued},EXEC"));
    ask(admin, &script);
    let log = slow_log(admin);
    for slow in [write, read, queued, script.join(" ")] {
        assert_eq!(log.iter().filter(|entry| **entry == slow).count(), 1, "{slow} in {log:?}");
    }
    assert_eq!(admin.ask("CONFIG SET slowlog-log-slower-than 10000"), "OK");
}

fn a_monitor_sees_what_has_run_and_sees_it_once(port: u16, admin: &mut Client) {
    assert_eq!(admin.ask("ACL SETUSER reader on nopass ~* +get +multi +discard"), "OK");
    let (mut monitor, mut reader) = (connect(port), connect(port));
    assert_eq!([monitor.ask("MONITOR"), reader.ask("AUTH reader x")], ["OK", "OK"]);
    assert!(reader.ask("SET {a}k denied").contains("NOPERM"));
    each(&mut reader, "GET {a}k,MULTI,GET {a}discarded,DISCARD");
    each(admin, "MULTI,SET {a}k 1,EXEC,BLPOP {a}none 0.01,EVAL return 1 {a}k,ECHO end");
    let shown = "GET {a}k,MULTI,DISCARD,MULTI,SET {a}k 1,EXEC,BLPOP {a}none 0.01,EVAL return 1 {a}k,ECHO end";
    for request in shown.split(',') {
        let line = next(&mut monitor).replace('"', "");
        assert!(line.ends_with(&format!("] {request}")), "{line} for {request}");
    }
    assert_eq!(admin.ask("ACL DELUSER reader"), "(integer) 1");
}

fn strings_stay_within_their_limit(_: u16, admin: &mut Client) {
    assert_eq!(admin.ask("CONFIG SET proto-max-bulk-len 1mb"), "OK");
    assert_eq!(admin.ask("SETRANGE {a}s 1048575 x"), "(integer) 1048576");
    assert!(admin.ask("APPEND {a}s x").contains("exceeds maximum allowed size"));
    assert!(each(admin, "MULTI,APPEND {a}s x,EXEC").contains("(error)"));
    admin.send(b"SET {a}k v\r\nAPPEND {a}s x\r\n");
    assert!(next(admin) == "OK" && next(admin).contains("exceeds maximum allowed size"));
    assert_eq!(admin.ask("STRLEN {a}s"), "(integer) 1048576");
    assert_eq!(admin.ask("CONFIG SET proto-max-bulk-len 64mb"), "OK");
}

/// Where the keys are on the node that is asked.
pub fn reads_in_a_transaction_are_hits_and_misses(port: u16) {
    let mut client = connect(port);
    each(&mut client, "SET {a}k v,CONFIG RESETSTAT");
    each(&mut client, "MULTI,GET {a}k,GET {a}none,EXEC,MULTI,INCR {a}n,MGET {a}k {a}k {a}none,EXEC");
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(|name| field(&mut client, name)), ["3", "2"]);
}

/// Where there are several databases.
pub fn a_monitor_names_the_database_that_a_transaction_has_selected(port: u16) {
    let (mut monitor, mut client) = (connect(port), connect(port));
    assert_eq!(monitor.ask("MONITOR"), "OK");
    each(&mut client, "MULTI,SELECT 3,DEL {a}k,EXEC");
    let lines = [(); 4].map(|()| next(&mut monitor));
    assert!(lines[2].contains(" [3 ") && lines[2].contains("DEL"), "{lines:?}");
}
