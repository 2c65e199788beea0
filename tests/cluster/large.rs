//! Values of the greatest length are carried without an election, while others go on; what is longer is refused.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::slot_of;

use crate::migrations::id;
use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};

/// As `proto-max-bulk-len` has it.
const LONGEST: usize = 64 << 20;
/// How long other clients of the shard may stand still, on a machine that does much else.
const GAP: Duration = Duration::from_millis(1000);

/// Who leads the shard of a key, once every shard is led at its home.
fn leader(cluster: &Cluster, key: &str) -> u16 {
    let info = || ask(cluster.ports[0], &["CLUSTER", "INFO"]).unwrap_or_default();
    cluster.eventually("leaderships come home", || info().contains("cluster_size:3"));
    let leads = |port: &&u16| ask(**port, &["SET", key, "small"]).is_ok_and(|reply| reply == "+OK");
    *cluster.ports.iter().find(leads).unwrap()
}

/// Each term of a shard counts once, however late the other nodes hear of it.
pub fn elections(cluster: &Cluster) -> usize {
    let logs = String::from_iter((0..NODES).map(|n| cluster.log(n)));
    let terms = logs.lines().filter_map(|line| {
        let (before, after) = line.split_once(" leads now (term ")?;
        Some((before.split(' ').rfind(|word| word.ends_with(':'))?, after.split_once(')')?.0))
    });
    let count = BTreeSet::from_iter(terms).len();
    assert!(count > 0, "no log names a leader");
    count
}

/// A request of long arguments, sent to the end before anything is read; the reply's first line.
fn send(port: u16, words: &[&[u8]]) -> String {
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
    stream.get_ref().set_read_timeout(Some(LIMIT)).unwrap();
    write!(stream.get_mut(), "*{}\r\n", words.len()).unwrap();
    for word in words {
        write!(stream.get_mut(), "${}\r\n", word.len()).unwrap();
        stream.get_mut().write_all(word).unwrap();
        stream.get_mut().write_all(b"\r\n").unwrap();
    }
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    line.trim_end().to_owned()
}

/// A request that is too long to be sent inline.
fn encoded(words: &[&str]) -> String {
    String::from_utf8(words.iter().collect::<OwnedArgs>().encoded().to_vec()).unwrap()
}

/// How long another client of the shard had to wait for a reply at most, while `work` was done.
fn longest_wait(port: u16, work: impl FnOnce() + Send) -> Duration {
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let others = scope.spawn(|| {
            let (mut client, mut longest) = (Connection::open(port), Duration::ZERO);
            while !done.load(Ordering::Relaxed) {
                let asked = Instant::now();
                assert_eq!(client.ask("SET {tag}other value"), "+OK");
                longest = longest.max(asked.elapsed());
            }
            longest
        });
        let worked = scope.spawn(work).join();
        done.store(true, Ordering::Relaxed);
        worked.unwrap();
        others.join().unwrap()
    })
}

#[test]
fn several_of_the_longest_values_at_once_cause_no_election_and_others_go_on() {
    let cluster = Cluster::start("large", &[]);
    let (port, before) = (leader(&cluster, "{tag}"), elections(&cluster));
    let period: Vec<u8> = (0..=u8::MAX).flat_map(|byte| [byte; 251]).collect();
    let mut value = period.repeat(LONGEST.div_ceil(period.len()));
    value.truncate(LONGEST);
    let waited = longest_wait(port, || {
        thread::scope(|scope| {
            for key in ["{tag}1", "{tag}2", "{tag}3"] {
                let value = &value;
                scope.spawn(move || assert_eq!(send(port, &[b"SET", key.as_bytes(), value]), "+OK"));
            }
        });
    });
    assert_eq!(elections(&cluster), before, "an election");
    assert!(waited < GAP, "others stood still for {waited:?}");
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(b"GET {tag}3\r\n").unwrap();
    let mut reply = vec![0; format!("${LONGEST}\r\n").len() + LONGEST];
    stream.read_exact(&mut reply).unwrap();
    assert!(reply.ends_with(&value));
}

