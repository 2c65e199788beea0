//! Settings, users and secrets that change while a cluster serves, and nodes that differ in them.

mod memory;
mod rotation;
mod users;

use slotcast_testkit::client::connect;

use crate::full_cache_client::at_last;
use crate::nodes::{Cluster, NODES, ask};

/// The user that the tests act as where there are passwords.
const ADMIN: &str = "admin on >a ~* &* +@all";

/// A node's reply, as redis-cli prints it.
fn said(cluster: &Cluster, n: usize, request: &str) -> String {
    cluster.eventually("the node listens", || ask(cluster.ports[n], &["PING"]).is_ok());
    let mut client = connect(cluster.ports[n]);
    client.ask("AUTH admin a");
    client.ask(request)
}

/// Waits for a reply that is as wanted.
#[track_caller]
fn until(cluster: &Cluster, n: usize, request: &str, is_wanted: impl Fn(&str) -> bool) {
    at_last(|| {
        let reply = said(cluster, n, request);
        is_wanted(&reply).then_some(()).ok_or(format!("{request} at node {n}: {reply}"))
    });
}

#[track_caller]
fn is_good(cluster: &Cluster, n: usize, remark: &str) {
    until(cluster, n, "CLUSTER HEALTH", |health| health.contains("1) \"good\"") && health.contains(remark));
}

#[track_caller]
fn has_no_remarks(cluster: &Cluster) {
    until(cluster, 0, "CLUSTER HEALTH", |health| health.trim() == "1) \"good\"");
}

fn run_all(cluster: &mut Cluster, flags: &[&str]) {
    (0..NODES).for_each(|n| cluster.run_with(n, flags));
    (0..NODES).for_each(|n| is_good(cluster, n, ""));
}

/// One step of a rolling restart.
fn restart(cluster: &mut Cluster, n: usize, flags: &[&str]) {
    cluster.stop(n);
    cluster.run_with(n, flags);
    is_good(cluster, n, "");
}

/// Replaces a node with an empty one.
fn replace(cluster: &mut Cluster, n: usize, flags: &[&str]) {
    cluster.kill(n);
    std::fs::remove_dir_all(cluster.dir.join(n.to_string())).unwrap();
    cluster.run_with(n, flags);
    is_good(cluster, n, "");
}

/// Waits until just these nodes accept a login.
#[track_caller]
fn accept(cluster: &Cluster, login: &str, nodes: &[usize]) {
    (0..NODES).for_each(|n| {
        until(cluster, n, &format!("AUTH {login}"), |reply| (reply == "OK") == nodes.contains(&n))
    });
}

#[test]
fn health_names_what_differs_stays_good_and_shows_no_secret() {
    let mut cluster = Cluster::start("drift", &["--user", ADMIN, "--cluster-secret", "hush-1"]);
    let flags = "--maxmemory 1gb --notify-keyspace-events KEA --durability quorum-fsync --databases 2 --requirepass hush-2 \
                 --sentinel-password hush-3 --rename-command KEYS hush-4 --cluster-secret hush-5 hush-1 --user app on >hush-6";
    let flags = Vec::from_iter(flags.split(' '));
    restart(&mut cluster, 2, &flags);
    flags.iter().filter_map(|flag| flag.strip_prefix("--")).for_each(|name| is_good(&cluster, 0, name));
    let health = said(&cluster, 0, "CLUSTER HEALTH");
    assert!(
        health.contains(&format!(":{} (1024mb)", cluster.ports[2])) && health.contains("users (app, "),
        "{health}"
    );
    let is_digest = |word: &str| word.len() >= 8;
    assert!(
        !health.contains("hush") && !health.split(|c: char| !c.is_ascii_hexdigit()).any(is_digest),
        "{health}"
    );
    cluster.stop(2);
    cluster.run_with(2, &["--cluster-secret", "other"]);
    until(&cluster, 0, "CLUSTER HEALTH", |health| health.contains("has another cluster-secret"));
    restart(&mut cluster, 2, &[]);
    has_no_remarks(&cluster);
}
