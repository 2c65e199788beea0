//! A single node with `appendonly yes`: what it has acknowledged outlives a kill, and what it does with its log's files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use slotcast_testkit::client::Client;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, binary, until};
use crate::saving::{folder, stop};

const ON: [&str; 4] = ["--appendonly", "yes", "--enable-debug-command", "yes"];

fn start(dir: &str, more: &[&str]) -> Node {
    Node::start(&[&["--dir", dir], &ON[..], more].concat())
}

/// Why it does not start.
fn refusal(dir: &str) -> String {
    refusal_with(dir, &[])
}

fn refusal_with(dir: &str, flags: &[&str]) -> String {
    let ended = Command::new("timeout")
        .args(["20", &binary(), "--port", "0", "--dir", dir])
        .args(ON)
        .args(flags)
        .output();
    let ended = ended.expect("it runs");
    assert_eq!(ended.status.code(), Some(1));
    String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned()
}

fn file(dir: &str, name: &str) -> PathBuf {
    Path::new(dir).join("slotcast-aof").join(name)
}

/// Sends requests, whose words are split at `|` if they have one and else at spaces. None may fail.
fn write(client: &mut Client, requests: &[&str]) {
    for request in requests {
        let reply = client.call(request.split(if request.contains('|') { '|' } else { ' ' }));
        assert!(!reply.contains("(error)"), "{request}: {reply}");
    }
}

/// How many writes have made the first log. Each is a frame: the length of its entries, 8 bytes of checksums, they, and a newline.
fn frames(dir: &str) -> usize {
    let log = fs::read(file(dir, "1.log")).expect("a log");
    let next = |at: &usize| Some(at + 17 + u64::from_le_bytes(*log.get(*at..)?.first_chunk()?) as usize);
    std::iter::successors(next(&0), next).count()
}

fn until_info(node: &Node, line: &str) {
    until(line, || node.connect().ask("INFO persistence").contains(line));
}

/// Kills a node and starts it again: all values, deadlines and versions must be as they were.
fn killed(node: Node, dir: &str) -> Node {
    let before = node.connect().ask("DEBUG DIGEST");
    drop(node);
    let node = start(dir, &[]);
    assert_eq!(node.connect().ask("DEBUG DIGEST"), before);
    node
}

#[test]
fn writes_of_every_kind_outlive_a_kill() {
    let dir = folder("aof-kinds");
    let node = start(&dir, &["--appendfsync", "always"]);
    let (mut client, mut waiter) = (node.connect(), node.connect());
    waiter.send(b"SET before 1\r\nBLMOVE queue taken LEFT LEFT 0\r\n");
    assert_eq!(waiter.next().expect("it does not wait with the one behind it").to_string(), "OK");
    #[rustfmt::skip] // by subject
    write(&mut client, &[
        "SET gone 1", "FLUSHALL", "SET mortal 1 EX 1000", "INCRBYFLOAT number 0.1", "RPUSH queue a b",
        "SADD set a b c d e f g h i j k l", "SPOP set 5", "XADD stream * f v", "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group me STREAMS stream >", "HSET hash brief 1 lasting 2", "HPEXPIRE hash 1 FIELDS 1 brief",
        "SET brief 1 PX 1", "COPY set copied DB 2", "SWAPDB 2 1",
        "MULTI", "SET moved 1", "MOVE moved 1", "SELECT 1", "INCR moved", "SELECT 0", "WAITAOF 1 0 0", "EXEC",
        "EVAL|redis.call('set', 'drawn', math.random(1e9)) redis.call('spop', 'set')|0",
        "EVAL|redis.call('incr', 'long') redis.call('select', 1) redis.call('incr', 'moved')|0",
        "FUNCTION|LOAD|#!lua name=l\nredis.register_function('f', function() return redis.call('incr', 'long') end)",
        "FCALL f 0",
    ]);
    assert_eq!(waiter.next().expect("an element").to_string(), "\"a\"");
    let version = client.ask("VERSION number");
    write(&mut client, &[&format!("SET number compared IFVERSION {}", version.trim_matches('"'))]);
    until("the key expires", || client.ask("INFO stats").contains("expired_keys:1"));
    write(&mut client, &["HSET hash brief again"]);
    let node = killed(node, &dir);
    let mut client = node.connect();
    assert_eq!(client.ask("MGET gone number"), "1) (nil)\n2) \"compared\"");
    write(&mut client, &["BGREWRITEAOF", "SPOP set"]);
    until("the old log is removed", || !file(&dir, "1.log").exists());
    write(&mut client, &["SPOP set", "XADD stream * f v"]);
    let node = killed(node, &dir);
    let mut client = node.connect();
    assert_eq!(client.ask("FCALL f 0"), "(integer) 3");
    assert_eq!((client.ask("SELECT 1"), client.ask("GET moved")), ("OK".into(), "\"3\"".into()));
}

