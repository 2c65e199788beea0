//! What follows from scripts running once, on the leader: they may take their time, do what they like, and be ended.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use slotcast_testkit::client::{Client, connect};
use slotcast_testkit::poll;
use slotcast_wire::args::OwnedArgs;

use crate::nodes::{Cluster, LIMIT, is_arranged};

/// Three nodes, of which one leads all keys; a connection to it, and its port.
fn one_shard(name: &str, flags: &[&str]) -> (Cluster, Client, u16) {
    let cluster = Cluster::start(name, &[&["--cluster-shards", "1"], flags].concat());
    cluster.is_led_at_home();
    let leads = |port: &u16| connect(*port).ask("EXISTS a") == "(integer) 0";
    cluster.eventually("a node leads", || cluster.ports.iter().any(leads));
    let port = cluster.ports.iter().copied().find(leads).unwrap();
    connect(port).ask("DEL probe");
    (cluster, connect(port), port)
}

fn eval(client: &mut Client, script: &str, keys: &[&str]) -> String {
    client.call([&["EVAL", script, &keys.len().to_string()], keys].concat())
}

#[test]
fn an_endless_script_holds_up_its_slot_alone_and_leaves_nothing_when_it_is_killed() {
    let (cluster, mut client, port) = one_shard("endless", &["--busy-reply-threshold", "100"]);
    let mut other = connect(port);
    assert_eq!(client.ask("ZADD {a}z 1 m"), "(integer) 1");
    let endless = "redis.call('set', KEYS[1] .. 'half', 1) local cursor = 0
        repeat cursor = redis.call('zscan', KEYS[1], cursor)[1] until cursor == 0";
    for request in [&["SET", "{a}before", "1"][..], &["EVAL", endless, "1", "{a}z"], &["INCR", "{a}before"]] {
        client.request(request).unwrap();
    }
    assert_eq!(client.reply(), "OK");
    cluster.eventually("its slot is busy", || connect(port).ask("GET {a}zhalf").contains("BUSY"));
    assert!(other.ask("SET {a}x 1").contains("BUSY"));
    assert_eq!(other.ask("SET b 1"), "OK");
    assert_eq!(eval(&mut other, "return redis.call('incr', KEYS[1])", &["b"]), "(integer) 2");
    assert!(other.ask("FUNCTION KILL").contains("only call SCRIPT KILL"));
    assert_eq!(other.ask("SCRIPT KILL"), "OK");
    assert!(client.reply().contains("killed by user"));
    assert_eq!(client.reply(), "(integer) 2");
    assert_eq!(
        [other.ask("EXISTS {a}zhalf"), other.ask("SCRIPT KILL")],
        ["(integer) 0", "(error) NOTBUSY No scripts in execution right now."]
    );
    cluster.has_equal_copies();
}

#[test]
fn a_script_without_keys_sees_all_that_its_node_leads_with_its_own_writes() {
    let cluster = Cluster::of(1, "keyless", &["--cluster-shards", "3"]);
    let (mut client, mut listener) = (connect(cluster.ports[0]), connect(cluster.ports[0]));
    (0..60).for_each(|n| {
        assert_eq!(cluster.ask(&["SET", &format!("{}:{n}", ["page", "user"][n % 2]), "x"]), "+OK")
    });
    client.ask("DEL probe");
    listener.ask("SSUBSCRIBE news");
    let flush = "redis.call('set', 'page:new', 1) local cursor, gone = '0', 0
        repeat
            local page = redis.call('scan', cursor, 'match', 'page:*')
            for _, key in ipairs(page[2]) do gone = gone + redis.call('del', key) end
            cursor = page[1]
        until cursor == '0'
        return table.concat({gone, #redis.call('keys', '*'), redis.call('dbsize'), redis.call('spublish', 'news', 'done'),
            redis.call('pubsub', 'shardnumsub', 'news')[2], redis.call('info', 'cluster'):match('cluster_enabled:%d')}, ' ')";
    assert_eq!(eval(&mut client, flush, &[]), "\"31 30 30 1 1 cluster_enabled:1\"");
    assert!(listener.reply().contains("done"));
    assert_eq!(client.ask("DBSIZE"), "(integer) 30");
    // So does a transaction, with or without a key.
    for first in ["PING", "EXISTS a", "DEL a"] {
        let replies = ["MULTI", first, "DBSIZE", "EXEC"].map(|request| client.ask(request));
        assert!(replies[3].ends_with("2) (integer) 30"), "{replies:?}");
    }
    let anew = "redis.pcall('flushall', 'wrongly') local before = redis.call('dbsize')
        redis.call('flushall') redis.call('set', 'a', before) return redis.call('dbsize')";
    assert_eq!(eval(&mut client, anew, &[]), "(integer) 1");
    assert_eq!([client.ask("GET a"), client.ask("DBSIZE")], ["\"30\"", "(integer) 1"]);
    let waits = "return redis.call('wait', 2, 0) + #redis.call('waitaof', 1, 2, 0)";
    assert_eq!(eval(&mut client, waits, &[]), "(integer) 2");
    assert!(eval(&mut client, "return redis.call('select', 1)", &[]).contains("not allowed in cluster mode"));
    assert_eq!(eval(&mut client, "return 1", &[]), "(integer) 1");
    assert_eq!(client.ask("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0"), "(integer) 1");
}

