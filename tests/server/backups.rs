//! Backups come back whole: values beyond `proto-max-bulk-len`, lost replies, full caches, damaged folders and other servers.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use slotcast_testkit::client::Client;
use slotcast_testkit::proxy::{ANY_PORT, Link, listen, loopback};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;

use crate::node::{Node, succeeds};
use crate::saving::folder;
use crate::tools::refused;

const LOW_LIMIT: &[&str] = &["--proto-max-bulk-len", "1mb"];
const LATER: u64 = 4_102_444_800_000;

fn url(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

#[track_caller]
fn ask(client: &mut Client, line: &str) -> Frame {
    client.send(OwnedArgs::from_iter(line.split(' ')).encoded());
    let reply = client.next().expect("a reply");
    assert!(!matches!(reply, Frame::Error(_)), "{line:.60}: {reply}");
    reply
}

/// Runs the body of a Lua loop for `n` from 1 on, with `v` as a text of so many bytes and more.
fn repeat(client: &mut Client, count: usize, bytes: usize, body: &str) {
    let script = format!(
        "local c, x = redis.call, string.rep('x', {bytes}) for n = 1, {count} do local v = n .. x {body} end"
    );
    client.send(OwnedArgs::from_iter(["EVAL", &script, "0"]).encoded());
    assert_eq!(client.next(), Some(Frame::Null));
}

/// Six keys of 5 MB: more than a request may have at [`LOW_LIMIT`], and more than a part of a file.
fn with_large_values() -> Node {
    let node = Node::start(&[]);
    let client = &mut node.connect();
    let body = "c('rpush', 'list', v) c('sadd', 'set', v) c('zadd', 'sorted', n / 7, v) c('append', 'string', v)
                c('hset', 'hash', n, v) if n < 4 then c('hpexpireat', 'hash', '410244480000' .. n, 'fields', 1, n) end";
    repeat(client, 500, 10_000, body);
    repeat(client, 14_000, 360, "c('xadd', 'stream', n, 'f', v)");
    for line in [
        "ZADD sorted -inf low inf high 1e-300 tiny",
        &format!("PEXPIREAT list {LATER}"),
        "XGROUP CREATE stream few 0",
        "XGROUP CREATE stream many 0",
        "XGROUP CREATECONSUMER stream many idle",
        "XREADGROUP GROUP few ann COUNT 20 STREAMS stream >",
        "XREADGROUP GROUP many bob STREAMS stream >",
        "XCLAIM stream many cy 0 30 RETRYCOUNT 9",
        // These stay pending.
        "XTRIM stream MINID 5",
        "XDEL stream 10 14000",
    ] {
        ask(client, line);
    }
    node
}

/// All that clients can see of those keys, but for consumers' idle times and the layout of a stream.
fn state(node: &Node) -> Vec<Frame> {
    fn comparable(frame: Frame) -> Frame {
        let Frame::Array(all) = frame else { return frame };
        let (mut all, mut kept) = (all.into_iter(), Vec::new());
        while let Some(frame) = all.next() {
            match &frame {
                Frame::Bulk(name) if name.ends_with(b"-time") || name.starts_with(b"radix") => {
                    drop(all.next())
                }
                _ => kept.push(comparable(frame)),
            }
        }
        Frame::Array(kept)
    }
    let fields = format!("HMGET hash {}", Vec::from_iter((1..=500).map(|n| n.to_string())).join(" "));
    let lines = "DBSIZE;DUMP list;DUMP set;DUMP sorted;GET string;XINFO STREAM stream FULL COUNT 0;HLEN hash;\
                 HPEXPIRETIME hash FIELDS 3 1 3 4;PEXPIRETIME list;PEXPIRETIME hash;PEXPIRETIME stream";
    let client = &mut node.connect();
    lines.split(';').chain([&*fields]).map(|line| comparable(ask(client, line))).collect()
}

#[track_caller]
fn assert_state(node: &Node, expected: &[Frame]) {
    assert_eq!(
        state(node).iter().zip(expected).position(|(is, expected)| is != expected),
        None,
        "a reply differs"
    );
}

fn backup(node: &Node, name: &str, flags: &[&str]) -> String {
    let dir = folder(name);
    succeeds(&[&["backup", &url(node.port), &dir], flags].concat());
    dir
}

#[test]
fn large_values_of_every_type_are_restored_and_loaded() {
    let (source, target) = (with_large_values(), Node::start(LOW_LIMIT));
    let (dir, to, expected) = (backup(&source, "large-values", &[]), url(target.port), state(&source));
    target.connect().ask("SET list mine");
    assert!(succeeds(&["restore", &dir, &to]).starts_with("5 keys restored; 1 that exist were kept"));
    assert_eq!(target.connect().ask("GET list"), "\"mine\"");
    assert!(succeeds(&["--load", &dir, "--to", &to, "--replace"]).contains("restored=6"));
    assert_state(&target, &expected);
}

#[test]
fn a_backup_for_valkey_has_the_same_values() {
    let source = with_large_values();
    let file = backup(&source, "for-valkey", &["--format", "valkey"]) + "/keys-1.rdb";
    assert!(fs::read(&file).unwrap().starts_with(b"VALKEY080"));
    assert_state(&Node::start(&["--dir", &folder("from-valkey"), "--load", &file]), &state(&source));
}

#[test]
fn large_values_migrate() {
    let (source, target) = (with_large_values(), Node::start(LOW_LIMIT));
    let (client, expected) = (&mut source.connect(), state(&source));
    client.ask("CONFIG SET proto-max-bulk-len 1mb");
    let migrate = |options| format!("MIGRATE 127.0.0.1 {}  0 30000 {options}", target.port);
    target.connect().ask("SET list mine");
    assert!(client.ask(&migrate("KEYS list set sorted hash string stream")).contains("BUSYKEY"));
    assert_eq!([client.ask(&migrate("REPLACE KEYS list")), client.ask("DBSIZE")], ["OK", "(integer) 0"]);
    // MIGRATE sends the time that is left, not the deadline.
    assert_eq!(target.connect().ask(&format!("PEXPIREAT list {LATER} XX")), "(integer) 1");
    assert_state(&target, &expected);
}

/// A port that leads there. Where `cuts` says so of some replies, they are lost with their connection.
fn lossy(port: u16, cuts: impl Fn(&str) -> bool + Send + Sync + 'static) -> String {
    let cuts = Arc::new(cuts);
    let address = listen(ANY_PORT, move |client| {
        let cuts = cuts.clone();
        async move {
            let mut link = Link::open(client, loopback(port)).await?;
            link.carry_until(|_| false, |replies| cuts(&String::from_utf8_lossy(replies))).await.map(drop)
        }
    });
    address.unwrap().to_string()
}

/// Whether replies end as those of a batch's EXEC do.
fn ends_a_batch(replies: &str) -> bool {
    replies.ends_with(":1\r\n+OK\r\n") || replies.ends_with(":0\r\n+OK\r\n")
}

/// A list of 2 MB and 100 small keys, and their backup.
fn with_a_long_list(name: &str) -> (Node, String) {
    let node = Node::start(&[]);
    repeat(&mut node.connect(), 100, 20_000, "c('rpush', 'list', v) c('set', n, n)");
    let dir = backup(&node, name, &["--no-users"]);
    (node, dir)
}

#[test]
fn lost_replies_double_nothing_and_change_no_count() {
    let ((source, dir), target) = (with_a_long_list("lost-replies"), Node::start(LOW_LIMIT));
    let lost = Arc::new(AtomicUsize::new(0));
    let counter = lost.clone();
    let to = lossy(target.port, move |replies| {
        let is_lost = ends_a_batch(replies) || replies.starts_with("+OK\r\n+OK\r\n");
        counter.fetch_add(is_lost.into(), SeqCst);
        is_lost
    });
    assert!(succeeds(&["restore", &dir, &to]).starts_with("101 keys restored\n"));
    assert!(lost.load(SeqCst) >= 6, "four batches, the renaming and the small keys");
    for line in ["DBSIZE", "DUMP list", "TTL list"] {
        assert!(ask(&mut target.connect(), line) == ask(&mut source.connect(), line), "{line}");
    }
}

#[test]
fn a_value_that_loses_its_first_parts_is_refused_and_the_other_keys_arrive() {
    let ((_, dir), target) = (with_a_long_list("lost-parts"), Node::start(LOW_LIMIT));
    let client = std::sync::Mutex::new(target.connect());
    target.connect().ask("SET list old");
    let to = lossy(target.port, move |replies| {
        if ends_a_batch(replies) {
            repeat(&mut client.lock().unwrap(), 1, 0, "c('del', c('keys', 'list:*partial*')[1])");
        }
        false
    });
    let said = refused(&["restore", &dir, &to, "--replace"]);
    assert!(
        said.starts_with("100 keys restored\n") && said.contains("the key list: its first parts"),
        "{said}"
    );
    assert_eq!(["GET list", "DBSIZE"].map(|line| target.connect().ask(line)), ["\"old\"", "(integer) 101"]);
}

#[test]
fn a_user_who_may_only_restore_gets_values_that_fit_a_request() {
    let ((_, dir), target) = (with_a_long_list("few-rights"), Node::start(&[]));
    target.connect().ask("ACL SETUSER loader on >word ~* +restore +cluster|slots");
    let said = succeeds(&["restore", &dir, &format!("redis://loader:word@{}", url(target.port))]);
    assert!(said.starts_with("101 keys restored\n") && said.contains("counted as they were sent"), "{said}");
    assert_eq!(target.connect().ask("LLEN list"), "(integer) 100");
}

#[test]
fn evicted_keys_do_not_count_as_restored() {
    let (source, target) =
        (Node::start(&[]), Node::start(&["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"]));
    repeat(&mut source.connect(), 1000, 10_000, "c('set', n, v)");
    let said = succeeds(&["restore", &backup(&source, "evicted", &[]), &url(target.port)]);
    let Frame::Integer(left @ 1..500) = ask(&mut target.connect(), "DBSIZE") else { panic!("{said}") };
    assert!(
        said.starts_with(&format!("{left} keys restored; {} were evicted", 1000 - left)),
        "{left}: {said}"
    );
}

#[test]
fn a_check_counts_and_finds_damage() {
    let node = Node::start(&[]);
    let client = &mut node.connect();
    ["MSET a 1 b 2", "SELECT 9", "SET c early"].iter().for_each(|line| drop(ask(client, line)));
    let dir = backup(&node, "checked", &[]);
    let [keys, users, list] = ["keys-1.rdb", "users.acl", "backup.json"].map(|name| format!("{dir}/{name}"));
    fs::write(&users, "# who may log in\n  #user old on\nuser new on nopass\n").unwrap();
    let check = ["backup", "--check", &dir];
    let counts = "3 keys, 0 function libraries and 1 users\ndatabase 0: 2 keys\ndatabase 9: 1 keys\n";
    assert_eq!(succeeds(&check), format!("{dir} is whole: {counts}each shard is from one moment\n"));

    let whole = fs::read(&keys).unwrap();
    client.ask("SET c later");
    fs::copy(backup(&node, "checked-later", &[]) + "/keys-1.rdb", &keys).unwrap();
    assert!(refused(&check).contains("is not this backup's"));
    let mut changed = whole.clone();
    changed[whole.windows(5).position(|bytes| bytes == b"early").unwrap()] ^= 1;
    fs::write(&keys, changed).unwrap();
    assert!(refused(&check).contains("checksum is wrong"));
    fs::remove_file(&keys).unwrap();
    assert!(refused(&check).contains("incomplete"));

    // The list of an earlier release.
    let files = format!(r#"{{"keys-1.rdb": {}, "users.acl": 1}}"#, whole.len());
    fs::write(&list, format!(r#"{{"format": 1, "source": "a:1", "time": 1, "files": {files}}}"#)).unwrap();
    fs::write(&keys, whole).unwrap();
    assert!(succeeds(&check).contains("not from one moment"));
    let said = succeeds(&["restore", &dir, &url(node.port), "--replace"]);
    assert!(said.starts_with("3 keys restored\n") && said.contains("1 users restored"), "{said}");
}
