//! Transactions and commands over the slots of several shards. The keys `a`, `b` and `c` are in three different ones.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use slotcast_testkit::poll;

use super::tracking::Tracker;
use super::{Plain, start};
use crate::import_cases::shown;
use crate::moment_cases::Stop;
use crate::nodes::{Cluster, LIMIT, NODES, ask, is_arranged, reported_figure};

const ACCOUNTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const BALANCE: i64 = 100;

/// Each node lacks one of the three shards, so every transaction over all of them is partly relayed.
fn with_relays(name: &str, flags: &[&str]) -> Cluster {
    let own = ["--cluster-copies", "2", "--durability", "memory", "--replica-max-staleness", "60000"];
    let cluster = start(name, &[&own, flags].concat());
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
    cluster
}

impl Plain {
    /// The reply to the EXEC of these requests.
    fn exec(&mut self, requests: &str) -> String {
        let count = self.send(&format!("MULTI; {requests}; EXEC"));
        (0..count).map(|_| self.next()).last().unwrap()
    }
}

fn answers_as_one_redis(client: &mut Plain) {
    client.says("FLUSHALL", "OK");
    assert_eq!(
        client.exec(
            "SET a 1; INCR b; LPUSH a x; MSET c 3 d 4; MGET d a b none; PING; DEL a d none; MSET a 1 b"
        ),
        "[OK 1 -WRONGTYPE OK [4 1 1 (nil)] PONG 2 -ERR]"
    );
    client.says(
        "PEXPIREAT c 4102444800000; RENAME c a; PEXPIRETIME a; EXISTS c; RENAME c a",
        "1; OK; 4102444800000; 0; -ERR",
    );
    client.says("MSETNX c 1 a 2; EXISTS c; COPY a b; COPY a b REPLACE; GET b", "0; 0; 0; 1; 3");
    assert_eq!(
        client.exec("DEL a b; SADD a 1 2; SADD b 2 3; SINTERSTORE c a b; SMOVE a b 1; SCARD b; SET d 1"),
        "[2 2 2 1 1 3 OK]"
    );
    client.says("SMEMBERS a; SMEMBERS c; SINTERCARD 3 a b c", "[2]; [2]; 1");
    assert_eq!(client.exec("MSET a 1 b"), "[-ERR]");
    client.says("SORT a BY {a}* STORE b", "-CROSSSLOT");
    for refused in ["LMOVE a b LEFT LEFT", "BLPOP a b 1", "EVAL return~1 2 a b"] {
        client.says(refused, "-CROSSSLOT");
        assert_eq!(client.exec(&format!("DEL d; {refused}")), "-EXECABORT");
    }
    assert_eq!(client.exec("DEL d; EVAL return~1 1 a"), "-CROSSSLOT");
    client.says("GET d", "1");
}

fn watches_keys_of_any_shard(client: &mut Plain, other: &mut Plain) {
    for watched in ["a", "b", "c"] {
        client.says("MSET a 0 b 0 c 0; WATCH a b c", "OK; OK");
        other.says(&format!("SET {watched} 0"), "OK");
        assert_eq!(client.exec("INCR a; INCR b; INCR c"), "(nil)", "{watched}");
        client.says(
            &format!("MGET a b c; SET {{{watched}}}neighbour 1; WATCH {{{watched}}}absent"),
            "[0 0 0]; OK; OK",
        );
        other.says(&format!("DEL {{{watched}}}neighbour"), "1");
        assert_eq!(
            client.exec("INCR a; INCR b; INCR c"),
            "[1 1 1]",
            "a neighbour of {watched} changes nothing"
        );
    }
}

