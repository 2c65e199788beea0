//! CLUSTER HEALTH, and what else tells operators and their tools of the copies.

use std::path::{Path, PathBuf};
use std::process::Command;

use slotcast_testkit::poll;
use slotcast_testkit::ports::ports;

use crate::nodes::{Cluster, Connection, LIMIT, ask, reported_figure};

/// What a node says of the cluster: a word, then sentences.
pub fn health(port: u16) -> Vec<String> {
    let mut connection = Connection::open(port);
    connection.send("CLUSTER HEALTH\r\n");
    connection.array()
}

/// Asks until the answer is as wanted.
#[track_caller]
fn until(port: u16, wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
    poll::value(LIMIT, || health(port), |said| wanted(said))
}

#[test]
fn health_names_a_node_that_is_down_and_what_to_do() {
    let mut cluster = Cluster::start("health", &[]);
    let [asked, other, killed] = cluster.ports[..] else { panic!("three nodes") };
    assert_eq!(until(asked, |said| said[0] == "good"), ["good"]);
    cluster.kill(2);
    let name = format!("127.0.0.1:{killed} has not answered for ");
    let is_named = |said: &[String]| said[0] == "degraded" && said.iter().any(|line| line.starts_with(&name));
    let said = until(asked, is_named);
    assert!(
        said.iter().any(|line| line.starts_with("2 of 3 replicas live of these shards: 1, 2, 3.")),
        "{said:#?}"
    );
    until(other, is_named);
    cluster.kill(1);
    let said =
        until(asked, |said| said.iter().any(|line| line.contains("it may be this node that is cut off")));
    assert!(said[0] == "down" && said.iter().any(|line| line.contains("it takes 2")), "{said:#?}");
    cluster.run(1);
    cluster.run(2);
    assert_eq!(until(asked, |said| said[0] == "good"), ["good"]);
}

fn until_good(port: u16) {
    until(port, |said| said[0] == "good");
}

#[test]
fn health_is_never_older_than_its_question() {
    let cluster = Cluster::start("health-now", &[]);
    until_good(cluster.ports[0]);
    cluster.signal(2, "STOP");
    assert_ne!(health(cluster.ports[0])[0], "good");
}

#[test]
fn health_is_not_good_before_a_follower_has_caught_up() {
    let mut cluster = Cluster::start("health-lag", &["--cluster-shards", "1"]);
    cluster.is_led_at_home();
    cluster.stop(2);
    // Few entries and few bytes, but much to apply.
    cluster.ask(&["SET", "{a}text", &"ab".repeat(1 << 20)]);
    for _ in 0..400 {
        cluster.ask(&["BITOP", "NOT", "{a}text", "{a}text"]);
    }
    let memory = |port| reported_figure(port, "memory", "used_memory");
    cluster.ask(&["SETRANGE", "last", "20000000", "1"]);
    cluster.run(2);
    until_good(cluster.ports[0]);
    assert!(memory(cluster.ports[2]) > 20_000_000);
}

#[test]
fn a_node_that_turns_requests_away_is_named() {
    let cluster = Cluster::start("health-refusals", &["--maxmemory-policy", "volatile-lru"]);
    cluster.ask(&["SETRANGE", "large", "4000000", "1"]);
    let (asked, name) = (cluster.ports[0], format!("127.0.0.1:{}", cluster.ports[1]));
    let mut operator = Connection::open(cluster.ports[1]);
    for (cause, words, remedy) in [
        ("CLIENT PAUSE 600000 WRITE", "CLIENT PAUSE", "CLIENT UNPAUSE"),
        ("CONFIG SET maxclients 1", "refuses new clients", "CONFIG SET maxclients 100"),
        ("CONFIG SET maxmemory 3mb", "no key is evicted", "CONFIG SET maxmemory 0"),
    ] {
        until_good(asked);
        assert_eq!(operator.ask(cause), "+OK");
        until(asked, |said| {
            said[0] == "degraded" && said.iter().any(|line| line.contains(&name) && line.contains(words))
        });
        assert_eq!(operator.ask(remedy), "+OK");
    }
    until_good(asked);
}

/// A cluster that `scripts/cluster` has started, and removes.
struct Scripted {
    dir: PathBuf,
    port: u16,
}

impl Scripted {
    fn run(&self, words: &[&str]) -> (Option<i32>, String) {
        let done = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster"))
            .args([
                "--binary",
                env!("CARGO_BIN_EXE_slotcast"),
                "--base-port",
                &self.port.to_string(),
                "--data",
            ])
            .arg(&self.dir)
            .args(words)
            .output()
            .expect("scripts/cluster runs");
        (done.status.code(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
    }
}

impl Drop for Scripted {
    fn drop(&mut self) {
        self.run(&["clean"]);
    }
}

#[test]
fn the_exit_code_of_status_says_how_the_cluster_is() {
    let in_a_row = || Some(ports(3)).filter(|ports| ports[2] == ports[0] + 2);
    let port = std::iter::repeat_with(in_a_row).flatten().next().expect("ports")[0];
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("scripted-{}", std::process::id()));
    let cluster = Scripted { dir, port };
    let (code, said) = cluster.run(&["--flags=--hz 11", "up"]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(cluster.run(&["--flags=--hz 11", "up"]).0, Some(0));
    let (code, said) = cluster.run(&["--flags=--hz 1", "up"]);
    assert!(code == Some(1) && said.contains("other settings, and keep them: 1, 2, 3"), "{said}");
    let until = |wanted: i32, sentence: &str| {
        let status = || cluster.run(&["status"]);
        poll::value(LIMIT, status, |(code, said)| *code == Some(wanted) && said.contains(sentence));
    };
    until(0, "all 16384 slots are served");
    cluster.run(&["kill", "3"]);
    until(1, "has not answered for");
    let (code, said) = cluster.run(&["replace", "3"]);
    assert_eq!(code, Some(0), "{said}");
    cluster.run(&["kill", "3"]);
    cluster.run(&["kill", "2"]);
    until(2, "not all slots are served");
}

#[test]
fn copies_are_shown_to_those_who_ask_for_replicas() {
    let cluster = Cluster::start("replicas", &[]);
    let [asked, other, third] = cluster.ports[..] else { panic!("three nodes") };
    until(asked, |said| said[0] == "good");
    let figure = |text: &str, name: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_else(|| panic!("{name} in {text}"));
        line.trim().to_owned()
    };
    poll::within(LIMIT, || {
        let text = ask(asked, &["INFO", "replication"]).unwrap();
        assert_eq!(figure(&text, "connected_slaves:"), "2");
        let offset = figure(&text, "master_repl_offset:");
        let lines = ["slave0:", "slave1:"].map(|name| figure(&text, name));
        let expected = |port| format!("ip=127.0.0.1,port={port},state=online,offset={offset},lag=0");
        let have_caught_up = [other, third].iter().all(|port| lines.contains(&expected(port)));
        (have_caught_up && offset != "0").then_some(()).ok_or(text)
    });
    let nodes = ask(asked, &["CLUSTER", "NODES"]).unwrap();
    assert!(!nodes.contains("slave"), "one address, one role: {nodes}");
    let mut connection = Connection::open(asked);
    assert_eq!(connection.ask("ROLE"), "*3");
    assert_eq!([connection.line(), connection.line()], ["$6", "master"]);
    assert_ne!(connection.line(), ":0");
    assert_eq!(connection.line(), "*2");
}
