//! Scripts at the standalone port: one Redis, as far as the shards allow.

use std::time::Duration;

use slotcast_lua::sources::sha_of;
use slotcast_testkit::client::connect;

use super::{Plain, leader, start};
use crate::nodes::{Cluster, NODES, ask, is_arranged};

/// Of three different shards.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// A request for [`Plain::send`]. `rest`: the number of keys, and the words behind it.
fn eval(script: &str, rest: &str) -> String {
    format!("EVAL {} {rest}", Vec::from_iter(script.split_whitespace()).join("~"))
}

/// The whole reply, also of an error.
fn in_full(client: &mut Plain, request: &str) -> String {
    client.send(request);
    client.0.next().unwrap().to_string()
}

/// The number behind a name in INFO; 0 without one.
fn figure(client: &mut Plain, name: &str) -> u64 {
    let all = in_full(client, "INFO everything");
    let digits =
        |(_, rest): (&str, &str)| rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap();
    all.split_once(name).map_or(0, digits)
}

#[test]
fn scripts_take_several_shards_for_one_redis_or_are_refused() {
    // Each node lacks one of the three shards.
    let cluster = start("scripted-shards", &["--cluster-copies", "2", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    no_script_takes_one_shard_for_all(&cluster);
    a_text_is_known_for_all_keys(&cluster);
    calls_are_counted_once_where_the_client_is(&cluster);
}

#[test]
fn evals_evict_no_loaded_script() {
    let cluster = start("loaded-scripts", &["--cluster-shards", "1", "--durability", "memory"]);
    let mut client = Plain::at(&cluster, 1);
    let loaded = client.ask("SCRIPT LOAD return~'loaded'");
    let [queued, sent] = [&b"return 'queued'"[..], b"return 'sent'"].map(sha_of);
    client.says(
        &format!("MULTI; EVAL return~'sent' 0; SCRIPT LOAD return~'queued'; EVALSHA {sent} 0; EXEC"),
        &format!("OK; QUEUED; QUEUED; QUEUED; [sent {queued} sent]"),
    );
    client.ask(&Vec::from_iter((0..2000).map(|n| format!("EVAL return~{n} 1 k"))).join(";"));
    client.says(&format!("SCRIPT EXISTS {loaded} {queued} {sent}"), "[1 1 0]");
}

fn no_script_takes_one_shard_for_all(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 0);
    client.says("FLUSHALL; MSET {a}1 x {b}1 x {c}1 x", "OK; OK");
    for call in ["'keys', '*'", "'scan', 0", "'dbsize'", "'randomkey'", "'flushdb'", "'flushall'"] {
        for keys in ["0", "1 {a}", "1 {c}"] {
            let request = eval(&format!("return redis.call({call})"), keys);
            let refusal = in_full(&mut client, &request);
            assert!(refusal.contains("CLUSTER ARRANGE SHARDS 1"), "{request}: {refusal}");
            client.says(&format!("MULTI; {request}; EXEC"), "OK; QUEUED; [-ERR]");
        }
    }
    client.says("DBSIZE", "3");
    // A pattern with a hash tag is about one slot.
    let tagged = "return {redis.call('keys', ARGV[1]), redis.call('scan', 0, 'match', ARGV[1])}";
    client.says(&eval(tagged, "1 {a} {a}*"), "[[{a}1] [0 [{a}1]]]");
    for request in [eval(tagged, "1 {a} {b}*"), eval("return redis.call('get', '{b}1')", "1 {a}")] {
        assert!(in_full(&mut client, &request).contains("CLUSTER ARRANGE SHARDS 1"), "{request}");
    }
}

fn a_text_is_known_for_all_keys(cluster: &Cluster) {
    let (mut client, mut other) = (Plain::at(cluster, 0), Plain::at(cluster, 1));
    for (nth, first) in TAGS.iter().enumerate() {
        for (mth, then) in TAGS.iter().enumerate() {
            let text = format!("return~redis.sha1hex(ARGV[1])--{nth}{mth}");
            let sha = client.ask(&format!("EVAL {text} 1 {first} {text}"));
            other.says(&format!("SCRIPT EXISTS {sha} {}", "0".repeat(40)), "[1 0]");
            other.says(&format!("SCRIPT SHOW {sha}"), &text.replace('~', " "));
            let request = format!("EVALSHA {sha} 1 {then} {text}");
            other.says(&format!("MULTI; {request}; EXEC; {request}"), &format!("OK; QUEUED; [{sha}]; {sha}"));
            other.says(&format!("SCRIPT FLUSH; {request}; SCRIPT SHOW {sha}"), "OK; -NOSCRIPT; -NOSCRIPT");
        }
    }
}

/// The tags are those of a shard that the node leads, one that it follows and one that it relays to.
fn calls_are_counted_once_where_the_client_is(cluster: &Cluster) {
    let names = ["cmdstat_strlen:calls=", "cmdstat_llen:calls=", "keyspace_hits:", "keyspace_misses:"];
    let figures = || [0, 1, 2].map(|node| names.map(|name| figure(&mut Plain::at(cluster, node), name)));
    let (mut expected, mut client) = (figures(), Plain::at(cluster, 0));
    let reads =
        "redis.call('strlen', KEYS[1]) redis.call('llen', KEYS[1] .. 'none') redis.call('set', KEYS[1], 'x')";
    // It begins again when it leaves its slot.
    let again = format!("{reads} redis.call('keys', KEYS[1])");
    for tag in TAGS {
        for script in [reads, &again] {
            client.says(&eval(script, &format!("1 {tag}1")), "(nil)");
            expected[0].iter_mut().for_each(|figure| *figure += 1);
            assert_eq!(figures(), expected, "{tag}: {script}");
            let query = eval(&script.replace("'set', KEYS[1], 'x'", "'ping'"), &format!("1 {tag}1"));
            client.says(&query.replace("EVAL", "EVAL_RO"), "(nil)");
            expected[0].iter_mut().for_each(|figure| *figure += 1);
            assert_eq!(figures(), expected, "{tag}: {query}");
        }
    }
}

#[test]
fn long_scripts_get_to_their_end_and_hold_up_only_their_keys() {
    // One node leads, one follows and one relays.
    let layout = ["--cluster-shards", "1", "--cluster-copies", "2", "--durability", "memory"];
    let cluster = start("long-scripts", &[&layout[..], &["--busy-reply-threshold", "50"]].concat());
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    slow_calls_leave_the_proposer(&cluster);
    let mut lifetime = 500;
    while !a_lock_that_is_renewed_is_never_gone(&cluster, lifetime) {
        lifetime *= 2;
    }
    keys_that_keep_expiring_do_not_starve_a_script(&cluster);
    a_time_budget_ends_a_script(&cluster);
}

/// The budget is longer than the first attempt may take.
fn a_time_budget_ends_a_script(cluster: &Cluster) {
    let spin =
        "local start = os.clock() for _ = 1, 1e7 do if os.clock() - start > 0.015 then return 'done' end end";
    let write = eval(&format!("redis.call('incr', KEYS[1]) {spin}"), "1 budget");
    let read = eval(spin, "1 budget").replace("EVAL", "EVAL_RO");
    for node in 0..NODES {
        let mut client = Plain::at(cluster, node);
        client.says(&write, "done");
        client.says(&read, "done");
        client.says(&format!("MULTI; {write}; GETDEL budget; EXEC"), "OK; QUEUED; QUEUED; [done 2]");
    }
}

/// Fewer instructions than Lua runs between two looks at the clock.
fn slow_calls_leave_the_proposer(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 0);
    client.says("SETRANGE {s}1 3000 x; SETRANGE {s}2 3000 y", "3001; 3001");
    let slow =
        "for n = 1, 20 do redis.call('lcs', KEYS[1], KEYS[2], 'len') end return redis.call('echo', 'over')";
    let mut monitor = connect(cluster.ports[leader(cluster, "{s}")]);
    assert_eq!(monitor.ask("MONITOR"), "OK");
    client.says(&eval(&format!("redis.call('echo', 'begun') {slow}"), "2 {s}1 {s}2"), "over");
    let calls = std::iter::repeat_with(|| monitor.next().unwrap().to_string());
    let calls = calls.filter(|line| line.contains(" lua] ")).take_while(|line| !line.contains("over"));
    assert!(calls.filter(|line| line.contains("begun")).count() > 1, "it began again on a thread of its own");
}

