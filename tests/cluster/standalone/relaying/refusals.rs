//! EXEC, MIGRATE and a read without a touch end the same way, whichever node their client has come to.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use slotcast_testkit::client::{Client, connect};

use super::{RELAY, with_a_relay};
use crate::nodes::Cluster;
use crate::standalone::{Plain, leader};

const ABORTED: &str = "(error) EXECABORT Transaction discarded because of:";

/// At the leader's cluster port, and at the standalone ports of the leader, a follower and a node without a replica.
fn clients(cluster: &Cluster) -> [Plain; 4] {
    let leads = leader(cluster, "k");
    [
        Plain(connect(cluster.ports[leads])),
        Plain::at(cluster, leads),
        Plain::at(cluster, (leads + 1) % RELAY),
        Plain::at(cluster, RELAY),
    ]
}

/// For each transaction, [`clients`] that have sent all of it but EXEC.
fn queue(cluster: &Cluster, transactions: &[&str]) -> Vec<[Plain; 4]> {
    let mut queued = Vec::new();
    for requests in transactions {
        let mut clients = clients(cluster);
        for client in &mut clients {
            let replies = client.ask(&format!("MULTI; {requests}"));
            assert!(!replies.contains('-'), "{requests}: {replies}");
        }
        queued.push(clients);
    }
    queued
}

#[track_caller]
fn assert_exec_fails(queued: Vec<[Plain; 4]>, beginning: &str) {
    for mut clients in queued {
        let replies = clients.each_mut().map(|client| client.0.ask("EXEC"));
        assert!(
            replies.iter().all(|reply| reply.starts_with(beginning) && *reply == replies[0]),
            "{replies:#?}"
        );
        for client in &mut clients {
            client.says("PING", "PONG");
        }
    }
}

/// Runs `act` while an overdue script holds the key `k`.
fn while_busy(cluster: &Cluster, act: impl FnOnce()) {
    let [mut runner, mut admin, ..] = clients(cluster);
    admin.says("CONFIG SET busy-reply-threshold 20", "OK");
    runner.send("EVAL redis.call('get',KEYS[1])~while~true~do~end 1 k");
    cluster.eventually("the script is overdue", || Plain::at(cluster, RELAY).ask("DEL {k}absent") == "-BUSY");
    act();
    admin.says("SCRIPT KILL", "OK");
    assert_eq!(runner.next(), "-ERR");
}

#[test]
fn a_refused_exec_is_answered_alike_at_every_node() {
    let cluster = with_a_relay("refused-exec");
    cluster.is_led_at_home();
    let [_, mut admin, _, mut relayed] = clients(&cluster);
    let writes = ["SET k 1", "SET k 1; EVAL return~1 1 k", "SELECT 0; SET k 1"];

    let queued = queue(&cluster, &writes[..1]);
    admin.says("FLUSHALL; IMPORT BEGIN 0 one", "OK; OK");
    assert_exec_fails(queued, "1) (error) READONLY");
    admin.says("IMPORT ABORT 0 one", "OK");

    let queued = queue(&cluster, &[&writes[..], &["EVAL_RO return~1 1 k"]].concat());
    while_busy(&cluster, || {
        assert_exec_fails(queued, &format!("{ABORTED} BUSY"));
        relayed.says("MULTI; GET k; EXEC", "OK; QUEUED; -EXECABORT");
        relayed.says("EVAL return~1 1 k; EVAL_RO return~1 1 k", "-BUSY; -BUSY");
    });

    let queued = queue(&cluster, &writes);
    admin.says(&format!("SET large {}", "x".repeat(120_000)), "OK");
    admin.says("CONFIG SET maxmemory-clients 0 maxmemory 100kb", "OK");
    for mut client in clients(&cluster) {
        client.says("EXISTS large", "1");
        client.says("SET k 1", "-OOM");
    }
    assert_exec_fails(queued, &format!("{ABORTED} OOM"));
    admin.says("EXISTS k", "0");
}

/// Plays the target of a MIGRATE up to its RESTORE, which is left unanswered.
fn await_restore(target: &TcpListener) -> TcpStream {
    let (stream, _) = target.accept().unwrap();
    let mut lines = BufReader::new(&stream).split(b'\n');
    assert!(lines.any(|line| line.unwrap().starts_with(b"INFO")));
    (&stream).write_all(b"$0\r\n\r\n").unwrap();
    assert!(lines.any(|line| line.unwrap().starts_with(b"RESTORE")));
    stream
}