#[test]
fn what_a_script_was_answered_is_what_every_copy_does() {
    let (mut cluster, mut client, _) = one_shard("foreseen", &[]);
    // Large enough to be kept from one entry to the next.
    eval(&mut client, "for n = 1, 5000 do redis.call('sadd', KEYS[1], n) end", &["{a}set"]);
    let draw = "redis.call('srandmember', KEYS[1]) local one = redis.call('spop', KEYS[1])
        redis.call('xadd', KEYS[1] .. 'log', '*', 'one', one) return one";
    let script = ["EVAL", draw, "1", "{a}set"];
    let (pop, multi, exec) = (&["SPOP", "{a}set"][..], &["MULTI"][..], &["EXEC"][..]);
    let round =
        [&script, pop, &script, multi, &["SRANDMEMBER", "{a}set"], pop, exec, multi, pop, &script, exec];
    let mut drawn = Vec::new();
    for _ in 0..20 {
        client.send(&round.map(|words| words.iter().collect::<OwnedArgs>().encoded().to_vec()).concat());
        let replies = round.map(|_| client.reply());
        let lines = [0, 1, 2, 6, 10].iter().flat_map(|at| replies[*at].lines().skip(usize::from(*at == 6)));
        drawn.extend(lines.map(|line| line.split('"').nth(1).unwrap().to_owned()));
    }
    assert_eq!((drawn.len(), client.ask("SCARD {a}set")), (120, "(integer) 4880".into()));
    assert!(!client.ask(&format!("SMISMEMBER {{a}}set {}", drawn.join(" "))).contains("(integer) 1"));
    cluster.has_equal_copies();
    cluster.kill(2);
    cluster.run(2);
    cluster.serves();
    cluster.has_equal_copies();
}

#[test]
fn long_scripts_and_plain_writes_of_one_key_lose_nothing() {
    let (cluster, mut client, port) = one_shard("contended", &[]);
    let add = "redis.call('exists', ARGV[1]) return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)";
    let requests = [
        &["INCR", "a"][..],
        &["EVAL", add, "1", "a", "a"],
        &["EVAL", add, "1", "a", "b"],
        &["EVAL", add, "1", "b", "a"],
    ];
    std::thread::scope(|scope| {
        for request in requests {
            scope.spawn(move || {
                let mut client = connect(port);
                (0..100).for_each(|_| client.request(request).unwrap());
                (0..100)
                    .map(|_| client.reply())
                    .for_each(|reply| assert!(!reply.contains("error"), "{reply}"));
            });
        }
    });
    assert_eq!([client.ask("GET a"), client.ask("GET b")], ["\"300\"", "\"100\""]);
    cluster.has_equal_copies();
}