/// False: the lock had expired before the script began, which shows nothing.
fn a_lock_that_is_renewed_is_never_gone(cluster: &Cluster, lifetime: u64) -> bool {
    let mut holder = Plain::at(cluster, 0);
    holder.says(&format!("SET lock mine PX {lifetime}; SET clock x PX {lifetime}"), "OK; OK");
    let renew = "if redis.call('persist', KEYS[1]) == 0 then return 0 end
        repeat until redis.call('pubsub', 'numsub', ARGV[1])[2] > 0 return 1";
    holder.send(&eval(renew, &format!("1 lock go{lifetime}")));
    cluster.eventually("its time is over", || Plain::at(cluster, 1).ask("EXISTS clock") == "0");
    let mut clients = Vec::from_iter((0..NODES).map(|node| Plain::at(cluster, node)));
    let reads = "GET lock; MGET clock lock; MULTI; GET lock; EXEC; SET other 1; GET lock; GET other";
    let seen = Vec::from_iter(clients.iter_mut().map(|client| client.ask(reads)));
    clients.iter_mut().for_each(|client| _ = client.ask(&format!("SUBSCRIBE go{lifetime}")));
    if holder.next() == "0" {
        return false;
    }
    for replies in seen {
        // Only the leader knows of the script when a request is queued.
        let replies = replies.replace("QUEUED", "-BUSY");
        assert_eq!(replies, "-BUSY; -BUSY; OK; -BUSY; -EXECABORT; OK; -BUSY; 1");
    }
    holder.says("GET lock", "mine");
    true
}

