//! The kinds of outage, each with the alert that has to page within a minute; and failovers, which must not page.

use std::fs;
use std::ops::Range;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::prometheus::{MINUTE, Scrapes, evaluate, scrape};
use super::site::{Site, console_health, exports};
use crate::nodes::{Connection, ask};

const NOT_SERVED: Option<&str> = Some("SlotcastNotServed");
const WRITES_REFUSED: Option<&str> = Some("SlotcastWritesRefused");
const CLIENTS_REFUSED: Option<&str> = Some("SlotcastClientsRefused");
const NO_PAGE: Option<&str> = None;

/// Between two writes of a case's client.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Cases that share a minute.
const AT_ONCE: usize = 6;

/// A name, the number of nodes, the alert that pages, and the fault.
type Case = (&'static str, usize, Option<&'static str>, fn(&mut Site));

const MAIN_KINDS: &[Case] = &[
    ("a leader without a majority", 3, NOT_SERVED, |site| kill(site, 1..3)),
    ("all disks hang", 3, WRITES_REFUSED, |site| hang(site, 0..3)),
    ("a frozen single node", 1, NOT_SERVED, |site| freeze(site, 0..1)),
    ("a single node's disk is full", 1, WRITES_REFUSED, |site| fill(site, 0..1)),
    ("the certificate expires", 1, CLIENTS_REFUSED, |site| {
        site.expire_certificate_in(Duration::from_secs(3))
    }),
    ("the leader dies", 3, NO_PAGE, |site| kill(site, 0..1)),
];

const FURTHER_KINDS: &[Case] = &[
    ("a follower is left alone", 3, NOT_SERVED, |site| kill(site, 0..2)),
    ("a frozen majority", 3, NOT_SERVED, |site| freeze(site, 1..3)),
    ("all nodes are down", 3, NOT_SERVED, |site| kill(site, 0..3)),
    ("all nodes are frozen", 3, NOT_SERVED, |site| freeze(site, 0..3)),
    ("only an empty node is left", 3, NOT_SERVED, leave_an_empty_node),
    ("all disks have failed", 3, NOT_SERVED, fail_disks),
    ("all replicas halt", 3, NOT_SERVED, halt),
    ("a script never ends", 1, NOT_SERVED, run_endless_script),
    ("all requests are paused", 3, NOT_SERVED, |site| site.order("CLIENT PAUSE 600000 ALL")),
    ("writes are paused", 3, WRITES_REFUSED, |site| site.order("CLIENT PAUSE 600000 WRITE")),
    ("all disks are full", 3, WRITES_REFUSED, |site| fill(site, 0..3)),
    ("the followers' disks are full", 3, WRITES_REFUSED, |site| fill(site, 1..3)),
    ("the followers' disks hang", 3, WRITES_REFUSED, |site| hang(site, 1..3)),
    ("a single node's disk hangs", 1, WRITES_REFUSED, |site| hang(site, 0..1)),
    ("a single node cannot save", 1, WRITES_REFUSED, fail_save),
    ("maxmemory", 3, WRITES_REFUSED, exhaust_memory),
    ("maxmemory on a single node", 1, WRITES_REFUSED, exhaust_memory),
    ("maxclients", 3, CLIENTS_REFUSED, |site| site.order("CONFIG SET maxclients 1")),
    ("no descriptors", 3, CLIENTS_REFUSED, exhaust_descriptors),
    ("no descriptors on a single node", 1, NOT_SERVED, exhaust_descriptors),
    ("the Unix socket is gone", 1, CLIENTS_REFUSED, |site| fs::remove_file(site.socket(0)).unwrap()),
    ("the leader freezes", 3, NO_PAGE, |site| freeze(site, 0..1)),
    ("the leader's disk hangs", 3, NO_PAGE, |site| hang(site, 0..1)),
    ("a rolling restart", 3, NO_PAGE, restart_each),
];

#[test]
fn outages_page_and_a_failover_does_not() {
    check(MAIN_KINDS);
}

#[test]
#[ignore = "takes minutes: scripts/test --long"]
fn every_kind_of_outage_pages_and_no_kind_of_failover_does() {
    check(FURTHER_KINDS);
}

#[test]
fn a_leader_that_has_lost_its_majority_counts_as_none() {
    let mut site = Site::start(3);
    kill(&mut site, 1..3);
    let has_failed =
        || ask(site.cluster.ports[0], &["CLUSTER", "INFO"]).unwrap().contains("cluster_state:fail");
    site.cluster.eventually("cluster_state is fail", has_failed);
    assert!(exports(site.metrics_ports[0], "slotcast_leaderless_shards 1"));
    site.run(1);
    site.run(2);
    site.cluster.serves();
    site.exports("slotcast_leaderless_shards 0");
}

