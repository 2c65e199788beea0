//! With one shard, a follower's port is all of Redis.

use super::{Plain, leader, serves_one_slot, start};
use crate::nodes::ask;

const ONE: [&str; 2] = ["--cluster-shards", "1"];

#[test]
fn any_keys_go_together_and_a_long_script_can_be_killed_from_another_node() {
    let cluster =
        start("undivided", &[&ONE[..], &["--durability", "memory", "--busy-reply-threshold", "50"]].concat());
    cluster.is_led_at_home();
    let leads = leader(&cluster, "a");
    serves_one_slot(&cluster, (leads + 1, leads + 2), "{t}");
    let (mut client, mut other) = (Plain::at(&cluster, leads + 1), Plain::at(&cluster, leads + 2));
    client.says(
        "FLUSHDB; MSETNX a 1 b 2; RENAME a c; MULTI; INCR b; MGET b c; DBSIZE; EXEC",
        "OK; 1; OK; OK; QUEUED; QUEUED; QUEUED; [3 [3 1] 2]",
    );
    client.says(
        "EVAL redis.call('set','d',redis.call('incr','b'))~return~redis.call('mget','c','d') 0",
        "[1 4]",
    );
    client.says("EVAL return~#redis.call('keys','*') 0; RPUSH l c b; SORT l BY * GET *", "3; 2; [1 4]");
    other.ask("HELLO 3");
    other.says("CLIENT TRACKING ON; GET c", "OK; 1");
    client.says("DEL c", "1");
    assert_eq!(other.next(), "[invalidate [c]]");
    client.send("EVAL redis.call('set','b','lost')~while~true~do~end 0");
    cluster
        .eventually("the script is overdue", || Plain::at(&cluster, leads + 2).ask("INCRBY b 0") == "-BUSY");
    other.says("SCRIPT KILL", "OK");
    assert_eq!((client.next(), client.ask("GET b")), ("-ERR".into(), "4".into()));
    cluster.has_equal_copies();
}

#[test]
fn databases_are_replicated_expire_and_come_back_from_snapshots() {
    let mut cluster = start("databases", &ONE);
    let leads = leader(&cluster, "a");
    let (mut client, mut other) = (Plain::at(&cluster, leads + 1), Plain::at(&cluster, leads + 2));
    client.says(
        "FLUSHALL; SET k zero; SELECT 1; SET k one; SET m v; MOVE m 2; COPY k k DB 3; SELECT 16",
        "OK; OK; OK; OK; OK; 1; 1; -ERR",
    );
    other.says(
        "SELECT 2; WATCH m; SELECT 4; MULTI; SET k four; SELECT 0; GET k; EXEC",
        "OK; OK; OK; OK; QUEUED; QUEUED; QUEUED; [OK OK zero]",
    );
    other.says("SELECT 2; WATCH m; SELECT 0", "OK; OK; OK");
    client.says("EVAL redis.call('select',2)~redis.call('move','m',5)~redis.call('select',5)~return~redis.call('append','m','!') 0", "2");
    other.says("MULTI; SET k no; EXEC; SELECT 6", "OK; QUEUED; (nil); OK");
    other.send("BLPOP list 0");
    client.says(
        "RPUSH list x; EVAL return~redis.call('incr','n') 0; SWAPDB 1 6; SET soon v PX 1",
        "1; 1; OK; OK",
    );
    assert_eq!(other.next(), "[list x]");
    cluster.eventually("it is removed", || Plain::at(&cluster, leads).ask("SELECT 1; DBSIZE") == "OK; 0");
    cluster.has_equal_copies();
    // Slots that nothing has happened to get another database's versions.
    client.says("SWAPDB 8 9", "OK");
    (0..3).for_each(|node| Plain::at(&cluster, node).says("DBSIZE; SAVE", "1; OK"));
    client.says("SELECT 7; SET k seven", "OK; OK");
    let versions = |client: &mut Plain| {
        client.ask("SELECT 8; VERSION absent").rsplit(['-', ':', '.']).next().unwrap().to_owned()
    };
    let before = versions(&mut client);
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run(node));
    cluster.serves();
    let mut client = Plain::at(&cluster, leader(&cluster, "a") + 1);
    assert_eq!(versions(&mut client), before);
    let each = |database| client.ask(&format!("SELECT {database}; MGET k m n")).replace("(nil)", "-");
    let expected = ["zero - -", "- - -", "- - -", "one - -", "four - -", "- v! -", "one - 1", "seven - -"];
    assert_eq!(Vec::from_iter((0..8).map(each)), expected.map(|values| format!("OK; [{values}]")));
    let is_flushed =
        || ask(cluster.ports[leader(&cluster, "a")], &["FLUSHALL"]).is_ok_and(|said| said == "+OK");
    cluster.eventually("the leader flushes", is_flushed);
    client.says("DBSIZE; SELECT 3; DBSIZE", "0; OK; 0");
    cluster.has_equal_copies();
}