#[test]
fn scripts_keep_to_maxmemory_and_can_always_release_a_lock() {
    let (cluster, mut client, _) = one_shard("script-memory", &["--maxmemory", "64mb"]);
    let endless =
        "local value = string.rep('x', 1e6) for n = 1, 1e9 do redis.call('set', KEYS[1] .. n, value) end";
    assert!(eval(&mut client, endless, &["{a}"]).contains("OOM"));
    let greedy = "redis.call('set', KEYS[1], 1) return string.rep('x', 1e9)";
    assert!(eval(&mut client, greedy, &["{a}"]).contains("not enough memory"));
    assert_eq!(
        [client.ask("DBSIZE"), client.ask("SET lock me"), client.ask("CONFIG SET maxmemory 1")],
        ["(integer) 0", "OK", "OK"]
    );
    assert!(eval(&mut client, "return redis.call('set', KEYS[1], 1)", &["lock"]).contains("OOM"));
    assert!(eval(&mut client, "#!lua\nreturn 1", &[]).contains("OOM"));
    let release = "if redis.call('get', KEYS[1]) == 'me' then return redis.call('del', KEYS[1]) end";
    assert_eq!(eval(&mut client, release, &["lock"]), "(integer) 1");
    cluster.has_equal_copies();
}

#[test]
fn what_a_script_reads_is_tracked_and_what_it_calls_is_counted() {
    let (_cluster, mut client, port) = one_shard("script-tracking", &[]);
    let mut other = connect(port);
    client.ask("HELLO 3");
    assert_eq!(client.ask("CLIENT TRACKING ON"), "OK");
    for keys in [&["a"][..], &[]] {
        eval(&mut client, "return redis.call('strlen', 'a')", keys);
        assert_eq!(other.ask("SET a 1"), "OK");
        assert!(client.reply().contains("invalidate"));
    }
    // Its own write has the key forgotten without a word, and the read comes behind that.
    assert_eq!(
        [client.ask("CLIENT TRACKING OFF"), client.ask("CLIENT TRACKING ON OPTIN NOLOOP")],
        ["OK", "OK"]
    );
    for keys in [&["a"][..], &[]] {
        assert_eq!(client.ask("CLIENT CACHING YES"), "OK");
        eval(&mut client, "redis.call('set', 'a', 2) return redis.call('get', 'a')", keys);
        assert_eq!(other.ask("SET a 1"), "OK");
        assert!(client.reply().contains("invalidate"));
    }
    assert!(other.ask("INFO commandstats").contains("cmdstat_strlen:calls="));
}

#[test]
fn a_transaction_s_miss_is_announced_also_where_it_is_not_answered() {
    let flags = ["--notify-keyspace-scope", "cluster", "--notify-keyspace-events", "Em$"];
    let (cluster, mut client, port) = one_shard("unanswered", &flags);
    let follower = cluster.ports.iter().find(|other| **other != port).unwrap();
    // Or the listener could hear of an earlier write.
    assert_eq!(client.ask("SET {a}earlier 1"), "OK");
    cluster.has_equal_copies();
    let mut listener = connect(*follower);
    listener.ask("PSUBSCRIBE __keyevent@0__:*");
    for request in ["MULTI", "GET {a}absent", "SET {a}there 1", "EXEC"] {
        client.ask(request);
    }
    let heard = [listener.reply(), listener.reply()];
    assert!(heard[0].contains("{a}absent") && heard[1].contains("{a}there"), "{heard:?}");
}

#[test]
fn a_script_over_two_shards_counts_whole_beside_writes_to_its_keys() {
    let cluster = Cluster::of(1, "two-shards", &["--cluster-shards", "3"]);
    let port = cluster.ports[0];
    let both = "redis.call('incr', 'a') return redis.call('incr', 'b')";
    std::thread::scope(|scope| {
        let scripts = scope.spawn(|| {
            let mut client = connect(port);
            (0..100).for_each(|_| assert!(eval(&mut client, both, &[]).starts_with("(integer)")));
        });
        let mut client = connect(port);
        while !scripts.is_finished() {
            assert!(client.ask("INCRBY b 0").starts_with("(integer)"));
        }
    });
    assert_eq!([cluster.ask(&["GET", "a"]), cluster.ask(&["GET", "b"])], ["100", "100"]);
}