fn tells_subscribers_and_caches(cluster: &Cluster, node: usize) {
    let mut client = Plain::at(cluster, node);
    let mut subscriber = Plain::at(cluster, node + 1);
    client.says("MSET a 1 b 2 c 3", "OK");
    let mut tracker = Tracker::at(cluster, node, "");
    assert_eq!(tracker.ask("MULTI; GET a; LCS b c; EXEC"), "[1 ]");
    subscriber.ask("SUBSCRIBE news; SUBSCRIBE __keyevent@0__:rename_to; SUBSCRIBE __keyevent@0__:del");
    assert_eq!(client.exec("PUBLISH news moved; SET c 4; GET a"), "[1 OK 1]");
    assert_eq!(subscriber.next(), "[message news moved]");
    client.says("RENAME a b", "OK");
    assert_eq!(subscriber.next(), "[message __keyevent@0__:rename_to b]");
    // A key's events come in their order, so the RENAME has announced no removal.
    client.says("SET a 1; DEL a", "OK; 1");
    assert_eq!(subscriber.next(), "[message __keyevent@0__:del a]");
    client.says("PUBLISH news end", "1");
    assert_eq!(subscriber.next(), "[message news end]");
    until_told(&mut tracker, &["a", "b", "c"]);
    for (from, to) in [("b", "a"), ("a", "c"), ("c", "b")] {
        assert_eq!(tracker.ask(&format!("MULTI; GET {from}; RENAME {from} {to}; EXEC")), "[1 OK]");
        until_told(&mut tracker, &[from]);
    }
    let mut subscriber = Plain::at(cluster, node + 1);
    subscriber.ask("SUBSCRIBE __keyevent@0__:expired; SUBSCRIBE __keyevent@0__:del");
    for request in ["COPY b a", "COPY b {b}near", "RENAME b {b}near"] {
        let key = request.split(' ').next_back().unwrap();
        client.says(&format!("SET {key} 1 PX 1"), "OK");
        std::thread::sleep(Duration::from_millis(2));
        client.ask(&format!("{request}; DEL {key}"));
        for event in ["expired", "del"] {
            assert_eq!(subscriber.next(), format!("[message __keyevent@0__:{event} {key}]"), "{request}");
        }
    }
    client.says("MSET {c}1 1 {c}2 2 {c}3 3 {c}4 4", "OK");
    client.exec("DEL {c}1; COPY {c}2 d; DEL {c}2; DEL {c}3; COPY {c}4 d; DEL {c}4");
    for key in 1..=4 {
        assert_eq!(subscriber.next(), format!("[message __keyevent@0__:del {{c}}{key}]"));
    }
    // What is read behind a write stays tracked, although the write is not announced.
    let mut silent = Tracker::at(cluster, node, "NOLOOP");
    for requests in ["SET a 1; GET a", "SET b 1; SET a 1; GET a"] {
        silent.ask(&format!("MULTI; {requests}; EXEC"));
        client.says("SET a 2", "OK");
        until_told(&mut silent, &["a"]);
    }
}

fn wakes_waiters_in_every_shard(cluster: &Cluster, node: usize) {
    let mut client = Plain::at(cluster, node);
    for (requests, replies) in
        [("RPUSH a x; RPUSH b x", "[1 1]"), ("RPUSH c x; COPY c a; RENAME c b", "[1 1 OK]")]
    {
        client.ask("DEL a b c");
        let mut waiters = ["a", "b"].map(|key| {
            let mut waiter = Plain::at(cluster, node + 1);
            waiter.send(&format!("BLPOP {key} 0"));
            waiter
        });
        let port = cluster.ports[(node + 1) % NODES];
        cluster.eventually("both wait", || reported_figure(port, "clients", "blocked_clients") == 2);
        assert_eq!(client.exec(requests), replies);
        assert_eq!(waiters.each_mut().map(Plain::next), ["[a x]", "[b x]"]);
    }
}

fn until_told(tracker: &mut Tracker, keys: &[&str]) {
    poll::within(LIMIT, || {
        tracker.ask("PING");
        let is_told = keys.iter().all(|key| tracker.told.iter().any(|told| told == key));
        is_told.then_some(()).ok_or(format!("{keys:?} are not among {:?}", tracker.told))
    });
    tracker.told.clear();
}

#[test]
fn transactions_and_commands_span_shards_at_every_node() {
    let cluster = with_relays("spanning", &["--notify-keyspace-events", "Egx"]);
    for node in 0..NODES {
        let mut client = Plain::at(&cluster, node);
        answers_as_one_redis(&mut client);
        watches_keys_of_any_shard(&mut client, &mut Plain::at(&cluster, node + 1));
        tells_subscribers_and_caches(&cluster, node);
        wakes_waiters_in_every_shard(&cluster, node);
    }
    assert!(ask(cluster.ports[0], &["RENAME", "a", "b"]).unwrap().starts_with("-CROSSSLOT"));
}

#[test]
fn pipelined_transactions_keep_their_order_and_share_their_commits() {
    const ROUNDS: usize = 100;
    let cluster = with_relays("spanning-pipeline", &[]);
    let mut client = Plain::at(&cluster, 0);
    let requests = vec!["MULTI; INCR a; INCR b; EXEC; GET a; INCR c; MULTI; MGET a c; EXEC"; ROUNDS];
    let replies =
        (1..=ROUNDS).map(|n| format!("OK; QUEUED; QUEUED; [{n} {n}]; {n}; {n}; OK; QUEUED; [[{n} {n}]]"));
    let before = client.0.figure("stats", "total_request_waits");
    client.says(&requests.join(";"), &Vec::from_iter(replies).join("; "));
    let waits = client.0.figure("stats", "total_request_waits") - before;
    assert!(waits < ROUNDS / 2, "{waits} waits");
    client.says(
        "RENAME a d; RENAME a e; RENAME b f; MULTI; GET d; GET f; EXEC",
        "OK; -ERR; OK; OK; QUEUED; QUEUED; [100 100]",
    );
}

