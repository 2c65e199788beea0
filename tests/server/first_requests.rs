//! Settings hold from the first request to a node, or to a database.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use slotcast_testkit::client::LIMIT;
use slotcast_testkit::poll;

use crate::node::Node;

/// A request gets ahead of the node's background tasks in only some starts.
const STARTS: usize = 20;
const LFU: [&str; 4] = ["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"];

/// The replies to requests that are sent as soon as a starting node has its socket.
fn first_replies(name: &str, flags: &[&str], requests: &str) -> String {
    let path = std::env::temp_dir().join(format!("slotcast-{name}-{}.sock", std::process::id()));
    let flags = [flags, &["--unixsocket", path.to_str().unwrap()]].concat();
    let mut replies = String::new();
    std::thread::scope(|scope| {
        let node = scope.spawn(|| Node::start(&flags));
        let connect = || UnixStream::connect(&path).map_err(|error| error.to_string());
        let mut stream = poll::every(Duration::from_micros(100), LIMIT, connect);
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream.write_all(format!("{requests}QUIT\r\n").as_bytes()).unwrap();
        stream.read_to_string(&mut replies).unwrap();
        drop(node.join().unwrap());
    });
    std::fs::remove_file(&path).unwrap();
    replies
}

#[test]
fn the_first_write_is_counted_by_the_configured_policy() {
    for _ in 0..STARTS {
        assert_eq!(first_replies("configured", &LFU, "SET k 1\r\nOBJECT FREQ k\r\n"), "+OK\r\n:5\r\n+OK\r\n");
    }
}

#[test]
fn a_policy_that_the_first_request_sets_holds_for_the_second() {
    let requests = "CONFIG SET maxmemory-policy allkeys-lfu lfu-decay-time 0\r\nSET k 1\r\nOBJECT FREQ k\r\n";
    for _ in 0..STARTS {
        assert_eq!(first_replies("set", &[], requests), "+OK\r\n+OK\r\n:5\r\n+OK\r\n");
    }
}

#[test]
fn the_first_write_to_another_database_is_counted_by_the_policy() {
    let node = Node::start(&LFU);
    let mut client = node.connect();
    for database in 1..4 {
        assert_eq!(client.ask(&format!("SELECT {database}")), "OK");
        assert_eq!(client.ask("SET k 1"), "OK");
        assert_eq!(client.ask("OBJECT FREQ k"), "(integer) 5");
    }
}