#[test]
fn a_version_that_has_outlasted_a_neighbour_holds_in_a_replay() {
    let dir = folder("aof-vacancy");
    let node = start(&dir, &["--appendfsync", "always"]);
    let mut client = node.connect();
    let set = format!("SET k v IFVERSION {}", client.ask("VERSION k").trim_matches('"'));
    write(&mut client, &["DEL {k}other", &set]);
    assert_eq!(killed(node, &dir).connect().ask("GET k"), "\"v\"");
}

#[test]
fn connections_that_are_ready_together_share_a_write() {
    for fsync in ["everysec", "always"] {
        let dir = folder(&format!("aof-shared-{fsync}"));
        let node = start(&dir, &["--appendfsync", fsync, "--io-threads", "1"]);
        let mut clients: Vec<Client> = (0..40).map(|_| node.connect()).collect();
        clients.iter_mut().for_each(|client| write(client, &["INCR counter"]));
        let (before, pid) = (frames(&dir), Pid::from_raw(node.child.id() as i32));
        kill(pid, Signal::SIGSTOP).expect("a signal");
        waitpid(pid, Some(WaitPidFlag::WUNTRACED)).expect("it stands still");
        clients.iter_mut().for_each(|client| client.send(b"INCR counter\r\n"));
        kill(pid, Signal::SIGCONT).expect("a signal");
        clients.iter_mut().for_each(|client| _ = client.next().expect("a reply"));
        drop(node);
        // The pause may have come within a turn, and the timer for unasked entries may end within the next.
        let writes = frames(&dir) - before;
        assert!(writes <= 4, "{writes} writes under {fsync}");
        assert_eq!(start(&dir, &[]).connect().ask("GET counter"), "\"80\"");
    }
}

#[test]
fn an_expiry_is_written_although_no_reply_waits_for_it() {
    let dir = folder("aof-unasked");
    let node = start(&dir, &[]);
    let mut client = node.connect();
    write(&mut client, &["SET brief 1 PX 50"]);
    until("the log names the key again", || {
        let log = fs::read(file(&dir, "1.log")).expect("a log");
        log.windows(5).filter(|word| word == b"brief").count() == 2
    });
}

#[test]
fn evicted_keys_stay_away_and_a_script_that_never_ended_leaves_nothing() {
    let dir = folder("aof-evicted");
    let node = start(&dir, &["--maxmemory-policy", "allkeys-random"]);
    let mut client = node.connect();
    (0..20).for_each(|n| write(&mut client, &[&format!("SETRANGE {n} 100000 x")]));
    write(&mut client, &["CONFIG SET maxmemory 1mb"]);
    until("keys are evicted", || client.ask("DBSIZE") != "(integer) 20");
    write(&mut client, &["CONFIG SET maxmemory 0 busy-reply-threshold 10"]);
    let size = client.ask("DBSIZE");
    let endless = ["EVAL", "redis.call('set', 'half', 1) while true do redis.call('incr', 'half') end", "0"];
    client.send(OwnedArgs::from_iter(endless).encoded());
    until("it runs for long", || node.connect().ask("PING").contains("BUSY"));
    drop(node);
    let node = start(&dir, &[]);
    let mut client = node.connect();
    assert_eq!(client.ask("GET half"), "(nil)");
    let count = |reply: String| reply["(integer) ".len()..].parse::<u32>().expect("a number");
    assert!((1..=count(size)).contains(&count(client.ask("DBSIZE"))), "a last eviction may have followed");
}

#[test]
fn the_log_is_compacted_while_clients_write() {
    let dir = folder("aof-compacted");
    let node = start(&dir, &["--auto-aof-rewrite-min-size", "0", "--auto-aof-rewrite-percentage", "1"]);
    let is_over = AtomicBool::new(false);
    let count = |database: u32| {
        let (mut client, mut count) = (node.connect(), 0);
        write(&mut client, &[&format!("SELECT {database}")]);
        while !is_over.load(Relaxed) {
            write(&mut client, &["INCR counter"]);
            count += 1;
        }
        count
    };
    let counts = std::thread::scope(|scope| {
        let writers = [0, 0, 1].map(|database| scope.spawn(move || count(database)));
        let compacted = scope.spawn(|| until("it is compacted", || !file(&dir, "1.base").exists())).join();
        is_over.store(true, Relaxed);
        compacted.expect("compacted");
        writers.map(|writer| writer.join().expect("a count"))
    });
    let mut client = node.connect();
    client.send(b"SET last 1\r\nWAITAOF 1 0 0\r\n");
    assert_eq!(
        [(); 2].map(|()| client.next().expect("a reply").to_string()),
        ["OK", "1) (integer) 1\n2) (integer) 0"]
    );
    let node = killed(node, &dir);
    assert_eq!(node.connect().ask("GET counter"), format!("\"{}\"", counts[0] + counts[1]));
}

