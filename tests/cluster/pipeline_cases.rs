//! Clients that write a whole pipeline before they read, as redis-py and phpredis do.

use slotcast_testkit::client::{LIMIT, connect};
use slotcast_wire::args::OwnedArgs;

/// Requests and replies of 30 MB each, far more than the sockets' buffers hold.
pub fn a_long_pipeline_is_answered(port: u16) {
    const PAIRS: usize = 3_000;
    let value = |n: usize| format!("{n:010}").repeat(1_000);
    let mut client = connect(port);
    client.stream.set_write_timeout(Some(LIMIT)).expect("a timeout");
    for n in 0..PAIRS {
        client.send(OwnedArgs::from_iter(["SET", "{a}long", &value(n)]).encoded());
        client.send(b"GET {a}long\r\n");
    }
    for n in 0..PAIRS {
        assert_eq!(client.next().expect("a reply").to_string(), "OK");
        assert!(client.next().expect("a reply").as_bytes() == Some(value(n).as_bytes()), "reply {n}");
    }
}

/// A request that waits for ever holds back no part of the reply before it.
pub fn replies_leave_before_a_blocked_request_waits(port: u16) {
    let mut client = connect(port);
    assert_eq!(client.ask("SETRANGE {a}large 19999999 x"), "(integer) 20000000");
    assert_eq!(client.ask("DEL {a}none"), "(integer) 0");
    // Behind a write, so that a cluster executes the read where the log is applied.
    client.send(b"SET {a}small 1\r\nGET {a}large\r\nBLPOP {a}none 0\r\n");
    assert_eq!(client.next().expect("a reply").to_string(), "OK");
    assert_eq!(client.next().expect("a reply").as_bytes().map(<[u8]>::len), Some(20_000_000));
    assert_eq!(connect(port).ask("DEL {a}large"), "(integer) 1");
}
