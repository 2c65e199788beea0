//! What operators look at, and whose turn it is to be served: the same on a single node and on the leader of a cluster.
//!
//! All keys have the tag `{a}`, which the node at `port` serves. The expected replies are those of Redis 7.4.

use std::time::Duration;

use slotcast_testkit::client::{Client, LIMIT, connect};
use slotcast_testkit::poll;
use slotcast_wire::frame::Frame;

/// Runs all cases, on a node that leads its keys.
pub fn all(port: u16) {
    on_every_way(port);
    run(
        port,
        &[a_pause_blocks_writers_and_expiry, a_lower_tracking_limit_holds_at_once, memory_figures_agree],
    );
}

/// Runs those that also hold at the standalone port of a follower, and of a node without a replica.
pub fn on_every_way(port: u16) {
    let cases = [
        a_waiter_passes_its_turn_on,
        errors_are_counted_wherever_they_arise,
        transactions_are_counted_when_they_execute,
        the_slow_log_keeps_every_command_and_no_password,
        pipelined_writes_are_all_monitored,
        closed_connections_are_not_listed,
    ];
    run(port, &cases);
}

/// Each case gets an empty node with fresh statistics.
pub fn run(port: u16, cases: &[fn(u16, &mut Client)]) {
    for case in cases {
        let mut admin = connect(port);
        assert_eq!([admin.ask("FLUSHALL"), admin.ask("CONFIG RESETSTAT")], ["OK", "OK"]);
        case(port, &mut admin);
    }
}

/// The reply to a request, unless it is an aggregate; or the whole of it, as redis-cli prints it.
pub fn ask(client: &mut Client, words: &[&str]) -> String {
    client.request(words).unwrap();
    next(client)
}

pub fn next(client: &mut Client) -> String {
    plain(&client.next().expect("a reply"))
}

fn plain(frame: &Frame) -> String {
    frame.as_bytes().map_or_else(|| frame.to_string(), |bytes| String::from_utf8_lossy(bytes).into_owned())
}

/// The elements of an array.
pub fn elements(frame: Frame) -> Vec<Frame> {
    match frame {
        Frame::Array(frames) => frames,
        other => panic!("no array: {other}"),
    }
}

/// A field of INFO; empty if there is none.
pub fn field(client: &mut Client, name: &str) -> String {
    let text = ask(client, &["INFO", "all"]);
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().into()
}

/// A command's calls, rejected calls and failed calls.
pub fn calls(client: &mut Client, command: &str) -> [u64; 3] {
    let line = field(client, &format!("cmdstat_{command}"));
    ["calls=", "rejected_calls=", "failed_calls="].map(|name| {
        line.split(',')
            .find_map(|figure| figure.strip_prefix(name))
            .map_or(0, |count| count.parse().expect("a number"))
    })
}

fn until(client: &mut Client, name: &str, value: &str) {
    let look = || (field(client, name) == value).then_some(()).ok_or(format!("{name} is not {value}"));
    poll::every(Duration::from_millis(2), LIMIT, look);
}

/// A connection for each request, blocked in this order.
fn blocked<const N: usize>(port: u16, admin: &mut Client, requests: [&str; N]) -> [Client; N] {
    until(admin, "blocked_clients", "0");
    std::array::from_fn(|at| {
        let mut client = connect(port);
        client.send(format!("{}\r\n", requests[at]).as_bytes());
        until(admin, "blocked_clients", &(at + 1).to_string());
        client
    })
}

fn a_waiter_passes_its_turn_on(port: u16, admin: &mut Client) {
    admin.ask("SET {a}string x");
    let [mut failing, mut second] =
        blocked(port, admin, ["BRPOPLPUSH {a}queue {a}string 0", "BRPOPLPUSH {a}queue {a}list 0"]);
    admin.ask("LPUSH {a}queue job");
    assert!(next(&mut failing).contains("WRONGTYPE"));
    assert_eq!(next(&mut second), "job");

    // The first is served by another of its keys.
    let [mut both, mut second] = blocked(port, admin, ["BLPOP {a}1 {a}2 0", "BLPOP {a}2 0"]);
    ["MULTI", "RPUSH {a}1 one", "RPUSH {a}2 two", "EXEC"].iter().for_each(|request| drop(admin.ask(request)));
    assert!(next(&mut both).contains("one") && next(&mut second).contains("two"));

    admin.ask("XGROUP CREATE {a}stream g $ MKSTREAM");
    let readers = blocked(port, admin, ["XREADGROUP GROUP g c BLOCK 0 STREAMS {a}stream >"; 3]);
    admin.ask("XGROUP DESTROY {a}stream g");
    readers.into_iter().for_each(|mut reader| assert!(next(&mut reader).contains("NOGROUP")));
    assert_eq!(
        (field(admin, "errorstat_NOGROUP"), calls(admin, "xreadgroup")),
        ("count=3".into(), [3, 0, 3])
    );
}