#[test]
fn a_torn_end_is_cut_off_and_damage_is_refused() {
    let dir = folder("aof-damaged");
    let node = start(&dir, &[]);
    write(&mut node.connect(), &["SET first value", "MULTI", "SET second 2", "SET third 3", "EXEC"]);
    drop(node);
    let (log, whole) = (file(&dir, "1.log"), fs::read(file(&dir, "1.log")).expect("a log"));
    let mut damaged = whole.clone();
    damaged[whole.windows(5).position(|word| word == b"value").expect("the value")] = b'V';
    fs::write(&log, &damaged).expect("damaged");
    assert!(refusal(&dir).contains("1.log cannot be loaded: it is damaged at byte"));
    assert_eq!(fs::read(&log).expect("a log"), damaged);
    fs::write(&log, &whole[..whole.len() - 3]).expect("torn");
    assert!(
        refusal_with(&dir, &["--aof-load-truncated", "no"]).contains("ends in an unfinished write at byte")
    );
    assert_eq!(fs::read(&log).expect("a log").len(), whole.len() - 3);
    let node = start(&dir, &[]);
    assert_eq!(node.connect().ask("MGET first second third"), "1) \"value\"\n2) (nil)\n3) (nil)");
    write(&mut node.connect(), &["SET behind 1"]);
    drop(killed(node, &dir));
    fs::remove_file(file(&dir, "1.base")).expect("removed");
    assert!(refusal(&dir).contains("is missing"));
}

#[test]
fn a_full_disk_refuses_writes_and_acknowledges_none_that_it_lacks() {
    let dir = folder("aof-full");
    let node = with_small_disk(&dir, &ON);
    let (mut writer, mut client) = (node.connect(), node.connect());
    let large = |letter: &str| format!("SET large {}", letter.repeat(600_000));
    write(&mut writer, &[&large("a")]);
    writer.send(OwnedArgs::from_iter(large("b").split(' ')).encoded());
    until_info(&node, "aof_last_write_status:err");
    assert!(client.ask("SET refused 1").starts_with("(error) MISCONF Errors writing to the AOF file"));
    assert_eq!(client.ask("STRLEN large"), "(integer) 600000");
    writer.stream.set_nonblocking(true).expect("a mode");
    assert!(writer.stream.peek(&mut [0]).is_err(), "it is not acknowledged");
    writer.stream.set_nonblocking(false).expect("a mode");
    // The limit is one file's, so a new one has room.
    write(&mut client, &["BGREWRITEAOF"]);
    assert_eq!(writer.next().expect("a reply").to_string(), "OK");
    until_info(&node, "aof_last_write_status:ok");
    write(&mut client, &["SET later 1"]);
    assert_eq!(killed(node, &dir).connect().ask("EXISTS large later refused"), "(integer) 2");
}

#[test]
fn turning_it_on_and_off_takes_all_keys_along() {
    let dir = folder("aof-switched");
    let off = || Node::start(&["--dir", &dir]);
    write(&mut off().connect(), &["SET dumped 1", "SAVE"]);
    write(&mut start(&dir, &[]).connect(), &["SET logged 1"]);
    assert_eq!(off().connect().ask("DBSIZE"), "(integer) 2");
    assert!(!file(&dir, "").exists());
    let node = off();
    write(
        &mut node.connect(),
        &["SET unsaved 1", "CONFIG SET appendonly yes", "SET live 1", "WAITAOF 1 0 0"],
    );
    drop(node);
    let node = start(&dir, &[]);
    write(&mut node.connect(), &["SET last 1", "CONFIG SET appendonly no"]);
    until("the log is removed", || !file(&dir, "").exists());
    drop(node);
    assert_eq!(off().connect().ask("DBSIZE"), "(integer) 5");
}

#[test]
fn a_replaced_dump_counts_after_a_shutdown_and_is_refused_after_a_crash() {
    let dir = folder("aof-replaced");
    let (node, dump) = (start(&dir, &[]), Path::new(&dir).join("dump.rdb"));
    write(&mut node.connect(), &["SET key backed-up", "SAVE", "SET key later"]);
    let backup = fs::read(&dump).expect("a dump");
    stop(killed(node, &dir));
    assert!(fs::read(&dump).expect("a dump").windows(5).any(|word| word == b"later"), "for earlier releases");
    fs::write(&dump, &backup).expect("put back");
    let node = start(&dir, &[]);
    assert_eq!(node.connect().ask("GET key"), "\"backed-up\"");
    write(&mut node.connect(), &["SET key saved", "SAVE", "SET key unsaved"]);
    drop(node);
    fs::write(&dump, &backup).expect("put back");
    assert!(refusal(&dir).contains("move away the one that you do not want"));
    fs::remove_file(&dump).expect("removed");
    assert_eq!(start(&dir, &[]).connect().ask("GET key"), "\"unsaved\"");
}

