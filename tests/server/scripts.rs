//! Scripts on a single node: they run in place, for as long as they take.

use slotcast_testkit::client::Client;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, until};

fn send(client: &mut Client, script: &str) {
    client.send(["EVAL", script, "0"].iter().collect::<OwnedArgs>().encoded());
}

fn next(client: &mut Client) -> String {
    client.next().unwrap().to_string()
}

fn eval(client: &mut Client, script: &str) -> String {
    send(client, script);
    next(client)
}

/// With one thread for all connections, which a script must not keep.
fn impatient() -> Node {
    Node::start(&["--busy-reply-threshold", "20", "--io-threads", "1"])
}

#[test]
fn a_script_that_has_not_written_can_be_killed_and_one_that_has_cannot() {
    let node = impatient();
    let (mut client, mut other) = (node.connect(), node.connect());
    send(&mut client, "while true do pcall(redis.call, 'get', 'a') end");
    until("the node is busy", || other.ask("PING").contains("BUSY"));
    assert!(other.ask("GET a").contains("BUSY") && other.ask("SHUTDOWN").contains("BUSY"));
    assert_eq!(other.ask("SCRIPT KILL"), "OK");
    assert!(next(&mut client).contains("killed by user"));
    assert_eq!(other.ask("PING"), "PONG");
    send(&mut client, "redis.call('set', 'a', 1) while true do end");
    until("the node is busy", || other.ask("GET a").contains("BUSY"));
    assert!(other.ask("SCRIPT KILL").contains("UNKILLABLE"));
    assert_eq!(other.ask("SHUTDOWN NOSAVE"), "closed");
}

#[test]
fn a_script_that_changes_its_thread_does_everything_once_and_is_never_seen_half_done() {
    let node = Node::start(&["--io-threads", "2"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    // INFO cannot be asked under locks.
    let script =
        "local n = redis.call('incr', 'n') redis.call('info', 'server') return n + redis.call('incr', 'n')";
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..100 {
                assert_eq!(eval(&mut client, script), format!("(integer) {}", 4 * round + 3));
            }
        });
        while !writer.is_finished() {
            for request in ["INCRBY n 0", "GET n"] {
                let seen: String = other.ask(request).chars().filter(char::is_ascii_digit).collect();
                assert_eq!(seen.parse().unwrap_or(0) % 2, 0, "{request}");
            }
        }
    });
    assert_eq!(
        [client.ask("MULTI"), client.ask("SET n 0"), eval(&mut client, script), client.ask("INCR n")],
        ["OK", "QUEUED", "QUEUED", "QUEUED"]
    );
    assert_eq!(client.ask("EXEC"), "1) OK\n2) (integer) 3\n3) (integer) 3");
}

#[test]
fn a_short_script_over_a_long_list_is_not_cut_off() {
    let node = impatient();
    let mut client = node.connect();
    eval(
        &mut client,
        "local jobs = {} for n = 1, 2e5 do jobs[#jobs + 1] = n
        if #jobs == 1000 then redis.call('rpush', 'wait', unpack(jobs)) jobs = {} end end",
    );
    eval(
        &mut client,
        "for n = 1, 100 do redis.call('lrem', 'wait', 1, n) redis.call('rpush', 'active', n) end",
    );
    assert_eq!([client.ask("LLEN wait"), client.ask("LLEN active")], ["(integer) 199900", "(integer) 100"]);
}

#[test]
fn a_full_node_refuses_only_the_first_write_that_takes_memory() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    assert_eq!([client.ask("SET lock me"), client.ask("CONFIG SET maxmemory 1")], ["OK", "OK"]);
    assert_eq!(eval(&mut client, "return redis.call('get', 'lock')"), "\"me\"");
    assert!(eval(&mut client, "return redis.call('set', 'a', 1)").contains("OOM command not allowed"));
    assert_eq!(eval(&mut client, "redis.call('del', 'lock') return redis.call('set', 'a', 1)"), "OK");
    let endless = "redis.call('del', 'a') for n = 1, 1e9 do redis.call('set', n, string.rep('x', 1e6)) end";
    assert!(eval(&mut client, endless).contains("OOM Script was ended"));
}

#[test]
fn what_a_script_does_is_tracked_shown_and_counted() {
    let node = Node::start(&[]);
    let (mut client, mut other, mut monitor) = (node.connect(), node.connect(), node.connect());
    client.ask("HELLO 3");
    assert_eq!([client.ask("CLIENT TRACKING ON"), monitor.ask("MONITOR")], ["OK", "OK"]);
    eval(&mut client, "redis.pcall('incrby', 'b', 'x') return redis.call('get', 'a')");
    let lines = [(); 3].map(|()| next(&mut monitor));
    assert!(lines[0].contains("\"EVAL\"") && lines[2].ends_with("[0 lua] \"get\" \"a\""), "{lines:?}");
    assert_eq!(other.ask("SET a 2"), "OK");
    assert!(next(&mut client).contains("invalidate"));
    let stats = other.ask("INFO commandstats");
    let incrby = stats.split("cmdstat_").find(|line| line.starts_with("incrby:")).unwrap();
    assert!(incrby.contains(":calls=1,") && incrby.contains("failed_calls=1"), "{incrby}");
}