#[test]
fn a_script_over_two_shards_counts_whole_or_not_at_all_while_one_is_handed_over() {
    // Any two nodes share one shard, so a failover takes only one of the two that the first node leads.
    let cluster = Cluster::start("two-handed", &["--cluster-copies", "2", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let take_over = |node: usize| {
        cluster.eventually("it takes over", || connect(cluster.ports[node]).ask("CLUSTER FAILOVER") == "OK")
    };
    let mut client = connect(cluster.ports[0]);
    let led = || {
        let is_led = |key: &&str| connect(cluster.ports[0]).ask(&format!("EXISTS {key}")) == "(integer) 0";
        Vec::from_iter(["a", "b", "c"].into_iter().filter(is_led))
    };
    take_over(0);
    cluster.eventually("it leads two", || led().len() == 2);
    let (one, other) = (led()[0], led()[1]);
    // A key of another node ends it before its first write.
    let both = format!(
        "redis.call('get', '{one}') redis.call('get', '{other}') for i = 1, 1e6 do end
        redis.call('incr', '{one}') return redis.call('incr', '{other}')"
    );
    let mut counted = 0;
    for round in 0..8 {
        let (begun, is_to_count) = (Instant::now(), round % 2 == 1);
        std::thread::scope(|scope| {
            scope.spawn(|| take_over(if is_to_count { 0 } else { 1 }));
            loop {
                let reply = eval(&mut client, &both, &[]);
                let counts = reply == format!("(integer) {}", counted + 1);
                assert!((counts || reply.contains("non local key")) && begun.elapsed() < LIMIT, "{reply}");
                counted += usize::from(counts);
                if counts == is_to_count {
                    break;
                }
            }
        });
    }
    assert_eq!([one, other].map(|key| cluster.ask(&["GET", key])), [0; 2].map(|_| counted.to_string()));
}

#[test]
fn a_script_over_two_shards_counts_whole_while_their_slots_move() {
    let cluster = Cluster::of(1, "two-moving", &["--cluster-shards", "3"]);
    let port = cluster.ports[0];
    let keys = Vec::from_iter((0..24).map(|n| format!("k{n}")));
    let all = "for n = 0, 23 do redis.call('incr', 'k' .. n) end return redis.call('get', 'k0')";
    let (mut client, mut counted) = (connect(port), 0);
    for shards in ["6", "2", "5", "3"] {
        assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", shards]), "+OK");
        let begun = Instant::now();
        while connect(port).ask("CLUSTER ARRANGE") != "(empty array)" {
            assert!(begun.elapsed() < LIMIT, "there are not {shards} shards");
            for _ in 0..20 {
                counted += 1;
                assert_eq!(eval(&mut client, all, &[]), format!("\"{counted}\""));
            }
        }
    }
    keys.iter().for_each(|key| assert_eq!(cluster.ask(&["GET", key]), counted.to_string()));
}

/// Scripts that compete for slots ask every shard for its earlier writes, also one that is about to close.
#[test]
fn competing_scripts_wait_for_no_shard_that_was_merged_away() {
    let cluster = Cluster::of(1, "merged-away", &["--cluster-shards", "3", "--durability", "quorum-fsync"]);
    let port = cluster.ports[0];
    let all = "for n = 0, 23 do redis.call('incr', 'k' .. n) end return 1";
    let is_over = AtomicBool::new(false);
    let count = || {
        let mut client = connect(port);
        let mut counted = 0;
        while !is_over.load(Relaxed) {
            assert_eq!(eval(&mut client, all, &[]), "(integer) 1");
            counted += 1;
        }
        counted
    };
    let arrange = || {
        for shards in ["6", "2"].repeat(15) {
            assert_eq!(connect(port).ask(&format!("CLUSTER ARRANGE SHARDS {shards}")), "OK");
            poll::value(LIMIT, || connect(port).ask("CLUSTER ARRANGE"), |steps| steps == "(empty array)");
        }
    };
    let counted: u64 = std::thread::scope(|scope| {
        let clients = [scope.spawn(count), scope.spawn(count), scope.spawn(count)];
        let arranged = scope.spawn(arrange).join();
        is_over.store(true, Relaxed);
        arranged.unwrap();
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });
    for n in 0..24 {
        assert_eq!(cluster.ask(&["GET", &format!("k{n}")]), counted.to_string());
    }
}

/// Sends requests again and again, each time from a client that is killed at another moment.
fn under_client_kill(port: u16, requests: &[&[&str]]) {
    let encoded = |words: &&[&str]| OwnedArgs::from_iter(words.iter().copied()).encoded().to_vec();
    let (mut killer, bytes) = (connect(port), Vec::from_iter(requests.iter().flat_map(encoded)));
    for round in 0..600 {
        let mut client = connect(port);
        let id = client.ask("CLIENT ID").replace("(integer) ", "");
        client.send(&bytes.repeat(4));
        std::thread::sleep(Duration::from_micros(round % 40 * 50));
        assert_eq!(killer.ask(&format!("CLIENT KILL ID {id}")), "(integer) 1");
    }
}

#[test]
fn a_script_over_two_shards_counts_whole_or_not_at_all_when_its_client_is_killed() {
    let cluster = Cluster::of(1, "two-killed", &["--cluster-shards", "3", "--durability", "memory"]);
    let port = cluster.ports[0];
    let both = ["EVAL", "redis.call('incr', 'a') redis.call('incr', 'b')", "0"];
    std::thread::scope(|scope| {
        let scripts = scope.spawn(|| under_client_kill(port, &[&both]));
        // It voids the entry of one shard, if it gets between that and the script.
        let mut client = connect(port);
        while !scripts.is_finished() {
            assert!(client.ask("INCR {b}other").starts_with("(integer)"));
        }
    });
    let counts =
        eval(&mut connect(port), "return redis.call('get', 'a') .. ' ' .. redis.call('get', 'b')", &[]);
    let (a, b) = counts.trim_matches('"').split_once(' ').unwrap();
    assert!(a == b && a.parse::<u32>().is_ok(), "{counts}");
}

#[test]
fn what_a_killed_client_has_written_is_also_published() {
    let cluster = Cluster::of(1, "killed-publisher", &["--cluster-shards", "1", "--durability", "memory"]);
    let port = cluster.ports[0];
    let script: &[&[&str]] = &[&["EVAL", "redis.call('incr', 'n') redis.call('publish', 'news', 'x')", "0"]];
    let transaction: &[&[&str]] = &[&["MULTI"], &["INCR", "m"], &["PUBLISH", "news", "x"], &["EXEC"]];
    for (requests, key) in [(script, "n"), (transaction, "m")] {
        let mut subscriber = connect(port);
        subscriber.ask("SUBSCRIBE news");
        under_client_kill(port, requests);
        // A script, because it takes effect behind the last of those.
        let written = eval(&mut connect(port), &format!("return tonumber(redis.call('get', '{key}'))"), &[]);
        for _ in 0..written.replace("(integer) ", "").parse::<u32>().unwrap() {
            assert!(subscriber.reply().contains("message"));
        }
    }
}

#[test]
fn a_killed_client_s_transaction_changes_a_setting_if_it_has_written() {
    let cluster = Cluster::of(1, "killed-operator", &["--cluster-shards", "1", "--durability", "memory"]);
    let port = cluster.ports[0];
    let mut killer = connect(port);
    assert_eq!([killer.ask("SET key 1000"), killer.ask("CONFIG SET slowlog-max-len 1000")], ["OK"; 2]);
    for round in 1001..1600 {
        let mut client = connect(port);
        let kill = client.ask("CLIENT ID").replace("(integer)", "CLIENT KILL ID");
        let set = format!("EVAL \"redis.call('set', KEYS[1], {round})\" 1 key");
        client.send(format!("MULTI\r\n{set}\r\nCONFIG SET slowlog-max-len {round}\r\nEXEC\r\n").as_bytes());
        std::thread::sleep(Duration::from_micros(round % 40 * 20));
        assert_eq!(killer.ask(&kill), "(integer) 1");
        cluster.eventually("both or neither", || {
            let mut asker = connect(port);
            // A script, because it takes effect behind the other.
            let written = eval(&mut asker, "return tonumber(redis.call('get', KEYS[1]))", &["key"]);
            asker.ask("CONFIG GET slowlog-max-len").contains(&written.replace("(integer) ", ""))
        });
    }
}
