//! Crowds of requests for a slot that a slow request holds, at a single node and in a cluster.

use std::time::{Duration, Instant};

use slotcast_testkit::client::{Client, LIMIT, connect};
use slotcast_wire::frame::Frame;

/// Clients that send each kind of request.
const CROWD: usize = 24;
/// A slow read of the slot of `{a}`.
const SLOW: &str = "LCS {a}text {a}text LEN";

/// Pipelines that every port takes.
pub const IN_ONE_SLOT: &[&str] = &[
    "GET {a}key",
    "SET {a}new v",
    "APPEND {a}log x",
    "COPY {a}key {a}copy",
    "BF.ADD {a}filter x",
    "WATCH {a}key",
    "MULTI; GET {a}key; EXEC",
    "MULTI; APPEND {a}log x; EXEC",
    "EVAL_RO return(redis.call(ARGV[1],KEYS[1])) 1 {a}key GET",
    "EVAL return(redis.call(ARGV[1],KEYS[1])) 1 {a}count INCR",
    "BLPOP {a}list 0.01",
    "SCAN 0 COUNT 1000",
    "KEYS *",
    "RANDOMKEY",
];

/// Those that need all keys in one shard. The slot of `b` is locked before that of `{a}`.
pub const ACROSS_SLOTS: &[&str] =
    &["MGET b {a}key", "MULTI; GET b; GET {a}key; EXEC", "SELECT 1; MOVE {a}absent 0"];

pub fn threads(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().count()
}

pub fn has_reply(client: &Client) -> bool {
    client.stream.set_nonblocking(true).unwrap();
    let has_reply = client.stream.peek(&mut [0]).is_ok();
    client.stream.set_nonblocking(false).unwrap();
    has_reply
}

/// Holds the slot of `{a}` for at least about so long, with a transaction that only reads. Its client has yet to take EXEC's reply.
pub fn hold_slot(port: u16, time: Duration) -> Client {
    let mut holder = connect(port);
    assert_eq!(holder.ask("SETRANGE {a}text 999 x"), "(integer) 1000");
    let timed = |_| {
        let began = Instant::now();
        holder.ask(SLOW);
        began.elapsed()
    };
    let fastest = (0..5).map(timed).min().unwrap();
    holder.ask("MULTI");
    for _ in 0..=time.div_duration_f64(fastest) as usize {
        assert_eq!(holder.ask(SLOW), "QUEUED");
    }
    holder.send(b"EXEC\r\n");
    let began = Instant::now();
    loop {
        let mut reader = connect(port);
        reader.send(b"STRLEN {a}text\r\n");
        std::thread::sleep(Duration::from_millis(100));
        if !has_reply(&reader) {
            return holder;
        }
        assert!(began.elapsed() < LIMIT, "the slot is never held");
    }
}

/// Sends each port its pipelines while the node `pid`, which listens at `port`, holds their slot.
pub fn waiters_take_no_threads(pid: u32, port: u16, crowds: &[(u16, &[&str])]) {
    let mut waiters = Vec::new();
    for &(port, pipelines) in crowds {
        for pipeline in pipelines.repeat(CROWD) {
            waiters.push((connect(port), pipeline));
        }
    }
    assert_eq!(connect(port).ask("SET {a}key v"), "OK");
    let mut holder = hold_slot(port, Duration::from_secs(2));
    let before = threads(pid);
    for (waiter, pipeline) in &mut waiters {
        waiter.send(format!("{}\r\n", pipeline.replace("; ", "\r\n")).as_bytes());
    }
    for (port, _) in crowds {
        assert_eq!(connect(*port).ask("EXISTS b"), "(integer) 0");
    }
    assert!(!has_reply(&holder), "the reads of another slot have waited");
    let mut now = before;
    while !has_reply(&holder) {
        assert!(now < before + CROWD, "{before} threads have become {now}");
        std::thread::sleep(Duration::from_millis(20));
        now = threads(pid);
    }
    holder.next();
    for (waiter, pipeline) in &mut waiters {
        for _ in pipeline.split("; ") {
            let reply = waiter.next().unwrap();
            assert!(!matches!(reply, Frame::Error(_)), "{pipeline}: {reply:?}");
        }
    }
    for (word, request) in [("APPEND", "STRLEN {a}log"), ("INCR", "INCRBY {a}count 0")] {
        let sent = waiters.iter().filter(|(_, pipeline)| pipeline.contains(word)).count();
        assert_eq!(holder.ask(request), format!("(integer) {sent}"), "each {word} counts once");
    }
}

/// One pipeline of slow writes frees the slot only for microseconds at a time.
pub fn consecutive_slow_writes_starve_no_reader(port: u16) {
    const WRITES: usize = 500;
    let mut writer = connect(port);
    let members = String::from_iter((0..50_000).map(|n| format!(" {n} {n}")));
    writer.ask(&format!("ZADD {{a}}set{members}"));
    let mut readers = Vec::from_iter((0..WRITES / 2).map(|_| connect(port)));
    writer.send("INCR {a}done\r\nZUNIONSTORE {a}union 2 {a}set {a}set\r\n".repeat(WRITES).as_bytes());
    while readers[0].ask("EXISTS {a}done") != "(integer) 1" {}
    for reader in &mut readers {
        reader.send(b"EXISTS {a}done\r\n");
    }
    for reader in &mut readers {
        reader.next().unwrap();
    }
    let done: usize = readers[0].ask("GET {a}done").trim_matches('"').parse().unwrap();
    assert!(done < WRITES / 2, "the readers have waited for {done} writes");
}