fn keys_that_keep_expiring_do_not_starve_a_script(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 1);
    let fill = "for n = 1, 10000 do
        redis.call('set', 'page:' .. n, 'x', 'px', n * 7919 % 10000 + 1) redis.call('sadd', KEYS[1], 'page:' .. n) end";
    let clear = "for n = 1, 2e6 do end
        for _, key in ipairs(redis.call('smembers', KEYS[1])) do redis.call('del', key) end return 'done'";
    client.says("SELECT 2", "OK");
    client.says(&eval(fill, "1 tag"), "(nil)");
    client.says(&format!("{}; KEYS *", eval(clear, "1 tag")), "done; [tag]");
}

#[test]
fn scripts_keep_to_the_limits_of_memory() {
    let flags = ["--cluster-shards", "1", "--durability", "memory", "--maxmemory", "100mb"];
    let cluster = start("scripted-memory", &flags);
    cluster.serves();
    strings_keep_to_their_limit(&cluster);
    a_walk_copies_no_values(&cluster);
    scripts_that_come_together_share_the_room(&cluster);
    cluster.has_equal_copies();
}

fn strings_keep_to_their_limit(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 0);
    client.says("CONFIG SET proto-max-bulk-len 1mb", "OK");
    // The second leaves the proposer.
    for before in ["", "redis.call('dbsize')"] {
        let fill = format!("{before} redis.call('del', 's') redis.call('setrange', 's', 1048575, 'x')");
        for call in [
            "'append', 's', 'x'",
            "'setrange', 's', 1048576, 'x'",
            "'setbit', 's', 8388608, 1",
            "'bitfield', 's', 'set', 'u1', 8388608, 1",
        ] {
            let request = eval(&format!("{fill} return redis.call({call})"), "0");
            client.says(&format!("{request}; STRLEN s"), "-ERR; 1048576");
        }
    }
    client.says("CONFIG SET proto-max-bulk-len 64mb; FLUSHALL", "OK; OK");
}

fn a_walk_copies_no_values(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 0);
    (0..60).for_each(|n| client.says(&format!("SETRANGE {{p}}page{n} 999999 x"), "1000000"));
    client.says("MSET {p}old 1 {p}w1 2 {p}w2 1; RPUSH {p}list 1 2", "OK; 2");
    let walk = "local function used() return redis.call('info', 'memory'):match('allocator_allocated:(%d+)') + 0 end
        local before = used()
        redis.call('del', '{p}old') redis.call('set', '{p}new', 1) redis.call('set', '{p}w2', 3)
        local scanned = redis.call('scan', 0, 'match', '{p}???', 'count', 1000)[2]
        local sorted = redis.call('sort', '{p}list', 'by', '{p}w*', 'get', '{p}w*', 'get', 'none*')
        redis.call('randomkey')
        return {redis.call('keys', '???[no][el][wd]'), scanned, sorted, redis.call('dbsize'), used() - before < 30e6}";
    client.says(&eval(walk, "0"), "[[{p}new] [{p}new] [2 (nil) 3 (nil)] 64 1]");
    client.says("FLUSHALL", "OK");
}

fn empty(cluster: &Cluster) {
    Plain::at(cluster, 0).says("FLUSHALL", "OK");
    let has_room = |node| Plain::at(cluster, node).ask("SET room 1") == "OK";
    cluster.eventually("there is room again", || (0..NODES).all(has_room));
}

