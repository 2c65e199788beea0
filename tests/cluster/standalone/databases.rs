//! Numbered databases on several shards. They live on the first, which has the slot of the key b in database 0, and not those of a and c.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use slotcast_base::version::WHOLE_DATABASES;
use slotcast_command::keys::databases::MIXED;
use slotcast_testkit::poll;

use super::merging::last_error;
use super::near_caches::{cache_at, until_hit};
use super::tracking::Tracker;
use super::{OFFSET, Plain, leader, planned, serves_one_slot_in, start};
use crate::moment_cases::Stop;
use crate::nodes::{Cluster, LIMIT, NODES, ask, is_arranged};

/// Of the first shard, one node is the leader, one a follower, and one has no replica.
const THREE_ROLES: [&str; 6] =
    ["--cluster-copies", "2", "--durability", "memory", "--replica-max-staleness", "60000"];

fn at_rest(name: &str, flags: &[&str]) -> Cluster {
    let cluster = start(name, flags);
    cluster.is_led_at_home();
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    cluster
}

fn in_database(cluster: &Cluster, node: usize, database: u32) -> Plain {
    let mut client = Plain::at(cluster, node);
    client.says(&format!("SELECT {database}"), "OK");
    client
}

fn any_keys_go_together(client: &mut Plain) {
    client.says(
        "FLUSHALL; SET a zero; SELECT 1; MSETNX a 1 b 2; RENAME a c; MGET a b c",
        "OK; OK; OK; 1; OK; [(nil) 2 1]",
    );
    client.says(
        "WATCH a c; MULTI; INCR b; SET a 5; DBSIZE; EXEC; DEL a b; KEYS *; RANDOMKEY; SCAN 0 COUNT 100",
        "OK; OK; QUEUED; QUEUED; QUEUED; [3 OK 3]; 2; [c]; c; [0 [c]]",
    );
    client.says(
        "EVAL redis.call('set','a',redis.call('incr','c'))~return~{redis.call('mget','a','c'),redis.call('dbsize')} 0",
        "[[2 2] 2]",
    );
    client.says("EVAL_RO return~#redis.call('keys','*') 0; RPUSH l a c; SORT l BY * GET *", "2; 2; [2 2]");
    client.says("MOVE a 2; COPY c b DB 2; SWAPDB 2 3; FLUSHDB; DBSIZE", "1; 1; OK; OK; 0");
    client.says("EVAL redis.call('select',3)~return~redis.call('move','b',4) 0", "1");
    // The side of a transaction is that of its keys, whichever database is selected around them.
    client.says(
        "SELECT 0; SWAPDB 3 1; MULTI; SELECT 1; RENAME a c; SELECT 4; GET b; SELECT 0; EXEC; GET a; DBSIZE",
        "OK; OK; OK; QUEUED; QUEUED; QUEUED; QUEUED; QUEUED; [OK OK OK 2 OK]; zero; 1",
    );
    client.says(
        "SELECT 1; MULTI; SELECT 0; EVAL return~redis.call('append','a','!') 1 a; GET a; EXEC",
        "OK; OK; QUEUED; QUEUED; QUEUED; [OK 5 zero!]",
    );
    client.says(
        "SELECT 1; WATCH a c; SELECT 0; MULTI; SELECT 2; SET a 1; EXEC",
        "OK; OK; OK; OK; QUEUED; QUEUED; [OK OK]",
    );
    client.says(
        "INCR a; SELECT 0; INCR c; SELECT 1; INCR c; GET c; SELECT 2; INCR a; SELECT 0; INCR c; GET a",
        "2; OK; 1; OK; 3; 3; OK; 3; OK; 2; zero!",
    );
    // INFO does not wait long for a leader's count.
    let counts = ["db0:keys=2,", "db1:keys=1,", "db2:keys=1,", "db4:keys=1,"];
    poll::value(LIMIT, || client.ask("INFO keyspace"), |info| counts.iter().all(|line| info.contains(line)));
    client.says(
        "FLUSHDB; SELECT 1; DBSIZE; FLUSHALL; DBSIZE; SELECT 16; SELECT 0",
        "OK; OK; 1; OK; 0; -ERR; OK",
    );
}