fn errors_are_counted_wherever_they_arise(port: u16, admin: &mut Client) {
    let histogram = admin.ask("LATENCY HISTOGRAM");
    assert!(
        histogram.contains("config|resetstat") && !histogram.contains("latency|histogram"),
        "{histogram}"
    );
    admin.send(b"SET {a}s -x\r\nINCR {a}s\r\nGET {a}s\r\nDECR {a}n\r\nLPUSH {a}s 1\r\nINCR {a}s\r\nINCR\r\nNOSUCH\r\n");
    assert_eq!((0..8).filter(|_| next(admin).contains("ERR ")).count(), 4);
    admin.send(b"CLIENT REPLY SKIP\r\nINCR {a}s\r\n");
    let counted = ["set", "incr", "get", "decr", "lpush"].map(|command| calls(admin, command));
    assert_eq!(counted, [[1, 0, 0], [3, 1, 3], [1, 0, 0], [1, 0, 0], [1, 0, 1]]);
    let [mut waiter] = blocked(port, admin, ["BLPOP {a}queue 0"]);
    let list = ask(admin, &["CLIENT", "LIST"]);
    let id = list.lines().find(|line| line.contains("flags=b")).and_then(|line| line[3..].split(' ').next());
    assert_eq!(admin.ask(&format!("CLIENT UNBLOCK {} ERROR", id.expect("it is listed"))), "(integer) 1");
    assert!(next(&mut waiter).contains("UNBLOCKED"));
    assert_eq!(calls(admin, "blpop"), [1, 0, 1]);
    let errors = ["ERR", "WRONGTYPE", "UNBLOCKED"].map(|code| field(admin, &format!("errorstat_{code}")));
    assert_eq!(errors, ["count=5", "count=1", "count=1"]);
}

fn transactions_are_counted_when_they_execute(_: u16, admin: &mut Client) {
    let requests = "MULTI,SET {a}s x,INCR {a}s,PING,EXEC,MULTI,GET {a}s,DISCARD,MULTI,SET {a}s y,GET,EXEC";
    requests.split(',').for_each(|request| drop(admin.ask(request)));
    let counted = ["set", "incr", "ping", "get", "exec"].map(|command| calls(admin, command));
    assert_eq!(counted, [[1, 0, 0], [1, 0, 1], [1, 0, 0], [0, 1, 0], [2, 0, 1]]);
    assert_eq!([field(admin, "errorstat_ERR"), field(admin, "errorstat_EXECABORT")], ["count=2", "count=1"]);
}

/// The requests in the slow log, the oldest first, but for those that look at the node.
pub fn slow_log(admin: &mut Client) -> Vec<String> {
    admin.request(&["SLOWLOG", "GET", "-1"]).unwrap();
    let words = |entry| elements(elements(entry).remove(3)).iter().map(plain).collect::<Vec<_>>().join(" ");
    let requests = elements(admin.next().expect("a reply")).into_iter().rev().map(words);
    requests.filter(|request| request != "INFO all").collect()
}

fn the_slow_log_keeps_every_command_and_no_password(port: u16, admin: &mut Client) {
    admin.send(b"CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 100000\r\nSLOWLOG RESET\r\nPING\r\nAUTH nobody secret\r\n");
    admin.send(b"SET {a}1 1\r\nSET {a}2 2\r\nMULTI\r\nGET {a}1\r\nEXEC\r\n");
    (0..9).for_each(|_| drop(next(admin)));
    let [mut waiter] = blocked(port, admin, ["BLPOP {a}queue 0"]);
    let kept = [
        "SLOWLOG RESET",
        "PING",
        "AUTH (redacted) (redacted)",
        "SET {a}1 1",
        "SET {a}2 2",
        "MULTI",
        "GET {a}1",
    ];
    assert_eq!(slow_log(admin), kept);
    admin.ask("RPUSH {a}queue x");
    next(&mut waiter);
    assert!(slow_log(admin).contains(&"BLPOP {a}queue 0".to_owned()));
    assert_eq!(admin.ask("CONFIG SET slowlog-log-slower-than 10000"), "OK");
}