#[test]
fn a_save_by_a_node_that_never_read_the_log_is_not_passed_over() {
    let dir = folder("aof-foreign");
    let owner = start(&dir, &[]);
    write(&mut owner.connect(), &["SET logged 1"]);
    let other = Node::start(&["--dir", &dir, "--save", ""]);
    drop(owner);
    write(&mut other.connect(), &["SET saved 1", "SAVE"]);
    drop(other);
    assert!(refusal(&dir).contains("move away the one that you do not want"));
}

#[test]
fn a_node_that_keeps_nothing_brings_no_deleted_key_back() {
    for way in ["live", "stopped", "killed"] {
        let dir = folder(&format!("aof-deleted-{way}"));
        let off = || Node::start(&["--dir", &dir]);
        let mut node = start(&dir, &[]);
        write(&mut node.connect(), &["SET token valid"]);
        if way == "live" {
            write(&mut node.connect(), &["CONFIG SET appendonly no"]);
            until("the log is removed", || !file(&dir, "").exists());
        } else {
            if way == "stopped" {
                stop(node)
            } else {
                drop(node)
            }
            stop(off());
            node = off();
        }
        assert_eq!(node.connect().ask("DEL token"), "(integer) 1", "{way}");
        if way == "killed" {
            until("it notices", || Path::new(&dir).join("slotcast-export.outdated").exists());
            drop(node);
        } else {
            stop(node);
        }
        let node = off();
        assert_eq!(node.connect().ask("GET token"), "(nil)", "{way}");
        write(&mut node.connect(), &["SET saved 1", "SAVE"]);
        stop(node);
        stop(start(&dir, &[]));
        let node = off();
        write(&mut node.connect(), &["SET unsaved 1"]);
        stop(node);
        assert_eq!(off().connect().ask("KEYS *"), "1) \"saved\"", "what was asked for stays");
    }
}

/// A node whose files take 1 MiB each.
fn with_small_disk(dir: &str, flags: &[&str]) -> Node {
    let limited = || {
        let mut shell = Command::new("bash");
        shell.args(["-c", "trap '' XFSZ; ulimit -f 1024; exec \"$0\" \"$@\"", &binary()]);
        shell
    };
    Node::start_by(limited, &[&["--dir", dir], flags].concat())
}

/// Sets a value of which such a file takes only one, even compressed.
fn set_large(key: &str) -> String {
    let letters = rand::random_iter::<u8>().map(|byte| char::from(b'0' + byte % 64));
    format!("SET {key} {}", String::from_iter(letters.take(900_000)))
}

#[test]
fn turning_it_off_on_a_full_disk_lets_writes_in_at_once() {
    let on_again = ["CONFIG SET appendonly yes", "SET later 2", "WAITAOF 1 0 0"];
    for (afterwards, flags, keys) in [
        (&[][..], &[][..], "(empty array)"),
        (&["SAVE"], &ON, "1) \"later\""),
        (&on_again, &ON, "1) \"later\""),
    ] {
        let dir = folder(&format!("aof-full-off-{}", afterwards.len()));
        let node = with_small_disk(&dir, &ON);
        let (mut writer, mut client) = (node.connect(), node.connect());
        write(&mut writer, &[&set_large("a")]);
        writer.send(OwnedArgs::from_iter(set_large("b").split(' ')).encoded());
        until_info(&node, "aof_last_write_status:err");
        write(&mut client, &["CONFIG SET appendonly no", "SET later 1"]);
        assert_eq!(writer.next().expect("a reply").to_string(), "OK");
        until_info(&node, "rdb_last_bgsave_status:err");
        assert!(file(&dir, "1.log").exists(), "no other file has its writes");
        write(&mut client, &[&["DEL a b"], afterwards].concat());
        drop(node);
        assert_eq!(Node::start(&[&["--dir", &dir], flags].concat()).connect().ask("KEYS *"), keys);
    }
}

#[test]
fn a_node_starts_without_it_on_a_full_disk() {
    let dir = folder("aof-full-start");
    write(&mut start(&dir, &[]).connect(), &[&set_large("a"), &set_large("b")]);
    stop(with_small_disk(&dir, &[]));
    let node = with_small_disk(&dir, &[]);
    assert_eq!(node.connect().ask("DBSIZE"), "(integer) 2");
    write(&mut node.connect(), &["CONFIG SET appendonly yes"]);
    until_info(&node, "aof_last_bgrewrite_status:err");
    drop(node);
    assert_eq!(start(&dir, &[]).connect().ask("EXISTS b"), "(integer) 1");
}
