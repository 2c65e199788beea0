//! The limit of open files.

use std::process::Command;

use super::{ONE_SHARD, health_says, reply, said, until};
use crate::nodes::{Cluster, Connection, NODES};

/// More than the usual soft limit.
const CROWD: usize = 1_100;
/// Writes of `VALUE_BYTES` that take a new log beyond its first two files.
const WRITES: usize = 60;
const VALUE_BYTES: usize = 100_000;

/// Sets the soft limit of a running process; none: as high as it may be.
fn set_limit(pid: u32, soft: Option<usize>) {
    let prlimit = |words: &[&str]| {
        let done = Command::new("prlimit").args(["--pid", &pid.to_string()]).args(words).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).unwrap().trim().to_owned()
    };
    let hard = || prlimit(&["--nofile", "--output=HARD", "--noheadings"]);
    prlimit(&[&format!("--nofile={}:", soft.map_or_else(hard, |soft| soft.to_string()))]);
}

/// A cluster of one node that was started under `soft:hard`.
fn limited(name: &str, limits: &str) -> Cluster {
    set_limit(std::process::id(), None);
    let mut cluster = Cluster::planned(1, name, &[]);
    cluster.through.insert(0, vec!["prlimit".to_owned(), format!("--nofile={limits}")]);
    cluster.run(0);
    cluster.serves();
    cluster
}

/// Has each write acknowledged on one of these connections.
#[track_caller]
fn write_much(clients: &mut [Connection]) {
    let value = "x".repeat(VALUE_BYTES);
    for n in 0..WRITES {
        let request = format!("*3\r\n$3\r\nSET\r\n$8\r\nlarge:{n:02}\r\n${VALUE_BYTES}\r\n{value}\r\n");
        let mut write = |client: &mut Connection| {
            client.send(&request);
            client.line()
        };
        until(|| clients.iter_mut().map(&mut write).find(|reply| reply == "+OK"), Option::is_some);
    }
}

#[test]
fn a_soft_limit_is_raised_for_more_clients_than_it_allows() {
    let cluster = limited("soft-limit", "1024:");
    let mut crowd: Vec<Connection> = (0..CROWD).map(|_| Connection::open(cluster.ports[0])).collect();
    crowd.iter_mut().for_each(|client| client.send("PING\r\n"));
    crowd.iter_mut().for_each(|client| assert_eq!(client.line(), "+PONG"));
    write_much(&mut crowd[..1]);
    health_says(cluster.ports[0], "good");
}

#[test]
fn maxclients_is_fitted_to_a_hard_limit_and_the_log_keeps_its_share() {
    const HARD: usize = 400;
    let cluster = limited("hard-limit", &format!("{HARD}:{HARD}"));
    let mut client = Connection::open(cluster.ports[0]);
    let setting = reply(&mut client, "CONFIG GET maxclients");
    let fitted: usize = setting.lines().last().unwrap().parse().unwrap();
    assert!((HARD / 4..HARD).contains(&fitted), "{setting}");
    cluster.says(0, &format!("maxclients is {fitted} instead of"));
    let refused = client.ask(&format!("CONFIG SET maxclients {}", fitted + 1));
    assert!(refused.starts_with("-ERR") && refused.ends_with(&format!("try with {fitted}")), "{refused}");
    assert_eq!(client.ask(&format!("CONFIG SET maxclients {fitted}")), "+OK");
    let mut crowd: Vec<Connection> = (0..HARD).map(|_| Connection::open(cluster.ports[0])).collect();
    assert_eq!(crowd[HARD - 1].line(), "-ERR max number of clients reached");
    write_much(std::slice::from_mut(&mut client));
    let health = until(|| reply(&mut client, "CLUSTER HEALTH"), |health| health.contains("at maxclients"));
    assert!(!health.contains("files"), "{health}");
    crowd.remove(0);
    until(|| reply(&mut client, "CLUSTER HEALTH"), |health| health.starts_with("good"));
}

#[test]
fn nodes_that_can_open_no_file_go_on_writing_and_say_so() {
    let mut cluster = Cluster::start("no-descriptors", &ONE_SHARD);
    let open = |port: &u16| {
        let mut client = Connection::open(*port);
        until(|| reply(&mut client, "CLUSTER HEALTH"), |health| health == "good");
        client
    };
    let mut clients: Vec<Connection> = cluster.ports.iter().map(open).collect();
    // What is open stays so.
    (0..NODES).for_each(|n| set_limit(cluster.pid(n), Some(3)));
    write_much(&mut clients);
    let health =
        until(|| reply(&mut clients[0], "CLUSTER HEALTH"), |health| health.contains("no more files"));
    assert!(!health.starts_with("good"), "{health}");
    (0..NODES).for_each(|n| set_limit(cluster.pid(n), None));
    cluster.write(0..10);
    until(|| said(cluster.ports[0], "CLUSTER HEALTH"), |health| health == "good");
    (0..NODES).for_each(|n| cluster.kill(n));
    cluster.run_all();
    cluster.has(0..10);
    for n in 0..WRITES {
        assert_eq!(cluster.ask(&["STRLEN", &format!("large:{n:02}")]), format!(":{VALUE_BYTES}"));
    }
}
