//! Scripts in a cluster: the leader runs them, and every copy comes to the same.

use std::time::Instant;

use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

/// What a node itself answers, as soon as it can.
fn answer(port: u16, words: &[&str]) -> String {
    let is_late = |answer: &str| answer.starts_with("-UNCERTAIN") || answer.starts_with("-CLUSTERDOWN");
    poll::within(LIMIT, || match ask(port, words) {
        Ok(answer) if !is_late(&answer) => Ok(answer),
        other => Err(format!("{words:?}: {other:?}")),
    })
}

/// What a copy holds, as it says itself: 40 digits, or why not.
fn held(port: u16, key: &str) -> String {
    let mut client = Connection::open(port);
    client.ask("READONLY");
    let all = "return redis.sha1hex(table.concat(redis.call('hgetall', KEYS[1])))";
    client.send(&format!("EVAL_RO \"{all}\" 1 {key}\r\n"));
    let first = client.line();
    if first.starts_with('$') { client.line() } else { first }
}

#[test]
fn copies_come_to_the_same_also_when_the_leader_dies() {
    let mut cluster = Cluster::start("scripts", &["--durability", "memory"]);
    // What could differ: chance, time, where things lie in memory, what an earlier script has left.
    let script = "local t = {} for i = 1, 50 do t[i] = tostring({}) .. math.random() .. os.clock() end
        redis.call('hset', KEYS[1], ARGV[1], table.concat(t) .. redis.call('time')[2])
        return redis.call('hlen', KEYS[1])";
    // One node is told; the others' shards have copies here.
    let sha = answer(cluster.ports[0], &["SCRIPT", "LOAD", script]);
    assert_eq!(sha.len(), 40, "{sha}");
    let keys = ["a", "b", "c", "d"];
    let run = |cluster: &Cluster, n: usize| {
        keys.iter().for_each(|key| drop(cluster.ask(&["EVALSHA", &sha, "1", key, &n.to_string()])));
    };
    // For shards that none of it has reached.
    keys.iter().for_each(|key| drop(cluster.ask(&["EVAL", script, "1", key, "0"])));
    (0..5).for_each(|n| run(&cluster, n));
    cluster.kill(1);
    (5..10).for_each(|n| run(&cluster, n));
    cluster.run(1);
    (10..15).for_each(|n| run(&cluster, n));
    for key in keys {
        assert_eq!(cluster.ask(&["HLEN", key]), ":15");
        let all_say =
            |sha: String| sha.len() == 40 && cluster.ports.iter().all(|port| held(*port, key) == sha);
        cluster.eventually(&format!("copies of {key} agree"), || all_say(held(cluster.ports[0], key)));
    }
}

#[test]
fn a_script_keeps_to_its_node_and_functions_are_on_every_copy() {
    let cluster = Cluster::start("functions", &["--durability", "memory"]);
    let set = "return redis.call('set', ARGV[1], 1)";
    assert_eq!(cluster.ask(&["EVAL", set, "1", "{a}", "{a}b"]), "+OK");
    let refused = |words: &[&str], why: &str| {
        // Wherever the key's leader is now.
        let answers: Vec<String> = cluster.ports.iter().map(|port| answer(*port, words)).collect();
        assert!(answers.iter().any(|answer| answer.contains(why)), "{answers:?}");
    };
    refused(&["EVAL", &format!("#!lua\n{set}"), "1", "{a}", "other"], "do not hash to the same slot");
    refused(&["EVAL", set, "0", "{a}b"], "non local key in a cluster node");
    refused(&["EVAL", set, "2", "{a}", "{b}"], "CROSSSLOT");
    assert_eq!(cluster.ask(&["EVAL", "return 7", "0"]), ":7");
    let library = "#!lua name=counting
        redis.register_function('up', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)";
    // Twice: a leadership may have moved between two nodes' answers.
    for port in cluster.ports.iter().chain(&cluster.ports) {
        assert_eq!(answer(*port, &["FUNCTION", "LOAD", "REPLACE", library]), "counting");
    }
    assert_eq!(cluster.ask(&["FCALL", "up", "1", "n", "2"]), ":2");
    for port in &cluster.ports {
        answer(*port, &["CLUSTER", "FAILOVER"]);
    }
    assert_eq!(cluster.ask(&["FCALL", "up", "1", "n", "3"]), ":5");
}