/// `ALERT_CASES` chooses cases by parts of their names, with commas between them.
fn check(cases: &[Case]) {
    let chosen = std::env::var("ALERT_CASES").unwrap_or_default();
    let is_chosen = |case: &&Case| chosen.split(',').any(|part| case.0.contains(part));
    let cases: Vec<&Case> = cases.iter().filter(is_chosen).collect();
    let mut failures = Vec::new();
    for cases in cases.chunks(AT_ONCE) {
        scope(|threads| {
            let mut running = Vec::new();
            for case in cases {
                let site = Site::start(case.1);
                running.push(threads.spawn(move || play(site, case)));
            }
            failures.extend(running.into_iter().filter_map(|thread| thread.join().unwrap().err()));
        });
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn play(mut site: Site, (name, _, alert, fault): &Case) -> Result<(), String> {
    let start = Instant::now();
    let scrapes: Vec<Scrapes> = scope(|threads| {
        let mut scrapers = Vec::new();
        for (&port, &metrics_port) in site.cluster.ports.iter().zip(&site.metrics_ports) {
            scrapers.push(threads.spawn(move || scrape(metrics_port, start)));
            threads.spawn(move || keep_writing(port, start + MINUTE));
        }
        fault(&mut site);
        scrapers.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    if alert.is_none() {
        site.cluster.write(0..1);
    }
    evaluate(&scrapes, *alert, &site.cluster.dir).map_err(|error| {
        let health = site.metrics_ports.iter().find_map(|port| console_health(*port));
        format!("{name}: {error}\nhealth: {}", health.unwrap_or_default())
    })
}

/// A node notices a bad disk when it has something to write.
fn keep_writing(port: u16, end: Instant) {
    while Instant::now() < end {
        let _ = ask(port, &["INCR", "count"]);
        sleep(WRITE_INTERVAL);
    }
}

fn kill(site: &mut Site, nodes: Range<usize>) {
    for n in nodes {
        site.cluster.kill(n);
    }
}

fn freeze(site: &Site, nodes: Range<usize>) {
    for n in nodes {
        site.cluster.signal(n, "STOP");
    }
}

fn hang(site: &Site, nodes: Range<usize>) {
    for disk in &site.disks[nodes] {
        disk.hang();
    }
}

/// Takes all room away, and uses up what the logs have allocated ahead.
fn fill(site: &Site, nodes: Range<usize>) {
    for disk in &site.disks[nodes] {
        disk.set_capacity(1);
    }
    let value = "x".repeat(1 << 20);
    let is_refused =
        || !ask(site.cluster.ports[0], &["SET", "large", &value]).is_ok_and(|reply| reply == "+OK");
    site.cluster.eventually("the disk is full", is_refused);
}

/// A replica removes an unfinished snapshot when it starts, and cannot if that is a directory.
fn fail_disks(site: &mut Site) {
    kill(site, 0..3);
    for n in 0..3 {
        fs::create_dir(site.path(&format!("{n}/snapshots/1-1-0.part"))).unwrap();
        site.run(n);
    }
}

fn leave_an_empty_node(site: &mut Site) {
    kill(site, 0..3);
    fs::remove_dir_all(site.path("0")).unwrap();
    site.run(0);
}

fn halt(site: &mut Site) {
    assert_ne!(site.ask("SET key poison"), "+OK");
}

fn run_endless_script(site: &mut Site) {
    Connection::open(site.cluster.ports[0]).send("EVAL \"while true do end\" 1 count\r\n");
}

fn fail_save(site: &mut Site) {
    site.order("CONFIG SET stop-writes-on-bgsave-error yes save \"3600 1\"");
    fs::create_dir(site.path("0/dump.rdb")).unwrap();
    site.ask("BGSAVE");
}

fn exhaust_memory(site: &mut Site) {
    site.ask("SETRANGE large 4000000 x");
    site.order("CONFIG SET maxmemory 3mb");
}

fn exhaust_descriptors(site: &mut Site) {
    let pid = site.cluster.pid(0).to_string();
    assert!(Command::new("prlimit").args(["--pid", &pid, "--nofile=3:"]).status().unwrap().success());
}

fn restart_each(site: &mut Site) {
    for n in 0..3 {
        site.cluster.stop(n);
        site.run(n);
        site.shows("good", "");
    }
}
