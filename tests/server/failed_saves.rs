//! `stop-writes-on-bgsave-error`. The replies under `yes` are those of Redis 7.0.

use std::fs;

use slotcast_testkit::client::Client;

use crate::node::{Node, until};
use crate::saving::folder;

const MISCONF: &str = "MISCONF Redis is configured to save RDB snapshots";

/// A node whose saves fail until the returned folder is removed.
fn unable_to_save(name: &str, flags: &[&str]) -> (Node, String) {
    let dir = folder(name);
    let node = Node::start(&[&["--dir", &dir], flags].concat());
    set_save_rule(&mut node.connect());
    let obstacle = format!("{dir}/dump.rdb");
    fs::create_dir(&obstacle).expect("a folder");
    (node, obstacle)
}

fn set_save_rule(client: &mut Client) {
    client.send(b"CONFIG SET save \"3600 1\"\r\n");
    assert_eq!(client.next().expect("a reply").to_string(), "OK");
}

fn fail_in_background(client: &mut Client) {
    client.ask("BGSAVE");
    until("the save ends", || client.ask("INFO persistence").contains("rdb_bgsave_in_progress:0"));
}

#[test]
fn writes_are_refused_from_a_failed_background_save_until_one_succeeds() {
    let (node, obstacle) = unable_to_save("misconf", &["--stop-writes-on-bgsave-error", "yes"]);
    let mut client = node.connect();
    let mut queuer = node.connect();
    assert!(client.ask("SAVE").contains("ERR"));
    assert_eq!(client.ask("SET a 1"), "OK");
    assert_eq!([queuer.ask("MULTI"), queuer.ask("SET a 2")], ["OK", "QUEUED"]);
    fail_in_background(&mut client);
    assert!(queuer.ask("EXEC").contains(&format!("EXECABORT Transaction discarded because of: {MISCONF}")));
    for (request, expected) in [
        ("SET a 2", MISCONF),
        ("FLUSHALL", MISCONF),
        ("FUNCTION FLUSH", MISCONF),
        ("PING", MISCONF),
        ("EVAL return(redis.call('set','a',2)) 0", MISCONF),
        ("EVAL #!lua\nreturn(1) 0", MISCONF),
        ("EVAL return(redis.call('get','a')) 0", "\"1\""),
        ("EVAL return(redis.call('ping')) 0", "PONG"),
        ("PUBLISH a b", "(integer) 0"),
        ("PFCOUNT none", "(integer) 0"),
        ("MULTI", "OK"),
        ("SET a 2", MISCONF),
        ("EXEC", "previous errors"),
        ("GET a", "\"1\""),
    ] {
        let reply = client.ask(request);
        assert!(reply.contains(expected), "{request}: {reply}");
    }
    fs::remove_dir(obstacle).expect("removed");
    until("it saves again by itself", || client.ask("SET a 3") == "OK");
}

#[test]
fn it_takes_both_an_explicit_yes_and_a_save_rule() {
    let (node, _) = unable_to_save("misconf-default", &[]);
    let mut client = node.connect();
    fail_in_background(&mut client);
    assert_eq!(client.ask("SET a 1"), "OK");
    for (setting, expected) in [
        ("stop-writes-on-bgsave-error yes", MISCONF),
        ("stop-writes-on-bgsave-error no", "OK"),
        ("stop-writes-on-bgsave-error yes save ", "OK"),
    ] {
        assert_eq!(client.ask(&format!("CONFIG SET {setting}")), "OK");
        assert!(client.ask("SET a 1").contains(expected), "{setting}");
    }
}