#[test]
fn a_long_mset_and_a_long_transaction_cause_no_election() {
    let cluster = Cluster::start("large-many", &[]);
    let (port, before) = (leader(&cluster, "{tag}"), elections(&cluster));
    let keys: Vec<String> = (0..30_000).map(|n| format!("{{tag}}{n}")).collect();
    let (one, other) = ("1".repeat(1000), "2".repeat(1000));
    let pairs = keys.iter().flat_map(|key| [key.as_str(), &one]);
    let mut client = Connection::open(port);
    client.send(&encoded(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()));
    assert_eq!(client.line(), "+OK");
    assert_eq!(client.ask("MULTI"), "+OK");
    for some in keys.chunks(1000) {
        client.send(&some.iter().map(|key| encoded(&["APPEND", key, &other])).collect::<String>());
        some.iter().for_each(|_| assert_eq!(client.line(), "+QUEUED"));
    }
    assert_eq!(client.ask("EXEC"), format!("*{}", keys.len()));
    keys.iter().for_each(|_| assert_eq!(client.line(), ":2000"));
    assert_eq!(elections(&cluster), before, "an election");
}

#[test]
fn long_messages_reach_other_nodes_without_an_election() {
    let cluster = Cluster::start("large-message", &[]);
    let (port, before) = (leader(&cluster, "{tag}"), elections(&cluster));
    // As long as a subscriber may have waiting (client-output-buffer-limit).
    let message = vec![b'm'; 31 << 20];
    let elsewhere = cluster.ports.iter().find(|other| **other != port).unwrap();
    let mut subscriber = Connection::subscribed(*elsewhere, "SUBSCRIBE news");
    let waited = longest_wait(port, || {
        for _ in 0..3 {
            assert_eq!(send(port, &[b"PUBLISH", b"news", &message]), ":0");
            let lines: Vec<String> = (0..7).map(|_| subscriber.line()).collect();
            assert_eq!((&*lines[2], lines[6].len()), ("message", message.len()));
        }
    });
    assert_eq!(elections(&cluster), before, "an election");
    assert!(waited < GAP, "others stood still for {waited:?}");
}

#[test]
fn what_is_longer_is_refused_with_the_name_of_the_limit() {
    let cluster = Cluster::start("too-large", &[]);
    let port = leader(&cluster, "{tag}");
    let names_it = |reply: String| assert!(reply.contains("proto-max-bulk-len"), "{reply}");
    let value = vec![b'x'; LONGEST + 1];
    names_it(send(port, &[b"SET", b"{tag}", &value]));
    let half = &value[..LONGEST / 2 + (1 << 20)];
    names_it(send(port, &[b"MSET", b"{tag}a", half, b"{tag}b", half]));
    let mut client = Connection::open(port);
    assert_eq!(client.ask("MULTI"), "+OK");
    let half = "x".repeat(half.len());
    for key in ["{tag}a", "{tag}b"] {
        client.send(&format!("*3\r\n$3\r\nSET\r\n$6\r\n{key}\r\n${}\r\n{half}\r\n", half.len()));
        assert_eq!(client.line(), "+QUEUED");
    }
    names_it(client.ask("EXEC"));
    assert_eq!(client.ask("EXISTS {tag}a {tag}b"), ":0");
}

#[test]
fn watched_keys_count_for_the_length_of_a_transaction() {
    let cluster = Cluster::start("large-watched", &["--proto-max-bulk-len", "1mb"]);
    let mut client = Connection::open(leader(&cluster, "{tag}"));
    for n in 0..3 {
        client.send(&encoded(&["WATCH", &format!("{{tag}}{n}{}", "x".repeat(900_000))]));
        assert_eq!(client.line(), "+OK");
    }
    assert_eq!([client.ask("MULTI"), client.ask("SET {tag}a 1")], ["+OK", "+QUEUED"]);
    assert_eq!(client.ask("EXEC"), "-ERR a transaction must not be longer than proto-max-bulk-len");
}

#[test]
fn keys_expire_whose_names_together_are_too_long_for_an_entry() {
    let cluster = Cluster::start("large-names", &[]);
    let port = leader(&cluster, "{tag}");
    // In one script, so that they have one deadline.
    let script = "local name = KEYS[1] .. string.rep('x', 1e6)
                  for n = 1, 70 do redis.call('set', name .. n, 'v', 'px', 1) end return 1";
    let reply = send(port, &[b"EVAL", script.as_bytes(), b"1", b"{tag}"]);
    assert!(reply == ":1" || reply.starts_with("-UNCERTAIN"), "{reply}");
    let has_all =
        |port: &u16| ask(*port, &["INFO", "stats"]).is_ok_and(|text| text.contains("expired_keys:70\r"));
    cluster.eventually("they are removed", || cluster.ports.iter().any(has_all));
}