#[test]
fn a_pipeline_of_one_script_brings_its_text_to_the_log_once() {
    let cluster = Cluster::start("lending", &[]);
    // The shards that this node leads hear of it; those of the others have to be told.
    let sha = answer(cluster.ports[0], &["SCRIPT", "LOAD", "return 'to be counted'"]);
    for port in &cluster.ports {
        let mut client = Connection::open(*port);
        let pipeline = ["a", "b", "c", "d"].map(|key| format!("EVALSHA {sha} 1 {key}\r\n").repeat(100));
        client.send(&pipeline.concat());
        // An error is one line, a string two.
        for _ in 0..400 {
            if client.line().starts_with('$') {
                client.line();
            }
        }
    }
    let files = std::fs::read_dir(cluster.dir.join("0/wal")).unwrap();
    let logged: Vec<u8> = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok()).flatten().collect();
    let times = logged.windows(13).filter(|window| window == b"to be counted").count();
    assert!((1..10).contains(&times), "{times} times");
}

#[test]
fn keys_move_to_another_cluster_by_slots() {
    let (cluster, other) = (
        Cluster::start("from", &["--durability", "memory"]),
        Cluster::of(1, "to", &["--durability", "memory"]),
    );
    let there = other.ports[0].to_string();
    assert_eq!(cluster.ask(&["MSET", "{a}1", "x", "{a}2", "y"]), "+OK");
    let wanted = ["MIGRATE", "127.0.0.1", &there, "", "0", "5000", "KEYS", "{a}1", "{a}2", "{a}3"];
    assert_eq!(cluster.ask(&wanted), "+OK");
    assert_eq!((other.ask(&["GET", "{a}1"]), other.ask(&["GET", "{a}2"])), ("x".into(), "y".into()));
    assert_eq!(cluster.ask(&["EXISTS", "{a}1", "{a}2"]), ":0");
    assert_eq!(cluster.ask(&wanted), "+NOKEY");
    let apart = ["MIGRATE", "127.0.0.1", &there, "", "0", "5000", "KEYS", "a", "b"];
    assert!(answer(cluster.ports[0], &apart).starts_with("-CROSSSLOT"));
}

/// So many lines of the replies to a pipeline of a user that has the key `{a}mine` only, and no DEL.
pub fn as_limited_user(cluster: &Cluster, requests: &[&str], lines: usize) -> Vec<String> {
    assert_eq!(cluster.ask(&["ACL", "SETUSER", "bob", "on", ">pw", "~{a}mine", "+@all", "-del"]), "+OK");
    let begun = Instant::now();
    for port in cluster.ports.iter().cycle() {
        assert!(begun.elapsed() < LIMIT, "nobody serves the user");
        let mut user = Connection::open(*port);
        if user.ask("AUTH bob pw") == "+OK" {
            user.send(&(requests.join("\r\n") + "\r\n"));
            let first = user.line();
            if !first.starts_with("-MOVED") {
                return std::iter::once(first).chain((1..lines).map(|_| user.line())).collect();
            }
        }
    }
    unreachable!()
}

#[test]
fn what_a_script_s_user_might_not_do_when_it_asked_is_done_on_no_copy() {
    let mut cluster = Cluster::start("permits", &[]);
    assert_eq!(cluster.ask(&["SET", "{a}secret", "1"]), "+OK");
    let call = |eval, words| format!("{eval} \"return redis.call(unpack(ARGV))\" 1 {{a}}mine {words}");
    let (own, foreign) = (call("EVAL", "incr {a}mine"), call("EVAL", "incr {a}secret"));
    let (key, command) = ("can't access at least one of the keys", "can't run this command");
    let expected = [
        (&*own, ":1"),
        (&foreign, key),
        (&call("EVAL", "del {a}mine"), command),
        (&own, ":2"),
        (&call("EVAL_RO", "strlen {a}secret"), key),
        ("EVAL \"return redis.call('publish', 'news', 1)\" 0", "can't publish"),
        ("MULTI", "+OK"),
        (&foreign, "+QUEUED"),
        ("EXEC", "*1"),
        ("", key),
    ];
    let replies = as_limited_user(&cluster, &expected.map(|(request, _)| request), expected.len());
    assert!(replies.iter().zip(expected).all(|(reply, (_, part))| reply.contains(part)), "{replies:?}");
    // A copy that goes through its log again does not ask what the user may do by now.
    assert_eq!(cluster.ask(&["ACL", "SETUSER", "bob", "~*", "+@all"]), "+OK");
    cluster.kill(2);
    cluster.run(2);
    cluster.serves();
    cluster.has_equal_copies();
    assert_eq!([cluster.ask(&["GET", "{a}mine"]), cluster.ask(&["GET", "{a}secret"])], ["2", "1"]);
}

#[test]
fn a_key_that_a_script_has_written_is_counted_by_the_policy() {
    let cluster =
        Cluster::start("script-lfu", &["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"]);
    let script = "redis.call('del', 'k') redis.call('set', 'k', 1) return redis.call('object', 'freq', 'k')";
    assert_eq!(cluster.ask(&["EVAL", script, "1", "k"]), ":5");
}