/// Each takes an eighth of `maxmemory`.
fn scripts_that_come_together_share_the_room(cluster: &Cluster) {
    let mut client = Plain::at(cluster, 0);
    client.says("CONFIG SET maxmemory 24mb", "OK");
    let grow = "return redis.call('setbit', KEYS[1], 24000000, 1)";
    let check = |replies: String| {
        let (done, refused) = (replies.matches('0').count(), replies.matches("-OOM").count());
        assert!((1..=10).contains(&done) && done + refused == 24, "{replies}");
        empty(cluster);
    };
    empty(cluster);
    check(client.ask(&Vec::from_iter((0..24).map(|n| eval(grow, &format!("1 k{n}")))).join(";")));
    // These leave the proposer, and run side by side.
    let mut others = Vec::from_iter((0..24).map(|_| Plain::at(cluster, 0)));
    for (n, other) in others.iter_mut().enumerate() {
        other.send(&eval(&format!("redis.call('keys', KEYS[1]) {grow}"), &format!("1 {{k{n}}}")));
    }
    check(others.iter_mut().map(Plain::next).collect());
    client.says(
        &eval(
            "return redis.call('setbit', 'k', 500000000, 1) + redis.call('setbit', 'l', 500000000, 1)",
            "0",
        ),
        "-OOM",
    );
}

/// Runs until somebody subscribes to `ARGV[1]` at its leader.
const HOLD: &str = "repeat until redis.call('pubsub', 'numsub', ARGV[1])[2] > 0";

fn one_shard(name: &str, flags: &[&str]) -> Cluster {
    let cluster = start(name, &[&["--cluster-shards", "1", "--durability", "memory"], flags].concat());
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    cluster
}

/// Ends [`HOLD`] for as long as the connections are kept.
fn release(cluster: &Cluster, channel: &str) -> Vec<Plain> {
    let mut all = Vec::from_iter(cluster.ports.iter().map(|port| Plain(connect(*port))));
    all.iter_mut().for_each(|client| _ = client.send(&format!("SUBSCRIBE {channel}")));
    all
}

#[test]
fn a_node_that_is_removed_answers_its_long_scripts() {
    for behind_leader in [1, 0] {
        let cluster =
            one_shard(&format!("removed-script-{behind_leader}"), &["--busy-reply-threshold", "50"]);
        let leader = leader(&cluster, "n");
        let node = (leader + behind_leader) % NODES;
        let id = Plain(connect(cluster.ports[node])).ask("CLUSTER MYID");
        let (mut client, other) = (Plain::at(&cluster, node), cluster.ports[(node + 1) % NODES]);
        client.send(&eval(&format!("{HOLD} return redis.call('incr', KEYS[1])"), "1 n go"));
        cluster.eventually("it runs", || Plain::at(&cluster, leader).ask("GET n") == "-BUSY");
        assert_eq!(ask(other, &["CLUSTER", "FORGET", &id]).unwrap(), "+OK");
        // A replica that nobody waits for has gone by then.
        std::thread::sleep(Duration::from_millis(2_500));
        let _released = release(&cluster, "go");
        assert_eq!(client.next(), "1");
        cluster.eventually("the node has left", || !Plain(connect(other)).ask("CLUSTER NODES").contains(&id));
    }
}

#[test]
fn a_scripts_entry_counts_on_a_replica_whose_keys_differ() {
    // Two replicas have no majority that would have one of them rebuilt.
    let cluster = one_shard("differing-script", &["--cluster-copies", "2"]);
    let leader = leader(&cluster, "{a}");
    let mut client = Plain::at(&cluster, leader);
    client.says("SET {a}lost 1", "OK");
    assert_eq!(ask(cluster.ports[leader], &["DEBUG", "DIVERGE", "{a}lost"]).unwrap(), ":1");
    // In the proposer, on a thread of its own, and with an entry in parts.
    for before in ["", "redis.call('dbsize')", "redis.call('set', 'long', string.rep('x', 3e6))"] {
        let script = eval(&format!("{before} redis.call('incr', KEYS[1])"), "1 {a}n");
        client.says(&format!("{script}; SET plain 1"), "(nil); OK");
    }
    (0..NODES).for_each(|node| Plain::at(&cluster, node).says("MGET {a}n plain", "[3 1]"));
}