#[test]
fn what_is_too_large_or_finds_no_room_does_nothing() {
    let cluster = with_relays("spanning-limits", &["--maxmemory-clients", "0"]);
    let mut client = Plain::at(&cluster, 0);
    client.says("SETRANGE a 34000000 x; RENAME a b; EXISTS a; EXISTS b", "34000001; -ERR; 1; 0");
    let keys = Vec::from_iter((0..=200_000).map(|n| n.to_string())).join(" ");
    assert_eq!(client.exec(&format!("SET c 1; EXISTS {keys}")), "-EXECABORT");
    // Each shard is full by itself: its leader hears of the other nodes' sizes and limits only a moment later.
    for key in ["{a}full", "b", "{c}full"] {
        client.says(&format!("SETRANGE {key} 100000 x"), "100001");
    }
    client.says("DEL a; MULTI; SET a 1; SET c 1", "1; OK; QUEUED; QUEUED");
    Plain::at(&cluster, 1).says("CONFIG SET maxmemory 50kb", "OK");
    client.says("EXEC; COPY b c; EXISTS a c; RENAME b a; RENAME a b", "-EXECABORT; -OOM; 0; OK; OK");
    // Pipelined ones fail one by one, and the others count once.
    client.says(
        "RENAME b a; COPY a c; MULTI; EXISTS a; DEL c; EXEC; RENAME a b; EXISTS a b",
        "OK; -OOM; OK; QUEUED; QUEUED; [1 0]; OK; 1",
    );
    assert_eq!(client.exec("DEL b; DEL c"), "[1 0]");
}

/// Transfers, or with `reads` checks the sum, until it is over or its node is gone.
fn bank(cluster: &Cluster, (node, reads): (usize, bool), (done, is_over): (&AtomicUsize, &AtomicBool)) {
    let mut client = Plain::at(cluster, node);
    for round in (node..).take_while(|_| !is_over.load(Relaxed)) {
        let [from, to] = [round, round * 5 + 1].map(|n| ACCOUNTS[n % ACCOUNTS.len()]);
        let transfer = format!("DECRBY {from} 7; INCRBY {to} 7");
        let requests = if reads { format!("MGET {}", ACCOUNTS.join(" ")) } else { transfer };
        let mut reply = String::new();
        for request in format!("MULTI; {requests}; EXEC").split("; ") {
            let sent = client.0.request(&Vec::from_iter(request.split(' ')));
            let Ok(frame) = sent.and_then(|()| client.0.frame()) else { return };
            reply = shown(&frame);
        }
        if reply.starts_with('[') {
            assert!(!reads || sum(&reply) == BALANCE * ACCOUNTS.len() as i64, "{reply}");
            done.fetch_add(1, Relaxed);
        }
    }
}

fn sum(balances: &str) -> i64 {
    balances.split([' ', '[', ']']).filter_map(|balance| balance.parse::<i64>().ok()).sum()
}

#[test]
fn the_sum_holds_beside_large_transactions_moving_slots_and_a_coordinators_death() {
    let cluster = start("spanning-bank", &["--durability", "memory"]);
    let mut client = Plain::at(&cluster, 0);
    client.ask(&ACCOUNTS.map(|account| format!("SET {account} {BALANCE}")).join(";"));
    let pairs = Vec::from_iter((0..10_000).map(|n| format!("page{n} {n}"))).join(" ");
    let done = &[(); 2].map(|()| AtomicUsize::new(0));
    let is_over = &AtomicBool::new(false);
    let mut keys = String::new();
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        for (node, reads) in [(0, true), (1, false), (1, true), (2, false), (2, false)] {
            let cluster = &cluster;
            scope.spawn(move || bank(cluster, (node, reads), (&done[usize::from(reads)], is_over)));
        }
        let goes_on = || {
            let before = done.each_ref().map(|done| done.load(Relaxed));
            cluster.eventually("both kinds go on", || {
                done.iter().zip(before).all(|(done, before)| done.load(Relaxed) > before + 3)
            });
        };
        assert_eq!(
            client.exec(&format!("MSET {pairs}; INCRBY a 0; INCRBY b 0; INCRBY c 0")).get(..3),
            Some("[OK")
        );
        keys = client.ask("DBSIZE");
        goes_on();
        // The shard that ends has decided transactions.
        assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "2"]), "+OK");
        let port = cluster.ports[0];
        cluster.eventually("two shards are left", || {
            is_arranged(port)
                && ask(port, &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains("cluster_shards:2\r\n"))
        });
        goes_on();
        cluster.signal(2, "KILL");
        goes_on();
    });
    assert_eq!(sum(&client.ask(&format!("MGET {}", ACCOUNTS.join(" ")))), BALANCE * ACCOUNTS.len() as i64);
    client.says("DBSIZE; MGET page0 page9999", &format!("{keys}; [0 9999]"));
}
