//! Machines whose clocks are wrong, by libfaketime.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use slotcast_testkit::client::exchange;
use slotcast_testkit::faketime;
use slotcast_testkit::ports::next_port;

use super::{TAGS, health_says, leads, said, until};
use crate::nodes::{Cluster, LIMIT, NODES};

const HOUR: i64 = 3_600;
const YEAR: i64 = 365 * 24 * HOUR;
/// The time to live of the keys that have to stay, in seconds.
const LIFE: i64 = 1_800;
/// No test takes so many seconds.
const SLACK: i64 = 600;

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

fn is_about(seconds: i64, wanted: i64) -> bool {
    (seconds - wanted).abs() < SLACK
}

/// Nodes, yet to be run, whose clocks can be set. One alone is no cluster.
fn planned(nodes: usize, name: &str) -> Cluster {
    let library = faketime::library().expect("libfaketime is needed");
    let mut cluster = Cluster::planned(nodes, name, &[]);
    cluster.file = (nodes == 1).then_some("");
    std::fs::create_dir_all(&cluster.dir).unwrap();
    for n in 0..nodes {
        let file = cluster.dir.join(format!("clock-{n}"));
        std::fs::write(&file, "+0\n").unwrap();
        let line = [
            "env".to_owned(),
            format!("LD_PRELOAD={}", library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", file.display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
        ];
        cluster
            .through
            .insert(n, line.into_iter().chain(faketime::WALL_CLOCK_ONLY.map(String::from)).collect());
    }
    cluster
}

/// Puts the clocks of some nodes so many seconds ahead of the right time, and waits until they tell that.
#[track_caller]
fn set_clocks(cluster: &Cluster, nodes: Range<usize>, ahead: i64) {
    for n in nodes.clone() {
        std::fs::write(cluster.dir.join("clock"), format!("{ahead:+}\n")).unwrap();
        std::fs::rename(cluster.dir.join("clock"), cluster.dir.join(format!("clock-{n}"))).unwrap();
    }
    for port in &cluster.ports[nodes] {
        let time = || said(*port, "TIME").lines().next().and_then(|seconds| seconds.parse().ok());
        until(time, |time| time.is_some_and(|time| is_about(time, now() + ahead)));
    }
}

fn number(cluster: &Cluster, words: &[&str]) -> i64 {
    cluster.ask(words)[1..].parse().unwrap()
}

/// Waits until the keys of all shards expire by a time that is so many seconds ahead of the right one.
#[track_caller]
fn shards_follow(cluster: &Cluster, ahead: i64) {
    let script = "redis.call('SET', KEYS[1], 1, 'EX', 60) return redis.call('EXPIRETIME', KEYS[1])";
    for tag in TAGS {
        until(|| number(cluster, &["EVAL", script, "1", tag]) - now(), |seen| is_about(*seen, ahead));
    }
}

/// Gives each shard a key, and a field of a hash, that have `LIFE` to live.
fn set_lasting(cluster: &Cluster, name: &str) {
    for tag in TAGS {
        let (key, hash, life) = (format!("{tag}{name}"), format!("{tag}{name}:hash"), LIFE.to_string());
        cluster.ask(&["SET", &key, "1", "EX", &life]);
        cluster.ask(&["HSET", &hash, "field", "1"]);
        cluster.ask(&["HEXPIRE", &hash, &life, "FIELDS", "1", "field"]);
    }
}

#[track_caller]
fn has_lasting(cluster: &Cluster, name: &str) {
    let of_field = "return redis.call('HTTL', KEYS[1], 'FIELDS', 1, 'field')[1]";
    for tag in TAGS {
        let key = number(cluster, &["TTL", &format!("{tag}{name}")]);
        let field = number(cluster, &["EVAL", of_field, "1", &format!("{tag}{name}:hash")]);
        assert!(is_about(key, LIFE) && is_about(field, LIFE), "{tag}{name} has {key} s, its field {field} s");
    }
}

/// Sets a lock in each shard, and a field of a hash that lasts as long.
fn lock(cluster: &Cluster, millis: &str) {
    for tag in TAGS {
        cluster.ask(&["SET", &format!("{tag}lock"), "1", "PX", millis]);
        cluster.ask(&["HSET", &format!("{tag}locks"), "field", "1"]);
        cluster.ask(&["HPEXPIRE", &format!("{tag}locks"), millis, "FIELDS", "1", "field"]);
    }
}

#[track_caller]
fn locks_end(cluster: &Cluster) {
    for tag in TAGS {
        until(|| cluster.ask(&["GET", &format!("{tag}lock")]), |value| value == "$-1");
        until(|| cluster.ask(&["HGET", &format!("{tag}locks"), "field"]), |value| value == "$-1");
    }
}

/// Both kinds of deadline work: after a time, and at a time.
#[track_caller]
fn keeps_time(cluster: &Cluster) {
    lock(cluster, "100");
    for tag in TAGS {
        cluster.ask(&["SET", tag, "1", "EXAT", &(now() + LIFE).to_string()]);
        let left = number(cluster, &["TTL", tag]);
        assert!(is_about(left, LIFE), "{tag} has {left} s");
    }
    locks_end(cluster);
}

/// `slotcast_clock_skew_seconds` of each shard.
fn skews(port: u16) -> Vec<f64> {
    let page = exchange(port, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", LIMIT).unwrap();
    let lines = page.lines().filter(|line| line.starts_with("slotcast_clock_skew_seconds{"));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn one_clock_a_year_ahead_is_told_of_and_changes_no_deadline() {
    let (mut cluster, metrics) = (planned(NODES, "one-clock"), next_port());
    let skews_are = |ahead| {
        let is_so =
            |skews: &Vec<f64>| skews.iter().filter(|skew| is_about(**skew as i64, ahead)).count() == 3;
        until(|| skews(metrics), is_so);
    };
    let scraped = ["--metrics-port", &metrics.to_string()];
    cluster.run_with(0, &scraped);
    (1..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    set_lasting(&cluster, "before");
    leads(cluster.ports[0], TAGS[0]);
    set_clocks(&cluster, 0..1, YEAR);
    let health = health_says(cluster.ports[1], &format!("The clock of 127.0.0.1:{} is ", cluster.ports[0]));
    assert!(health.starts_with("degraded") && health.contains("ahead of"), "{health}");
    has_lasting(&cluster, "before");
    keeps_time(&cluster);
    skews_are(YEAR);

    cluster.kill(0);
    cluster.run_with(0, &scraped);
    leads(cluster.ports[0], TAGS[0]);
    set_lasting(&cluster, "meanwhile");
    keeps_time(&cluster);

    set_clocks(&cluster, 0..1, 0);
    skews_are(0);
    health_says(cluster.ports[1], "good");
    ["before", "meanwhile"].iter().for_each(|name| has_lasting(&cluster, name));
    keeps_time(&cluster);
}

fn recovers_from_a_year_ahead(nodes: usize) {
    let mut cluster = planned(nodes, "clocks-ahead");
    cluster.run_all();
    set_clocks(&cluster, 0..nodes, YEAR);
    shards_follow(&cluster, YEAR);
    set_lasting(&cluster, "meanwhile");
    lock(&cluster, "3000");
    set_clocks(&cluster, 0..nodes, 0);
    shards_follow(&cluster, 0);
    has_lasting(&cluster, "meanwhile");
    locks_end(&cluster);
    keeps_time(&cluster);
    // A cluster's nodes begin with their logs the first time, and with snapshots the second.
    for _ in 0..2 {
        (0..nodes).for_each(|n| cluster.stop(n));
        cluster.run_all();
        has_lasting(&cluster, "meanwhile");
        keeps_time(&cluster);
        for port in &cluster.ports {
            until(|| said(*port, "SAVE"), |reply| reply == "+OK");
        }
    }
}

#[test]
fn a_cluster_recovers_from_all_clocks_a_year_ahead() {
    recovers_from_a_year_ahead(NODES);
}

#[test]
fn a_single_node_recovers_from_its_clock_a_year_ahead() {
    recovers_from_a_year_ahead(1);
}

fn loses_nothing_by_an_hour_back(nodes: usize) {
    let mut cluster = planned(nodes, "clocks-back");
    cluster.run_all();
    set_lasting(&cluster, "before");
    set_clocks(&cluster, 0..nodes, -HOUR);
    shards_follow(&cluster, -HOUR);
    has_lasting(&cluster, "before");
    set_lasting(&cluster, "meanwhile");
    set_clocks(&cluster, 0..nodes, 0);
    shards_follow(&cluster, 0);
    ["before", "meanwhile"].iter().for_each(|name| has_lasting(&cluster, name));
    keeps_time(&cluster);
}

#[test]
fn no_key_of_a_cluster_expires_early_by_clocks_that_were_an_hour_back() {
    loses_nothing_by_an_hour_back(NODES);
}

#[test]
fn no_key_of_a_single_node_expires_early_by_a_clock_that_was_an_hour_back() {
    loses_nothing_by_an_hour_back(1);
}