#[test]
fn elements_are_put_back_that_together_are_too_long_for_an_entry() {
    let cluster = Cluster::start("large-put-back", &[]);
    cluster.is_led_at_home();
    let port = leader(&cluster, "{tag}");
    let element = vec![b'x'; LONGEST / 2 + 1];
    for length in [":1", ":2"] {
        assert_eq!(send(port, &[b"RPUSH", b"{tag}list", &element]), length);
    }
    let version = || cluster.ask(&["VERSION", "{tag}list"]);
    let before = version();
    Connection::open(port).send("BLMPOP 0 1 {tag}list LEFT COUNT 2\r\n");
    cluster.eventually("they are taken", || version() != before);
    cluster.eventually("they are put back", || cluster.ask(&["LLEN", "{tag}list"]) == ":2");
}

#[test]
fn a_slow_read_behind_a_write_causes_no_election() {
    const COUNT: usize = 20_000_000;
    let cluster = Cluster::start("large-read", &[]);
    let (port, before) = (leader(&cluster, "{tag}"), elections(&cluster));
    let mut client = Connection::open(port);
    assert_eq!(client.ask("SADD {tag}set a b"), ":2");
    client.send(&format!("SET {{tag}}a 1\r\nSRANDMEMBER {{tag}}set -{COUNT}\r\n"));
    // On a slow machine the answer is UNCERTAIN. The next write is applied behind the read in any case.
    client.line();
    assert_eq!(cluster.ask(&["SET", "{tag}a", "2"]), "+OK");
    assert_eq!(elections(&cluster), before, "an election");
}

#[test]
fn a_write_that_waits_for_a_slow_reader_of_its_slot_causes_no_election() {
    let cluster = Cluster::start("large-reader", &["--io-threads", "2", "--io-threads-always-active", "yes"]);
    let (port, before) = (leader(&cluster, "{tag}"), elections(&cluster));
    let (mut reader, mut writer) = (Connection::open(port), Connection::open(port));
    assert_eq!([reader.ask("SADD {tag}set a b"), writer.ask("PING")], [":2", "+PONG"]);
    reader.send("SRANDMEMBER {tag}set -20000000\r\n");
    thread::scope(|scope| {
        let read = scope.spawn(|| reader.line());
        while !read.is_finished() {
            writer.ask("INCR {tag}count");
        }
    });
    assert_eq!(cluster.ask(&["SET", "{tag}a", "2"]), "+OK");
    assert_eq!(elections(&cluster), before, "an election");
}

#[test]
fn a_large_slot_moves_while_it_is_written_to() {
    let cluster = Cluster::start("large-slot", &[]);
    let port = leader(&cluster, "{tag}");
    let (before, element) = (elections(&cluster), vec![b'x'; 100_000]);
    for n in 0..100 {
        cluster.ask(&["SETRANGE", &format!("{{tag}}{n}"), "100000", "x"]);
        assert_eq!(send(port, &[b"RPUSH", b"{tag}list", &element]), format!(":{}", n + 1));
    }
    let (target, slot) =
        (*cluster.ports.iter().find(|other| **other != port).unwrap(), slot_of(b"tag").to_string());
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &id(target)];
    assert_eq!(ask(port, &words).unwrap(), "+OK");
    let pushed = Cell::new(100);
    cluster.eventually("it arrives", || {
        pushed.set(pushed.get() + 1);
        assert_eq!(cluster.ask(&["LPUSH", "{tag}list", "new"]), format!(":{}", pushed.get()));
        ask(target, &["STRLEN", "{tag}99"]).unwrap() == ":100001"
    });
    cluster.has_equal_copies();
    assert_eq!(elections(&cluster), before, "an election");
}

#[test]
fn nothing_is_pushed_into_a_backup() {
    let cluster = Cluster::start("large-backup", &[]);
    // More than sockets hold, so that the message comes while the file is being sent.
    for n in 0..48 {
        cluster.ask(&["SETRANGE", &format!("key:{n}"), "1000000", "x"]);
    }
    let port = leader(&cluster, "{tag}");
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
    stream.get_ref().set_read_timeout(Some(LIMIT)).unwrap();
    stream.get_mut().write_all(b"HELLO 3\r\nSUBSCRIBE news\r\nSYNC\r\n").unwrap();
    let mut line = String::new();
    while !line.starts_with("$EOF:") {
        if line.contains("try again") {
            stream.get_mut().write_all(b"SYNC\r\n").unwrap();
        }
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0);
    }
    ask(port, &["PUBLISH", "news", "!"]).unwrap();
    let mut file = Vec::new();
    stream.read_to_end(&mut file).unwrap();
    assert!(file.ends_with(line["$EOF:".len()..].trim_end().as_bytes()));
    assert!(!String::from_utf8_lossy(&file).contains("$4\r\nnews\r\n"));
}
