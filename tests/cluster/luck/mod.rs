//! Ordinary bad luck: limits, wrong clocks, damaged and outdated files, distance, and nodes that never come back.

mod abandoned;
mod clocks;
mod descriptors;
mod distance;
mod failovers;
mod gaps;
mod logs;
mod missed_moves;
mod recovery;
mod relay;
mod remains;
mod threads;

use std::fmt::Debug;
use std::path::PathBuf;

use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

const ONE_SHARD: [&str; 2] = ["--cluster-shards", "1"];
/// A hash tag in the slots of each of three shards.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// Looks until what it sees is as wanted, and returns that.
#[track_caller]
fn until<T: Debug>(look: impl FnMut() -> T, is_wanted: impl Fn(&T) -> bool) -> T {
    poll::value(LIMIT, look, is_wanted)
}

/// The lines of the reply to an inline request, without the lengths of its arrays and strings.
pub fn reply(client: &mut Connection, request: &str) -> String {
    client.send(&format!("{request}\r\nPING\r\n"));
    let lines = std::iter::from_fn(|| Some(client.line()).filter(|line| line != "+PONG" && !line.is_empty()));
    lines.filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join("\n")
}

/// The same on a connection of its own; nothing from a node that does not answer yet.
fn said(port: u16, request: &str) -> String {
    match ask(port, &["PING"]).as_deref() {
        Ok("+PONG") => reply(&mut Connection::open(port), request),
        _ => String::new(),
    }
}

/// Waits until a node's CLUSTER HEALTH has these words, and returns all of it.
#[track_caller]
fn health_says(port: u16, words: &str) -> String {
    until(|| said(port, "CLUSTER HEALTH"), |health| health.contains(words))
}

/// Waits until all nodes belong to the cluster, and have the copies that they are to have.
#[track_caller]
fn settles(cluster: &Cluster) {
    let known = format!("cluster_known_nodes:{}\r", cluster.ports.len());
    for port in &cluster.ports {
        until(|| ask(*port, &["CLUSTER", "INFO"]).unwrap_or_default(), |info| info.contains(&known));
    }
    let look = || ["CLUSTER ARRANGE", "CLUSTER HEALTH"].map(|request| said(cluster.ports[0], request));
    until(look, |[steps, health]| {
        steps.is_empty() && health.starts_with("good") && !health.contains("no loss")
    });
}

/// Waits until a node leads the shard of a key.
#[track_caller]
fn leads(port: u16, key: &str) {
    until(|| said(port, &format!("EXISTS {key}")), |reply| reply.starts_with(':'));
}

/// What a node's own copy has under a key.
fn read_copy(port: u16, key: &str) -> String {
    let mut client = Connection::open(port);
    client.ask("READONLY");
    reply(&mut client, &format!("GET {key}"))
}

fn dir(cluster: &Cluster, n: usize) -> PathBuf {
    cluster.dir.join(n.to_string())
}

/// The files in a folder, by name; none if it is not there.
fn files(folder: PathBuf) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        folder.read_dir().into_iter().flatten().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// Kills a node and takes all its files away.
fn lose(cluster: &mut Cluster, n: usize) {
    cluster.kill(n);
    for file in files(dir(cluster, n)).iter().filter(|file| !file.ends_with("log")) {
        std::fs::remove_dir_all(file).or_else(|_| std::fs::remove_file(file)).unwrap();
    }
}
