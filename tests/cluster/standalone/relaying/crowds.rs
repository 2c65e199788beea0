//! Hundreds of slow reads at once. If each computed on a thread of its own, the leader's heartbeats would get no processor.

use std::fs::{read_dir, read_to_string};
use std::thread;
use std::time::{Duration, Instant};

use super::{RELAY, has_reply, with_a_relay};
use crate::large::elections;
use crate::nodes::{Cluster, reported_figure};
use crate::parking_cases::{ACROSS_SLOTS, IN_ONE_SLOT, waiters_take_no_threads};
use crate::standalone::{OFFSET, Plain, leader};

const READERS: usize = 200;
const LENGTH: usize = 3000;

/// With a text under each reader's number, and its leader.
fn with_texts(name: &str) -> (Cluster, usize) {
    let cluster = with_a_relay(name);
    let leader = leader(&cluster, "0");
    let mut writer = Plain::at(&cluster, leader);
    (0..READERS).for_each(|key| writer.says(&format!("SET {key} {}", "x".repeat(LENGTH)), "OK"));
    (cluster, leader)
}

fn runnable_threads(pid: u32) -> usize {
    let threads = read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads
        .filter(|it| read_to_string(it.path().join("stat")).is_ok_and(|stat| stat.contains(") R ")))
        .count()
}

/// Has all readers ask at a node, so far apart.
fn few_compute_at_once(cluster: &Cluster, (leader, node): (usize, usize), spacing: Duration) {
    let (before, few) = (elections(cluster), 3 * thread::available_parallelism().unwrap().get() + 16);
    let mut readers = [(); READERS].map(|()| Plain::at(cluster, node));
    for (key, reader) in readers.iter_mut().enumerate() {
        reader.send(&format!("LCS {key} {key} LEN"));
        thread::sleep(spacing);
    }
    let reading = thread::spawn(move || readers.map(|mut reader| reader.next()));
    let (began, mut crowded) = (Instant::now(), Duration::ZERO);
    while !reading.is_finished() {
        let look = Instant::now();
        thread::sleep(Duration::from_millis(20));
        if runnable_threads(cluster.pid(leader)) > few {
            crowded += look.elapsed();
        }
    }
    reading.join().unwrap().into_iter().for_each(|reply| assert_eq!(reply, LENGTH.to_string()));
    assert_eq!(elections(cluster), before, "an election");
    // All are awake for a moment when their locks become free.
    assert!(crowded < began.elapsed() / 3, "over {few} threads ran for {crowded:?} of {:?}", began.elapsed());
}

#[test]
fn readers_that_all_get_their_locks_at_once_take_turns() {
    const CALLS: usize = 20;
    let (cluster, leader) = with_texts("crowd-locks");
    let (mut holder, keys) =
        (Plain::at(&cluster, leader), String::from_iter((0..READERS).map(|key| format!(" {{{key}}}"))));
    // A client holds the locks, and then an entry.
    for command in ["EXISTS", "DEL"] {
        holder.ask(&format!("MULTI; {command}{keys}{}", "; LCS 0 0 LEN".repeat(CALLS)));
        let stalls = || reported_figure(cluster.ports[leader], "stats", "eventloop_stalls");
        let before = stalls();
        holder.send("EXEC");
        cluster.eventually("it holds the locks", || stalls() != before);
        few_compute_at_once(&cluster, (leader, leader), Duration::ZERO);
        assert_eq!(holder.next(), format!("[0{}]", format!(" {LENGTH}").repeat(CALLS)));
    }
}

#[test]
fn relayed_reads_take_turns_whether_they_share_messages_or_not() {
    let (cluster, leader) = with_texts("crowd-relayed");
    for spacing in [2, 0].map(Duration::from_millis) {
        few_compute_at_once(&cluster, (leader, RELAY), spacing);
    }
}

#[test]
fn a_relayed_read_does_not_queue_behind_the_leaders_own_clients() {
    let (cluster, leader) = with_texts("crowd-own");
    let mut readers = [(); READERS].map(|()| Plain::at(&cluster, leader));
    readers.iter_mut().for_each(|reader| reader.says("PING", "PONG"));
    (0..).zip(&mut readers).for_each(|(key, reader)| _ = reader.send(&format!("LCS {key} {key} LEN")));
    Plain::at(&cluster, RELAY).says("GET other", "(nil)");
    assert!(readers.iter().filter(|reader| has_reply(reader)).count() < READERS * 3 / 4);
}

#[test]
fn waiters_take_no_threads_of_the_leader_at_any_port() {
    let (cluster, leader) = with_texts("crowd-parked");
    let port = cluster.ports[leader];
    let settings = "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru fill-ack leader";
    Plain::at(&cluster, leader).says(settings, "OK");
    let before = elections(&cluster);
    let crowds = [
        (port, IN_ONE_SLOT),
        (port, &["CLUSTER GETKEYSINSLOT 15495 1"]),
        (port + OFFSET, ACROSS_SLOTS),
        (cluster.ports[RELAY] + OFFSET, IN_ONE_SLOT),
    ];
    waiters_take_no_threads(cluster.pid(leader), port, &crowds);
    assert_eq!(elections(&cluster), before, "an election");
}
