//! `cluster-copies 1` as a cache: CLUSTER ABANDON serves the slots of a shard again whose only replica is lost.

use std::thread;
use std::time::Duration;

use slotcast_testkit::client::connect;
use slotcast_testkit::node::succeeds;

use super::{TAGS, dir, files, health_says, lose, read_copy, said, until};
use crate::nodes::{Cluster, Connection, ask};
use crate::standalone::{OFFSET, Plain, leader, planned};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
const SCRIPT: &str = "return 2";
/// A key of the third of three shards, and so of the third node.
const KEY: &str = "{a}lost";
/// More heartbeats than a subscriber gets in a test.
const MAX_PUSHES: usize = 2_000;

/// A shard for each node, and no further replicas.
fn start(nodes: usize, name: &str, flags: &[&str]) -> Cluster {
    let shards = nodes.to_string();
    let layout = ["--cluster-copies", "1", "--cluster-shards", &shards];
    let cluster = planned(nodes, name, &[&layout, flags].concat()).serving();
    is_good(&cluster, 0);
    cluster
}

#[track_caller]
fn is_good(cluster: &Cluster, n: usize) {
    let look = || ["CLUSTER ARRANGE", "CLUSTER HEALTH"].map(|request| said(cluster.ports[n], request));
    until(look, |[steps, health]| steps.is_empty() && health.starts_with("good"));
}

/// At a node's standalone port.
fn plain(cluster: &Cluster, n: usize, request: &str) -> String {
    said(cluster.ports[n] + OFFSET, request)
}

/// That of [`KEY`]'s shard.
fn lineage(cluster: &Cluster) -> String {
    plain(cluster, 0, &format!("VERSION {KEY}")).split('-').next().unwrap().to_owned()
}

/// Sends a command that health names, and returns the reply. The cluster may change between the two.
#[track_caller]
fn follow_advice(port: u16, beginning: &str) -> String {
    let attempt = || {
        let health = health_says(port, beginning);
        let command = &health[health.find(beginning).unwrap()..];
        said(port, &command[..command.find("FORCE").unwrap() + "FORCE".len()])
    };
    until(attempt, |reply| !reply.starts_with('-'))
}

/// Restarts a node with the files of an abandoned shard, and checks that it never serves [`KEY`]'s old value.
#[track_caller]
fn returns_without_serving(cluster: &mut Cluster, n: usize) {
    cluster.run(n);
    let port = cluster.ports[n];
    until(
        || [port, port + OFFSET].map(|port| said(port, &format!("GET {KEY}"))),
        |values| {
            assert!(!values.contains(&"old".to_owned()), "{values:?}");
            values[1] == "new"
        },
    );
}

/// How many keys can be salvaged from what a node has set aside.
#[track_caller]
fn salvaged(cluster: &Cluster, n: usize) -> String {
    health_says(cluster.ports[n], "has set files aside");
    let folder = files(dir(cluster, n).join("set-aside")).remove(0);
    let report = succeeds(&["--salvage", folder.to_str().unwrap()]);
    assert!(report.contains("shard-3: nothing is known to be missing"), "{report}");
    report.lines().last().unwrap().split(' ').next().unwrap().to_owned()
}