fn nothing_mixes_database_zero_with_another(client: &mut Plain) {
    client.says("SET b zero; SELECT 1; SET b one", "OK; OK; OK");
    for requests in [
        "SELECT 0; MOVE b 2",
        "SELECT 0; COPY b a DB 1",
        "SELECT 0; EVAL redis.call('del','b')~redis.pcall('select',1) 1 b",
        "SELECT 0; MULTI; DEL b; SELECT 1; DEL b; EXEC",
        "SELECT 0; WATCH b; SELECT 1; MULTI; DEL b; EXEC",
        "SELECT 1; WATCH b; SELECT 0; MULTI; DEL b; EXEC",
        "SELECT 1; SET a 1; MOVE a 0",
        "SELECT 1; SWAPDB 0 1",
        "SELECT 1; EVAL redis.call('del','b')~redis.pcall('select',0) 0",
        "SELECT 1; EVAL redis.call('del','b')~redis.pcall('flushall') 0",
        "SELECT 1; MULTI; DEL b; EVAL redis.call('move','a',0) 0; EXEC",
    ] {
        assert_eq!(last_error(client, requests), MIXED.0, "{requests}");
        client.says("SELECT 0; GET b; SELECT 1; GET b", "OK; zero; OK; one");
    }
    client.says(
        "MULTI; FLUSHALL; FUNCTION FLUSH; EXEC; FLUSHALL; SELECT 0",
        "OK; -ERR; -ERR; -EXECABORT; OK; OK",
    );
}