#[test]
fn a_read_behind_a_slow_write_waits_for_a_lock_that_is_renewed() {
    let cluster = one_shard("renewed-behind", &["--busy-reply-threshold", "60000"]);
    let leader = leader(&cluster, "lock");
    let mut monitor = connect(cluster.ports[leader]);
    assert_eq!(monitor.ask("MONITOR"), "OK");
    let [mut holder, mut blocker] = [0; 2].map(|_| Plain::at(&cluster, leader));
    holder.says("SET lock mine PX 2000; SET clock x PX 2000", "OK; OK");
    // KEYS takes a script out of the proposer, so it has its slot when it echoes.
    let script = format!(
        "redis.call('keys', '{{' .. KEYS[1] .. '}}') redis.call('echo', 'begun') {HOLD} return redis.call('persist', KEYS[1])"
    );
    holder.send(&eval(&script, "1 lock second"));
    blocker.send(&eval(&script, "1 gate first"));
    let lines = std::iter::repeat_with(|| monitor.next().unwrap().to_string());
    lines.filter(|line| line.contains(" lua] ") && line.contains("begun")).nth(1);
    drop(monitor);
    // They are sent while the lock lasts, and applied when its time is over.
    let mut readers = ["", "; SET other 1"].map(|rest| {
        let mut reader = Plain::at(&cluster, leader + 1);
        reader.send(&format!("INCR gate; GET lock{rest}"));
        reader
    });
    cluster.eventually("its time is over", || Plain::at(&cluster, leader).ask("EXISTS clock") == "0");
    let _first = release(&cluster, "first");
    cluster.eventually("the writes count", || Plain::at(&cluster, leader).ask("GET gate") == "2");
    let _second = release(&cluster, "second");
    // On a slow machine it may have expired before the script began.
    let expected = if holder.next() == "1" { "mine" } else { "(nil)" };
    assert_eq!(readers.each_mut().map(|reader| (reader.next(), reader.next()).1), [expected; 2]);
    assert_eq!(readers[1].next(), "OK");
}

/// Begins a script that has `key` until [`release`] is called for the channel of that name.
fn holder(cluster: &Cluster, leader: usize, key: &str) -> Plain {
    let (mut monitor, mut client) = (connect(cluster.ports[leader]), Plain::at(cluster, leader));
    assert_eq!(monitor.ask("MONITOR"), "OK");
    // KEYS takes a script out of the proposer, so it has its slot when it echoes.
    let script = format!("redis.call('keys', '{{{key}}}') redis.call('echo', 'begun') {HOLD} return 1");
    client.send(&eval(&script, &format!("1 {key} {key}")));
    std::iter::repeat_with(|| monitor.next().unwrap().to_string())
        .find(|line| line.contains(" lua] ") && line.contains("begun"));
    client
}

#[test]
fn who_waits_for_a_slow_script_holds_up_no_other_keys_or_scripts() {
    let cluster = one_shard("behind-slow", &["--busy-reply-threshold", "60000"]);
    let leader = leader(&cluster, "a");
    let (mut slow, mut walker) = (holder(&cluster, leader, "a"), Plain::at(&cluster, leader + 1));
    walker.send("MULTI; SELECT 1; DBSIZE; EXEC");
    // More than have threads. The slot of `b` is below that of `a`.
    let mut scripts = [0; 40].map(|_| Plain(connect(cluster.ports[leader])));
    let both = eval("redis.call('get', 'b') return redis.call('exists', 'a')", "0");
    scripts.iter_mut().for_each(|client| _ = client.send(&both));
    // Nothing shows that they have begun to wait.
    std::thread::sleep(Duration::from_millis(300));
    Plain::at(&cluster, leader + 2).says("INCR b", "1");
    Plain(connect(cluster.ports[leader])).says(&eval("return redis.call('incr', 'b')", "0"), "2");
    let _released = release(&cluster, "a");
    assert_eq!(slow.next(), "1");
    assert_eq!([0; 4].map(|_| walker.next()), ["OK", "QUEUED", "QUEUED", "[OK 0]"]);
    scripts.iter_mut().for_each(|client| assert_eq!(client.next(), "0"));
}

#[test]
fn a_wait_for_a_slow_script_is_no_wait_for_a_leader_and_ends_with_busy() {
    let cluster = one_shard("told-busy", &[]);
    let leader = leader(&cluster, "a");
    let _slow = holder(&cluster, leader, "a");
    let [mut reader, mut script] = [0; 2].map(|_| Plain(connect(cluster.ports[leader])));
    reader.says("CLIENT READS LINEARIZABLE", "OK");
    script.send(&eval("return redis.call('get', 'a')", "0"));
    reader.says("GET a", "-BUSY");
    assert_eq!(script.next(), "-BUSY");
}