#[test]
fn migrate_answers_once_when_a_script_holds_its_key() {
    let cluster = with_a_relay("refused-migrate");
    cluster.is_led_at_home();
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let requests = format!("MIGRATE 127.0.0.1 {} k 0 60000; PING", target.local_addr().unwrap().port());
    let mut movers = clients(&cluster);
    let mut relayed = Plain::at(&cluster, RELAY);
    relayed.says("SET k 1", "OK");
    let mut restores = Vec::new();
    for mover in &mut movers {
        mover.send(&requests);
        restores.push(await_restore(&target));
    }
    while_busy(&cluster, || {
        // These have read the key before the script began, and cannot remove it.
        for (mover, restore) in movers.iter_mut().zip(&mut restores) {
            restore.write_all(b"+OK\r\n").unwrap();
            assert_eq!([mover.next(), mover.next()], ["-BUSY", "PONG"]);
        }
        // On the leader it cannot even be read.
        for mover in &mut movers[..2] {
            mover.says(&format!("PING; {requests}"), "PONG; -BUSY; PONG");
        }
    });
    relayed.says("GET k", "1");
    relayed.send(&requests);
    await_restore(&target).write_all(b"+OK\r\n").unwrap();
    assert_eq!([relayed.next(), relayed.next()], ["OK", "PONG"]);
    relayed.says(&format!("GET k; {requests}"), "(nil); NOKEY; PONG");
}

#[test]
fn migrate_ends_although_its_key_changes_all_the_time() {
    let cluster = with_a_relay("busy-migrate");
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let request = format!("MIGRATE 127.0.0.1 {} k 0 60000", target.local_addr().unwrap().port());
    let [mut writer, mut steady, _, mut mover] = clients(&cluster);
    writer.says("SET k 1", "OK");
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let steady = std::thread::spawn(move || {
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            steady.ask("INCR k");
        }
    });
    let hits = writer.0.figure("stats", "keyspace_hits");
    mover.send(&request);
    let mut target = Client::over(await_restore(&target));
    let mut restores = 0;
    loop {
        restores += 1;
        // The steady writer may have had no turn.
        writer.ask("INCR k");
        target.stream.write_all(b"+OK\r\n").unwrap();
        if crate::import_cases::shown(&target.frame().unwrap()) == "[DEL k]" {
            break;
        }
    }
    target.stream.write_all(b":1\r\n").unwrap();
    assert_eq!((mover.next(), restores), ("-ERR".into(), 16));
    drop(stop);
    steady.join().unwrap();
    let reads = writer.0.figure("stats", "keyspace_hits") - hits;
    assert_eq!(reads, 2 * (restores + 1), "a PTTL and a DUMP for each try, and no further ones");
    writer.says("EXISTS k", "1");
}

#[test]
fn an_absent_key_s_watch_fails_only_for_that_key() {
    let cluster = with_a_relay("absent-watch");
    let mut other = Plain::at(&cluster, 0);
    for mut client in clients(&cluster) {
        for (meanwhile, expected) in [
            ("SET {k}n 1; DEL {k}n", "[1]"),
            ("SET k 1; DEL k", "(nil)"),
            ("SET {k}n 1; FLUSHALL", "[1]"),
            ("SET k 1; FLUSHALL", "(nil)"),
        ] {
            client.says("DEL k; WATCH k", "0; OK");
            other.ask(meanwhile);
            client.says("MULTI; INCR k; EXEC", &format!("OK; QUEUED; {expected}"));
            other.ask("DEL k");
        }
    }
}

#[test]
fn a_relayed_read_leaves_its_key_untouched_if_its_client_asks() {
    let cluster = with_a_relay("no-touch");
    let mut client = Plain::at(&cluster, RELAY);
    client.says("SET k 1; CLIENT NO-TOUCH ON", "OK; OK");
    let payload = ["RESTORE", "k", "0"].map(|word| word.as_bytes().to_vec());
    client.send("DUMP k");
    let dumped = client.0.next().unwrap().as_bytes().unwrap().to_vec();
    let options = ["REPLACE", "IDLETIME", "100000"].map(|word| word.as_bytes().to_vec());
    client.0.call(payload.into_iter().chain([dumped]).chain(options));
    client.says("GET k; MULTI; GET k; EXEC", "1; OK; QUEUED; [1]");
    let idle = client.ask("OBJECT IDLETIME k");
    assert!(idle.parse::<u32>().unwrap() > 50_000, "{idle}");
}