#[test]
fn a_numbered_database_is_one_redis_at_a_leader_a_follower_and_a_node_without_a_replica() {
    let cluster = at_rest("numbered", &THREE_ROLES);
    for node in 0..NODES {
        let mut client = Plain::at(&cluster, node);
        any_keys_go_together(&mut client);
        nothing_mixes_database_zero_with_another(&mut client);
        let sha = client.ask(&format!("EVAL return~redis.sha1hex(ARGV[1]) 1 a return~{node}"));
        client.says(
            &format!("EVAL return~{node} 1 a; SELECT 1; EVALSHA {sha} 0"),
            &format!("{node}; OK; {node}"),
        );
        client.send("BLPOP a b c 0");
        let mut other = in_database(&cluster, node + 1, 1);
        other.says("SELECT 0; RPUSH c zero; SELECT 1; RPUSH c one", "OK; 1; OK; 1");
        assert_eq!(client.next(), "[c one]");
    }
    serves_one_slot_in(&cluster, (1, 2), 1, "{a}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trackers_and_subscribers_hear_of_numbered_databases_and_near_caches_keep_to_database_zero() {
    let cluster =
        at_rest("numbered-tracking", &[&THREE_ROLES[..], &["--notify-keyspace-events", "K$"]].concat());
    let mut writer = Plain::at(&cluster, leader(&cluster, "b"));
    for node in 0..NODES {
        let cache = cache_at(cluster.ports[node] + OFFSET).await;
        writer.says("SELECT 0; SET a zero; SELECT 1", "OK; OK; OK");
        until_hit(&cache, "a", "zero").await;
        let mut subscriber = Plain::at(&cluster, node);
        subscriber.says("SUBSCRIBE __keyspace@1__:a", "[subscribe __keyspace@1__:a 1]");
        let mut trackers = ["", "BCAST"].map(|mode| Tracker::at(&cluster, node, mode));
        trackers[0].ask("SELECT 1; GET a");
        writer.says("SET a one", "OK");
        for tracker in &mut trackers {
            tracker.until_told("a");
        }
        assert_eq!(subscriber.next(), "[message __keyspace@1__:a set]");
        // The name is remembered for another shard first.
        trackers[0].ask("SELECT 0; GET c; SELECT 1; GET c");
        writer.says("FLUSHDB", "OK");
        trackers[0].until_told("*");
        until_hit(&cache, "a", "zero").await;
        writer.says("SELECT 0; SET a newer", "OK; OK");
        until_hit(&cache, "a", "newer").await;
    }
}

/// Works in database 1 in all the ways that span slots, and checks every reply.
fn work(cluster: &Cluster, node: usize, rounds: &AtomicUsize, is_over: &AtomicBool) {
    let mut client = in_database(cluster, node, 1);
    let [a, b, c] = ["a", "b", "c"].map(|tag| format!("{{{tag}}}{node}"));
    let script = format!("redis.call('incr','{a}')~return~redis.call('incr','{c}')");
    while !is_over.load(Relaxed) {
        let n = 2 * rounds.load(Relaxed) + 1;
        client.says(
            &format!("WATCH {a} {c}; MULTI; INCR {a}; INCR {c}; EXEC; EVAL {script} 0; MGET {a} {c}"),
            &format!("OK; OK; QUEUED; QUEUED; [{n} {n}]; {0}; [{0} {0}]", n + 1),
        );
        client.says(
            &format!("SET {b} 1; MOVE {b} {0}; SELECT {0}; FLUSHDB; SELECT 1", node + 2),
            "OK; 1; OK; OK; OK",
        );
        rounds.fetch_add(1, Relaxed);
    }
}

#[test]
fn work_in_a_numbered_database_goes_on_while_the_cluster_is_divided_and_merged() {
    let cluster = at_rest("numbered-resharding", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.write(0..100);
    let mut waiters = [0, 1, 2].map(|node| in_database(&cluster, node, 1));
    for waiter in &mut waiters {
        waiter.send("BLPOP a c 0");
    }
    let mut watcher = in_database(&cluster, 1, 1);
    watcher.says("SET {a}watched 1; WATCH {a}watched {c}absent", "OK; OK");
    let rounds = &<[AtomicUsize; NODES]>::default();
    let is_over = &AtomicBool::new(false);
    let cluster = &cluster;
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        let workers = [0, 1, 2].map(|node| scope.spawn(move || work(cluster, node, &rounds[node], is_over)));
        for shards in ["3", "2"] {
            assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", shards, "FORCE"]), "+OK");
            let has_them = |port: &u16| {
                let info = ask(*port, &["CLUSTER", "INFO"]).unwrap();
                info.contains(&format!("cluster_shards:{shards}\r\n"))
                    && ask(*port, &["CLUSTER", "ARRANGE"]).unwrap() == "*0"
            };
            cluster.eventually("it is arranged", || cluster.ports.iter().all(has_them));
            let before = rounds.each_ref().map(|rounds| rounds.load(Relaxed));
            let goes_on =
                |node: usize| rounds[node].load(Relaxed) > before[node] + 1 || workers[node].is_finished();
            cluster.eventually("all clients work", || (0..NODES).all(goes_on));
        }
    });
    watcher.says("MULTI; RPUSH c x x x; EXEC", "OK; QUEUED; [3]");
    for waiter in &mut waiters {
        assert_eq!(waiter.next(), "[c x]");
    }
    cluster.has(0..100);
    cluster.has_equal_copies();
}

#[test]
fn several_shards_have_numbered_databases_once_the_last_node_is_upgraded() {
    let mut cluster = planned(NODES, "numbered-upgrade", &[]);
    cluster.version = Some(WHOLE_DATABASES - 1);
    let mut cluster = cluster.serving();
    cluster.version = None;
    for node in 0..NODES {
        let mut client = Plain::at(&cluster, 0);
        client.says("CONFIG GET databases", "[databases 1]");
        let refusal = last_error(&mut client, "SELECT 1");
        assert!(refusal.contains("This needs a cluster of one shard"), "{refusal}");
        cluster.stop(node);
        cluster.run(node);
        cluster.serves();
    }
    cluster.eventually("it has them", || Plain::at(&cluster, 0).ask("SELECT 1") == "OK");
    in_database(&cluster, 0, 1).says("MSETNX a 1 c 2; RENAME a b; DBSIZE", "1; OK; 2");
}