fn pipelined_writes_are_all_monitored(port: u16, admin: &mut Client) {
    let mut monitor = connect(port);
    assert_eq!(monitor.ask("MONITOR"), "OK");
    admin.send(b"SET {a}k 1\r\nGET {a}k\r\nSET {a}k 2\r\nEVAL_RO return 0\r\n");
    for shown in
        [r#""SET" "{a}k" "1""#, r#""GET" "{a}k""#, r#""SET" "{a}k" "2""#, r#""EVAL_RO" "return" "0""#]
    {
        let line = next(&mut monitor);
        assert!(line.ends_with(shown), "{line}");
        next(admin);
    }
}

fn a_pause_blocks_writers_and_expiry(port: u16, admin: &mut Client) {
    let script = "#!lua flags=no-writes\nreturn 1";
    let sha = ask(admin, &["SCRIPT", "LOAD", script]);
    let library = "#!lua name=paused\nredis.register_function{function_name='f', callback=function() return 1 end, flags={'no-writes'}}";
    assert_eq!(ask(admin, &["FUNCTION", "LOAD", library]), "paused");
    // As one, so that the pause begins right behind the write.
    ["MULTI", "SET {a}brief 1 PX 300", "CLIENT PAUSE 600000 WRITE", "EXEC"]
        .iter()
        .for_each(|request| drop(admin.ask(request)));
    let [mut writer, mut scripted] = blocked(port, admin, ["SET {a}k 1", "EVAL return 1 {a}k"]);
    let list = ask(admin, &["CLIENT", "LIST"]);
    let line = list
        .lines()
        .find(|line| line.contains("flags=b") && line.contains("cmd=set "))
        .expect("it is listed");
    assert_eq!(
        admin.ask(&format!("CLIENT UNBLOCK {}", line[3..].split(' ').next().expect("an id"))),
        "(integer) 0"
    );
    for request in
        [["EVAL", script, "1", "{a}k"], ["EVALSHA", &sha, "1", "{a}k"], ["FCALL", "f", "1", "{a}k"]]
    {
        assert_eq!(ask(admin, &request), "(integer) 1");
    }
    // Time for several rounds of expiry.
    std::thread::sleep(Duration::from_millis(600));
    assert_eq!([admin.ask("DBSIZE"), admin.ask("EXISTS {a}brief")], ["(integer) 1", "(integer) 0"]);
    assert_eq!(admin.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!([next(&mut writer), next(&mut scripted)], ["OK", "(nil)"]);
    until(admin, "expired_keys", "1");
    assert_eq!((field(admin, "blocked_clients"), calls(admin, "set")), ("0".into(), [2, 0, 0]));
    assert_eq!(admin.ask("FUNCTION FLUSH"), "OK");
}

fn closed_connections_are_not_listed(port: u16, admin: &mut Client) {
    assert_eq!(admin.ask("ACL SETUSER u on nopass"), "OK");
    for closing in ["CLIENT KILL USER u", "ACL DELUSER u"] {
        let mut clients: Vec<Client> = (0..8).map(|_| connect(port)).collect();
        clients.iter_mut().for_each(|client| assert_eq!(client.ask("AUTH u x"), "OK"));
        // In one write: the others have had no time to notice.
        admin.send(format!("{closing}\r\nCLIENT LIST\r\n").as_bytes());
        let (closed, list) = (next(admin), next(admin));
        assert!(closed.starts_with("(integer)") && !list.contains("user=u "), "{closed} {list}");
    }
}

fn a_lower_tracking_limit_holds_at_once(port: u16, admin: &mut Client) {
    let mut cache = connect(port);
    cache.ask("HELLO 3");
    assert_eq!(cache.ask("CLIENT TRACKING ON"), "OK");
    (0..4).for_each(|n| drop(cache.ask(&format!("GET {{a}}{n}"))));
    assert_eq!(admin.ask("CONFIG SET tracking-table-max-keys 1"), "OK");
    assert_eq!(field(admin, "tracking_total_keys"), "1");
    let mut told = 0;
    while told < 3 {
        told += next(&mut cache).matches("{a}").count();
    }
    assert_eq!((told, cache.ask("PING")), (3, "PONG".into()));
    cache.ask("GET {a}other");
    assert_eq!(field(admin, "tracking_total_keys"), "1");
    assert_eq!(admin.ask("CONFIG SET tracking-table-max-keys 1000000"), "OK");
}

fn memory_figures_agree(_: u16, admin: &mut Client) {
    assert_eq!([admin.ask("SCRIPT FLUSH"), admin.ask("SET {a}k v")], ["OK", "OK"]);
    ask(admin, &["SCRIPT", "LOAD", "return 7"]);
    let names = ["number_of_cached_scripts", "number_of_functions", "migrate_cached_sockets"];
    assert_eq!(names.map(|name| field(admin, name)), ["1", "0", "0"]);
    until(admin, "lazyfree_pending_objects", "0");
    admin.request(&["MEMORY", "STATS"]).unwrap();
    let stats: Vec<String> = elements(admin.next().expect("a reply")).iter().map(plain).collect();
    let stat = |name: &str| {
        stats
            .chunks(2)
            .find(|pair| pair[0] == name)
            .map(|pair| pair[1].replace("(integer) ", ""))
            .expect(name)
    };
    let number = |name| stat(name).parse::<f64>().expect(name);
    assert_eq!(stat("lua.caches"), field(admin, "used_memory_scripts_eval"));
    assert_eq!(number("keys.bytes-per-key"), (number("dataset.bytes") / number("keys.count")).floor());
    assert!(number("lua.caches") >= 8.0 && stat("db.0").contains("overhead.hashtable.expires"));
    assert!(number("overhead.total") > number("startup.allocated") + number("clients.normal"));
    assert_eq!(number("fragmentation"), number("resident.bytes") / number("total.allocated"));
    assert!(number("allocator.allocated") <= number("allocator.active"));
    assert!((0.0..100.0).contains(&number("dataset.percentage")));
}