#[test]
fn numbered_databases_need_no_other_shard_and_get_the_functions_back() {
    let mut cluster = start(3, "abandon-numbered", &[]);
    let port = cluster.ports[1];
    connect(port + OFFSET).call(["FUNCTION", "LOAD", LIBRARY]);
    let id = said(port, "CLUSTER MYID");
    assert_eq!(said(cluster.ports[0], &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5461 NODE {id}")), "+OK");
    let mut client = Plain::at(&cluster, 1);
    until(|| client.ask("IMPORT SHARDS 1"), |holders| holders == "[[]]");
    cluster.kill(2);
    client.says("SELECT 1", "OK");
    let sha = client.ask("SCRIPT LOAD return~2");
    client.says(&format!("SCRIPT EXISTS {sha} {}; EVALSHA {sha} 0", "0".repeat(40)), "[1 0]; 2");
    cluster.run(2);
    cluster.serves();

    cluster.kill(0);
    follow_advice(port, "CLUSTER ABANDON 1");
    until(|| client.ask("DBSIZE"), |reply| reply == "0");
    client.says("FCALL one 0; SET a 1", "1; OK");
}

#[test]
fn a_lost_shard_begins_anew_and_its_old_keys_never_come_back() {
    let mut cluster = start(3, "abandon-returns", &[]);
    let port = cluster.ports[0];
    let mut client = connect(port + OFFSET);
    client.call(["FUNCTION", "LOAD", LIBRARY]);
    let sha = plain(&cluster, 0, &format!("SCRIPT LOAD \"{SCRIPT}\""));
    for key in [TAGS[0], TAGS[1], KEY] {
        assert_eq!(plain(&cluster, 0, &format!("SET {key} old")), "+OK");
    }
    let version = plain(&cluster, 0, &format!("VERSION {KEY}"));
    let mut watcher = Connection::open(port + OFFSET);
    assert_eq!(watcher.ask(&format!("WATCH {KEY}")), "+OK");
    for (request, refusal) in [
        ("3", "add FORCE"),
        ("FORCE", "Name the shards"),
        ("9 FORCE", "no shard 9"),
        ("three FORCE", "not an integer"),
        ("3 FORCE", "leads it"),
    ] {
        let reply = said(port, &format!("CLUSTER ABANDON {request}"));
        assert!(reply.starts_with("-ERR") && reply.contains(refusal), "{request}: {reply}");
    }

    cluster.kill(2);
    let refused = said(port, "CLUSTER ABANDON 3 1 FORCE");
    assert!(refused.contains("Nothing has happened"), "{refused}");
    let reply = follow_advice(port, "CLUSTER ABANDON 3");
    assert!(reply.starts_with("Shard 3 (slots 10923-16383) has lost all its keys"), "{reply}");
    until(|| plain(&cluster, 0, &format!("EXISTS {KEY}")), |reply| reply == ":0");
    assert_eq!(plain(&cluster, 1, &format!("FCALL one 1 {KEY}")), ":1");
    assert_eq!(cluster.ask(&["EVALSHA", &sha, "1", KEY]), ":2");
    // As the first write to its slot again, it would have the version that was watched.
    assert_eq!(plain(&cluster, 1, &format!("SET {KEY} new")), "+OK");
    let versions = [version, plain(&cluster, 0, &format!("VERSION {KEY}"))];
    let [before, after] = versions.each_ref().map(|version| version.split_once('-').unwrap());
    assert!(before.0 != after.0 && before.1 != after.1, "{versions:?}");
    watcher.ask("MULTI");
    watcher.ask(&format!("SET {KEY} watched"));
    assert_eq!(watcher.ask("EXEC"), "*-1");

    returns_without_serving(&mut cluster, 2);
    is_good(&cluster, 2);
    assert_eq!(salvaged(&cluster, 2), "1");
    (0..3).for_each(|n| cluster.kill(n));
    cluster.run_all();
    is_good(&cluster, 1);
    assert_eq!(plain(&cluster, 2, &format!("MGET {} {} {KEY}", TAGS[0], TAGS[1])), "old\nold\nnew");
}

#[test]
fn a_node_that_returns_empty_leads_its_shard_again_and_subscribers_see_a_flush() {
    let mut cluster = start(3, "abandon-empty", &["--cluster-park-timeout", "30000"]);
    let port = cluster.ports[0];
    assert_eq!(plain(&cluster, 0, &format!("SET {KEY} old")), "+OK");
    let mut subscriber = connect(port + OFFSET);
    subscriber.ask("HELLO 3");
    subscriber.ask("INVALIDATIONS SUBSCRIBE");
    // What a subscriber is told first of a mirrored log may be a flush too.
    let former = lineage(&cluster);
    until(|| subscriber.reply(), |push| push.contains("inv-hb") && push.contains(&former));
    let mut tracker = connect(port + OFFSET);
    tracker.ask("HELLO 3");
    tracker.ask("CLIENT TRACKING ON");
    assert!(tracker.ask(&format!("GET {KEY}")).contains("old"));
    let mut blocked = Connection::open(port + OFFSET);
    blocked.send("BLPOP {a}queue 0\r\n");

    lose(&mut cluster, 2);
    cluster.run(2);
    let mut parked = Connection::open(cluster.ports[1] + OFFSET);
    health_says(port, "CLUSTER ABANDON 3");
    parked.send("RPUSH {a}queue job\r\n");
    let reply = follow_advice(port, "CLUSTER ABANDON 3");
    assert!(reply.ends_with(&format!(":{}.", cluster.ports[2])), "{reply}");
    assert_eq!(parked.line(), ":1");
    assert_eq!(blocked.array(), ["{a}queue", "job"]);
    let flush =
        std::iter::repeat_with(|| subscriber.reply()).take(MAX_PUSHES).find(|push| push.contains("lineage"));
    let flush = flush.expect("a push that names the new lineage");
    assert!(["inv-slots", "10923", &lineage(&cluster)].iter().all(|word| flush.contains(word)), "{flush}");
    assert_eq!(plain(&cluster, 0, &format!("EXISTS {KEY}")), ":0");
    let told = tracker.reply_or_closed();
    assert!(told.contains("invalidate") || told == "closed", "{told}");
    is_good(&cluster, 0);
}

#[test]
fn a_node_that_was_removed_keeps_its_files_and_its_migrations_end() {
    let mut cluster = start(3, "abandon-forget", &["--cluster-replace-after", "1"]);
    let port = cluster.ports[0];
    let lost = said(cluster.ports[2], "CLUSTER MYID");
    for key in [TAGS[0], KEY] {
        assert_eq!(plain(&cluster, 0, &format!("SET {key} old")), "+OK");
    }
    // A frozen node still counts as the leader for a moment, so the migration is accepted, and gets nowhere.
    cluster.freeze_unfenced(2);
    assert_eq!(said(port, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5000 NODE {lost}")), "+OK");
    cluster.kill(2);
    follow_advice(port, "CLUSTER ABANDON 3");
    let migrations = said(port, "CLUSTER GETSLOTMIGRATIONS");
    assert!(migrations.contains("one of its shards was abandoned"), "{migrations}");
    assert_eq!(plain(&cluster, 1, &format!("GET {}", TAGS[0])), "old");
    until(|| plain(&cluster, 1, &format!("SET {KEY} new")), |reply| reply == "+OK");
    assert_eq!(said(port, &format!("CLUSTER FORGET {lost}")), "+OK");
    until(|| said(port, "CLUSTER NODES"), |nodes| !nodes.contains(&lost));
    is_good(&cluster, 0);

    cluster.run(2);
    let look = || ask(cluster.ports[2], &["GET", KEY]).unwrap_or_default();
    until(
        || (look(), cluster.log(2)),
        |(value, log)| {
            assert!(!value.starts_with('$'), "{value}");
            log.contains("it has left the cluster")
        },
    );
    assert_eq!(salvaged(&cluster, 2), "1");
}

#[test]
fn a_node_that_was_replaced_keeps_its_replica_of_a_shard_that_nobody_leads() {
    let mut cluster = planned(5, "replaced-last", &["--cluster-copies", "2"]).serving();
    is_good(&cluster, 0);
    let first = leader(&cluster, KEY);
    assert_eq!(plain(&cluster, first, &format!("SET {KEY} old")), "+OK");
    let has_key = |n: &usize| *n != first && read_copy(cluster.ports[*n], KEY) == "old";
    let second = until(|| (0..5).find(has_key), Option::is_some).unwrap();
    let former = said(cluster.ports[second], "CLUSTER MYID");
    cluster.kill(first);
    cluster.kill(second);
    let (own, away) = (dir(&cluster, second), cluster.dir.join("away"));
    std::fs::rename(&own, &away).unwrap();
    std::fs::create_dir(&own).unwrap();
    cluster.run(second);
    let has_taken_over = |nodes: &String| nodes.lines().count() == 5 && !nodes.contains(&former);
    until(|| said(cluster.ports[second], "CLUSTER NODES"), has_taken_over);

    cluster.kill(second);
    std::fs::remove_dir_all(&own).unwrap();
    std::fs::rename(&away, &own).unwrap();
    cluster.run(second);
    health_says(cluster.ports[second], "has set files aside");
    let folder = files(own.join("set-aside")).remove(0);
    let report = succeeds(&["--salvage", folder.to_str().unwrap()]);
    assert!(report.lines().last().unwrap().starts_with("1 "), "{report}");
}

#[test]
fn the_last_of_three_nodes_serves_all_slots_by_following_its_health() {
    let mut cluster = start(3, "abandon-several", &[]);
    let port = cluster.ports[0];
    for key in [TAGS[0], TAGS[1], KEY] {
        assert_eq!(plain(&cluster, 0, &format!("SET {key} old")), "+OK");
    }
    lose(&mut cluster, 1);
    cluster.kill(2);
    let refused = said(port, "CLUSTER ABANDON 2 3 FORCE");
    assert!(refused.contains("Nothing has happened"), "{refused}");
    follow_advice(port, "CLUSTER RECOVER");
    let reply = until(|| said(port, "CLUSTER ABANDON 2 3 FORCE"), |reply| !reply.starts_with('-'));
    assert_eq!(reply.matches("has lost all its keys").count(), 2, "{reply}");
    until(|| plain(&cluster, 0, &format!("SET {KEY} new")), |reply| reply == "+OK");
    until(|| plain(&cluster, 0, &format!("EXISTS {} {}", TAGS[0], TAGS[1])), |reply| reply == ":1");

    returns_without_serving(&mut cluster, 2);
    cluster.run(1);
    is_good(&cluster, 0);
    assert_eq!(salvaged(&cluster, 2), "1");
}

#[test]
#[ignore = "long: moves 40 MB four times"]
fn slots_that_were_on_their_way_stay_with_their_source() {
    for (lost, delay) in [(0, 100), (0, 400), (2, 100), (2, 400)] {
        let mut cluster = start(3, &format!("abandon-moving-{lost}-{delay}"), &[]);
        let port = cluster.ports[1];
        let mut client = connect(port + OFFSET);
        client.ask("FLUSHALL");
        for n in 0..400 {
            client.call(["SETRANGE", &format!("{}{n}", TAGS[0]), "100000", "x"]);
        }
        let target = said(cluster.ports[2], "CLUSTER MYID");
        assert_eq!(
            said(cluster.ports[0], &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5000 NODE {target}")),
            "+OK"
        );
        thread::sleep(Duration::from_millis(delay));
        lose(&mut cluster, lost);
        follow_advice(port, "CLUSTER ABANDON");
        until(|| plain(&cluster, 1, &format!("SET {} new", TAGS[0])), |reply| reply == "+OK");
        let kept = (0..400).filter(|n| plain(&cluster, 1, &format!("EXISTS {}{n}", TAGS[0])) == ":1").count();
        assert!(kept == 0 || kept == 400, "{kept} keys of one slot");
        until(|| plain(&cluster, 1, "DBSIZE"), |size| *size == format!(":{}", kept + 1));
        cluster.run(lost);
        is_good(&cluster, 1);
    }
}
